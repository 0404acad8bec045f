//! Stops searching for patches below a key prefix whose values share nothing.
//!
//! After `FAILURES_FREE` failures in a row, each further one doubles the number of values that are
//! skipped. One success ends that.

const SLOTS: usize = 256;
const FAILURES_FREE: u8 = 8;
/// Log2 of the most values that are skipped between two searches.
const SKIPPED_BITS_MAX: u8 = 7;
/// A prefix ends at this slash, as in `/registry/secrets/`, or at the last one before.
const PREFIX_SLASHES: usize = 3;
const PREFIX_BYTES_MAX: usize = 64;

/// The recent results of searches, by a hash of the key's prefix and the order of magnitude of the
/// value's size.
#[derive(Debug)]
pub(crate) struct Backoff([Slot; SLOTS]);

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    failures: u8,
    to_skip: u8,
}

/// The permission to search. Its result goes to [`Backoff::record`].
#[derive(Clone, Copy)]
pub(crate) struct Attempt(usize);

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff([Slot::default(); SLOTS])
    }
}

impl Backoff {
    /// Whether to search for a patch of this key's value.
    pub(crate) fn attempt(&mut self, key: &[u8], value_bytes: usize) -> Option<Attempt> {
        // The value's size is part of the index, because below a long prefix all Kubernetes
        // resources have the same hash, and failures for events must not stop the search for pods.
        let index = (slot_of(key) + value_bytes.max(1).ilog2() as usize) % SLOTS;
        let slot = &mut self.0[index];
        let is_due = slot.to_skip == 0;
        slot.to_skip = slot.to_skip.saturating_sub(1);
        is_due.then_some(Attempt(index))
    }

    pub(crate) fn record(&mut self, Attempt(index): Attempt, has_succeeded: bool) {
        let slot = &mut self.0[index];
        slot.failures = if has_succeeded { 0 } else { slot.failures.saturating_add(1) };
        let excess = slot.failures.checked_sub(FAILURES_FREE);
        slot.to_skip = excess.map_or(0, |excess| 1 << excess.min(SKIPPED_BITS_MAX));
    }
}

fn slot_of(key: &[u8]) -> usize {
    let (mut running, mut hash, mut slashes) = (0usize, 0, 0);
    for byte in key.iter().take(PREFIX_BYTES_MAX) {
        running = running.wrapping_mul(31).wrapping_add(usize::from(*byte));
        if *byte == b'/' {
            (hash, slashes) = (running, slashes + 1);
            if slashes == PREFIX_SLASHES {
                break;
            }
        }
    }
    (hash ^ hash >> 8) % SLOTS
}
