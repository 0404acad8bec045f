//! The fuzzer over `ringbolt_fuzz::certificates`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::certificates::run(input));
