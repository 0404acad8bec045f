//! Newtypes for revisions, ids and Raft positions, so that they cannot be mixed up, and a seeded
//! hasher.

use std::fmt;

/// A main revision of the store. A new store is at 1; -1 means "never compacted".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

/// A lease id. Clients may choose any 64-bit value; 0 means no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// A position in the Raft log, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftIndex(pub u64);

/// A Raft election term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A member id as etcd's API reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// A cluster id as etcd's API reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// The random id of one *history* of a cluster: of its log since a founding, a restore or a
/// `--force-new-cluster`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HistoryId(pub u64);

impl Revision {
    /// The revision of a new, empty store.
    pub const FIRST: Revision = Revision(1);
    /// The compacted revision of a store that was never compacted.
    pub const NEVER: Revision = Revision(-1);

    /// The revision after this one.
    #[must_use]
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl RaftIndex {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> RaftIndex {
        RaftIndex(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for MemberId {
    /// Formats as etcd does: lower-case hex without leading zeros.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A hasher factory for maps whose keys come from clients. The seed comes from the shard's random
/// generator, so clients cannot choose colliding keys and simulations stay deterministic.
#[derive(Clone, Copy, Debug)]
pub struct SeededHasher(pub u64);

impl std::hash::BuildHasher for SeededHasher {
    type Hasher = SeededHash;
    fn build_hasher(&self) -> SeededHash {
        SeededHash(self.0)
    }
}

/// A multiply-and-fold hash over 8-byte words.
#[derive(Clone, Copy, Debug)]
pub struct SeededHash(u64);

impl SeededHash {
    fn mix(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * 0x9e37_79b9_7f4a_7c15;
        let bytes = product.to_le_bytes();
        let low = u64::from_le_bytes(bytes[..8].try_into().expect("half of sixteen bytes"));
        let high = u64::from_le_bytes(bytes[8..].try_into().expect("half of sixteen bytes"));
        self.0 = low ^ high;
    }
}

impl std::hash::Hasher for SeededHash {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0u8; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word) ^ ((chunk.len() as u64) << 56));
        }
    }
}
