//! The fuzzer over `ringbolt_fuzz::tokens`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::tokens::run(input));
