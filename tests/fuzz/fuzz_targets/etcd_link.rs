//! The fuzzer over `ringbolt_fuzz::etcd_link`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringbolt_fuzz::etcd_link::run(input));
