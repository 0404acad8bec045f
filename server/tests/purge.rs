//! Tests the server's allocator. It needs its own process, because it measures resident memory.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn resident_pages() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").expect("Linux has it");
    sizes.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("a number")
}

/// Returning memory to the OS is slow. A shard that did it after a compaction would stall its
/// calls.
#[test]
fn freed_memory_is_returned_by_the_background_thread() {
    ringbolt_io::process::purge_in_background().unwrap();
    let history = std::hint::black_box(vec![vec![1_u8; 4096]; 50_000]);
    let full = resident_pages();
    drop(history);
    let is_back = (0..60).any(|_| {
        std::thread::sleep(Duration::from_millis(500));
        resident_pages() < full / 4
    });
    assert!(is_back, "{} of {full} pages", resident_pages());
}
