//! The fuzzer over `ringbolt_fuzz::bbolt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::bbolt::run(input));
