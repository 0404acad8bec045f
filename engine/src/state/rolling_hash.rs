//! The rolling hash: a 64-bit digest of everything that has been applied.
//!
//! Each applied entry mixes its Raft index and its effects into the hash. Two replicas that applied
//! the same entries with the same effects have the same hash at the same index, and a divergence
//! persists. The hash is designed to reveal bugs and memory corruption; it is not cryptographic.
//!
//! Checkpoints store the hash, `Maintenance.Hash` returns its low 32 bits, and members
//! compare it with each other.

use crate::types::{LeaseId, RaftIndex, Revision};

/// The digest of all entries up to some Raft index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RollingHash(u64);

/// A tag that is hashed before each effect, so that different effects with equal fields differ.
#[derive(Clone, Copy)]
#[repr(u64)]
enum Effect {
    Index = 1,
    Put = 2,
    Delete = 3,
    Compact = 4,
    Grant = 5,
    Revoke = 6,
    Record = 7,
}

impl RollingHash {
    /// The value of a hash that is switched off, as in an imported state. No effect changes it
    /// until it is seeded (`foreign.rs`).
    pub const UNSEEDED: RollingHash = RollingHash(u64::MAX);

    /// A hash that starts from a summary of a state.
    pub(super) fn seeded(summary: &[u64]) -> RollingHash {
        let mut hash = RollingHash::default();
        hash.effect(Effect::Record, summary);
        hash
    }

    /// Restores the hash from the value stored in a checkpoint.
    #[must_use]
    pub fn resume(value: u64) -> RollingHash {
        RollingHash(value)
    }

    /// The value to store in a checkpoint or to report.
    #[must_use]
    pub fn value(self) -> u64 {
        self.0
    }

    pub(super) fn index(&mut self, index: RaftIndex) {
        self.effect(Effect::Index, &[index.0]);
    }

    pub(super) fn put(&mut self, revision: Revision, key: &[u8], value: &[u8], lease: LeaseId) {
        let bytes = [sum(key), sum(value)];
        self.effect(Effect::Put, &[word(revision.0), bytes[0], bytes[1], word(lease.0)]);
    }

    pub(super) fn delete(&mut self, revision: Revision, key: &[u8]) {
        self.effect(Effect::Delete, &[word(revision.0), sum(key)]);
    }

    pub(super) fn compact(&mut self, revision: Revision, compacted: Revision) {
        self.effect(Effect::Compact, &[word(revision.0), word(compacted.0)]);
    }

    pub(super) fn grant(&mut self, lease: LeaseId, ttl_s: i64) {
        self.effect(Effect::Grant, &[word(lease.0), word(ttl_s)]);
    }

    pub(super) fn revoke(&mut self, lease: LeaseId) {
        self.effect(Effect::Revoke, &[word(lease.0)]);
    }

    /// Hashes a change of alarms, users, members or version. These are rare, so their encoded
    /// bytes stand in for the effect.
    pub(super) fn record(&mut self, bytes: &[u8]) {
        self.effect(Effect::Record, &[sum(bytes)]);
    }

    fn effect(&mut self, effect: Effect, words: &[u64]) {
        if *self == RollingHash::UNSEEDED {
            return;
        }
        self.mix(effect as u64);
        for word in words {
            self.mix(*word);
        }
    }

    /// Mixes in one word. Multiplying by an odd constant and folding the high bits down spreads
    /// each input bit over the whole hash within two rounds.
    fn mix(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = (mixed ^ (mixed >> 29)).rotate_left(17);
    }
}

fn word(number: i64) -> u64 {
    number.cast_unsigned()
}

/// Packs the length and the CRC-32 of `bytes` into one word.
fn sum(bytes: &[u8]) -> u64 {
    (bytes.len() as u64) << 32 | u64::from(crc32fast::hash(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash depends on every field of an effect, and on the order of effects.
    #[test]
    fn every_field_changes_the_hash() {
        let put = |revision, key: &[u8], value: &[u8], lease| {
            let mut rolling_hash = RollingHash::default();
            rolling_hash.put(Revision(revision), key, value, LeaseId(lease));
            rolling_hash.value()
        };
        let first = put(2, b"a", b"1", 0);
        for other in [
            put(3, b"a", b"1", 0),
            put(2, b"b", b"1", 0),
            put(2, b"a", b"2", 0),
            put(2, b"a", b"1", 1),
            put(2, b"a1", b"", 0),
        ] {
            assert_ne!(first, other);
        }
        let mut forward = RollingHash::default();
        forward.delete(Revision(2), b"a");
        forward.delete(Revision(3), b"b");
        let mut reversed = RollingHash::default();
        reversed.delete(Revision(3), b"b");
        reversed.delete(Revision(2), b"a");
        assert_ne!(forward, reversed);
    }
}
