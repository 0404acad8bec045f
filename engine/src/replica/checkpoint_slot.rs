//! When a member writes a checkpoint that is due but not urgent.
//!
//! All members have the same log, so their checkpoints become due together and would slow a quorum.
//! They take turns by the wall clock instead. If their clocks or sizes differ, slots only overlap.
//!
//! ```text
//! wall clock   | member 0 | member 1 | member 2 | member 0 | …
//! ```

use std::time::Duration;

use ringbolt_io::WallTime;

use crate::limits::{CHECKPOINT_SLOT_BYTES_PER_S, CHECKPOINT_SLOT_MAX};

/// A member's place among the `count` members, in the order of their ids.
#[derive(Clone, Copy)]
pub(super) struct Rank {
    pub(super) index: usize,
    pub(super) count: usize,
}

/// The length of a slot for a checkpoint of `bytes`. It is rounded, so that members agree on it.
pub(super) fn slot_time(bytes: u64) -> Duration {
    let ms = (bytes / (CHECKPOINT_SLOT_BYTES_PER_S / 1000)).next_power_of_two();
    Duration::from_millis(ms).min(CHECKPOINT_SLOT_MAX)
}

/// The time until the member's next slot begins.
pub(super) fn until_slot(now: WallTime, rank: Rank, bytes: u64) -> Duration {
    if rank.count <= 1 {
        return Duration::ZERO;
    }
    let slot = u64::try_from(slot_time(bytes).as_nanos()).expect("a slot lasts seconds");
    let round = slot * rank.count as u64;
    Duration::from_nanos((slot * rank.index as u64 + round - now.0 % round) % round)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members whose checkpoints differ a little in size and due time get different slots.
    #[test]
    fn members_take_turns() {
        let slot = slot_time(300 << 20);
        for due_s in 0..30 {
            let mut starts = [0, 1, 2].map(|index| {
                let now = WallTime((due_s + index as u64) * 1_000_000_000);
                let wait = until_slot(now, Rank { index, count: 3 }, (300 + index as u64) << 20);
                assert!(wait < 3 * slot);
                Duration::from_nanos(now.0) + wait
            });
            starts.sort();
            assert!(starts.is_sorted_by(|one, next| *one + slot <= *next), "{starts:?}");
        }
        assert!(until_slot(WallTime(7), Rank { index: 0, count: 1 }, 300 << 20).is_zero());
    }
}
