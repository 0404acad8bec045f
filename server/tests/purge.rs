//! Tests the server's allocator. It needs its own process, because it measures resident memory.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn resident_pages() -> u64 {
    procfs::process::Process::myself().and_then(|own| own.statm()).expect("Linux has it").resident
}

static KEEPS: AtomicBool = AtomicBool::new(true);

/// Returning memory to the OS is slow, so a background thread does it: a shard would stall its
/// calls after a compaction. While the callback asks to keep the memory, the allocator does not
/// return it by itself either.
#[test]
fn freed_memory_is_kept_on_request_and_then_returned_by_the_background_thread() {
    let (sender, rounds) = mpsc::channel();
    let keep = move |_pays| sender.send(()).is_ok() && KEEPS.load(Ordering::Relaxed);
    ringbolt_io::process::purge_in_background(keep).unwrap();
    rounds.iter().take(2).for_each(drop);
    let history = std::hint::black_box(vec![vec![1_u8; 4096]; 50_000]);
    let full = resident_pages();
    drop(history);
    for () in rounds.iter().take(3) {
        // Freeing a page makes the allocator look at its timer.
        drop(std::hint::black_box(vec![1_u8; 1 << 20]));
    }
    assert!(resident_pages() > full * 3 / 4, "{} of {full} pages", resident_pages());
    KEEPS.store(false, Ordering::Relaxed);
    let is_back = (0..60).any(|_| {
        std::thread::sleep(Duration::from_millis(500));
        resident_pages() < full / 4
    });
    assert!(is_back, "{} of {full} pages", resident_pages());
}
