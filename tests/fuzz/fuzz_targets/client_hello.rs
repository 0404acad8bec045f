//! The fuzzer over `ringbolt_fuzz::client_hello`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::client_hello::run(input));
