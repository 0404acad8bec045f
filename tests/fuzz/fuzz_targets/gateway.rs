//! The fuzzer over `ringbolt_fuzz::gateway`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::gateway::run(input));
