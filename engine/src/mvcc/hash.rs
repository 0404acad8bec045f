//! `HashKV`, which must produce exactly the same hash as etcd.
//!
//! The hash is a CRC-32C over the bucket name, followed by the stored records in (main, sub) order.
//! Each record contributes the key and then the value that it has in etcd's bbolt file:
//!
//! ```text
//! key    u64 main (big-endian) | '_' | u64 sub (big-endian) | 't' for a tombstone
//! value  mvccpb.KeyValue, fields in order, zero fields omitted; a tombstone has only the key
//! ```
//!
//! `Hasher::admit` lists the skipped records. Like etcd, the store caches the hashes of its
//! last ten compactions, and returns the cached hash for such a revision even if it has been
//! compacted since. `tests/hash_vectors.rs` checks all this against responses from etcd.

use std::collections::VecDeque;

use crate::limits::{
    COMPACTION_HASHES_KEPT, HASH_BLOCK_BYTES, HASH_COPIED_BYTES_MAX, HASH_RECORD_BYTES,
};
use crate::patch::append_checksum;
use crate::{Reason, Revision};

use super::Mvcc;
use super::range::KeyRange;
use super::revision_log::FullRevision;
use super::scan::ScanCursor;
use super::value::ValueRef;
use super::view::{EventRef, HashKv, Kind};

/// The name of etcd's bbolt bucket for key-values. It is the first input to the hash.
const BUCKET: &[u8] = b"key";

/// The state of a `HashKV` that is computed in steps by [`Mvcc::hash_step`].
#[derive(Clone, Debug)]
pub struct HashWalk {
    /// The revision in the request. `None` bypasses the cache of compaction hashes.
    requested: Option<i64>,
    hasher: Hasher,
    /// The scan for a key that is live at the hash's revision; `None` once it has finished.
    probe: Option<ScanCursor>,
    next: (Revision, u32),
}

/// The cached hashes of the most recent compactions, oldest first.
#[derive(Debug, Default)]
pub(super) struct CompactionHashes {
    hashes: VecDeque<HashKv>,
}

impl CompactionHashes {
    pub(super) fn push(&mut self, hash: HashKv) {
        if self.hashes.len() == COMPACTION_HASHES_KEPT {
            self.hashes.pop_front();
        }
        self.hashes.push_back(hash);
    }

    fn find(&self, revision: i64) -> Option<HashKv> {
        self.hashes.iter().find(|hash| hash.hash_revision == revision).copied()
    }
}

/// The CRC-32C and the size of a part of the hash's input.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Digest {
    crc: u32,
    bytes: usize,
}

impl Digest {
    /// The digest of this part followed by `next`.
    pub(super) fn then(self, next: Digest) -> Digest {
        let crc = append_checksum(self.crc, next.crc, next.bytes);
        Digest { crc, bytes: self.bytes + next.bytes }
    }

    fn with(self, bytes: &[u8]) -> Digest {
        if bytes.is_empty() {
            return self;
        }
        Digest { crc: crc32c::crc32c_append(self.crc, bytes), bytes: self.bytes + bytes.len() }
    }

    /// Adds the record that etcdutl's `--bump-revision` has left. It has a key and no value.
    fn with_bump(self, bump: Revision) -> Digest {
        self.with(&bump.0.to_be_bytes()).with(b"_").with(&[0; 8])
    }
}

/// Accumulates the hash of the records up to `revision`.
#[derive(Clone, Debug)]
pub(super) struct Hasher {
    /// The digest of the input before `block`.
    digest: Digest,
    compacted: Revision,
    revision: Revision,
    /// True if a compaction at `revision` would keep any record. If not, etcd does not apply the
    /// rule that skips records at or below `compacted`.
    pub(super) keeps_any: bool,
    /// Whether a patched value is hashed by its stored checksum, instead of being read.
    pub(super) trusts_patches: bool,
    /// The revision of the empty record of etcdutl's `--bump-revision` ([`Mvcc::bump`]), until that
    /// record is hashed.
    bump: Option<Revision>,
    /// Input that is not hashed yet. A CRC is several times faster over one block than over the
    /// many short fields and pieces in it.
    block: Vec<u8>,
}

impl Hasher {
    /// Starts a hash. The caller must set `keeps_any` before it feeds the first record.
    pub(super) fn new(compacted: Revision, revision: Revision, bump: Option<Revision>) -> Hasher {
        let digest = Digest::default();
        let block = Vec::with_capacity(2 * HASH_COPIED_BYTES_MAX);
        let bump = bump.filter(|bump| *bump <= revision);
        Hasher { digest, compacted, revision, keeps_any: false, trusts_patches: false, bump, block }
    }

    /// Hashes the next record. `kept` says whether a compaction at the hash's revision keeps it.
    pub(super) fn feed(&mut self, event: &EventRef<'_>, kept: bool) {
        if self.admit(event, kept) {
            self.append(event);
        }
    }

    /// Hashes the next record, a put that is kept, and returns the digest of that record alone.
    pub(super) fn feed_survivor(&mut self, event: &EventRef<'_>) -> Digest {
        let is_admitted = self.admit(event, true);
        let before = self.take_digest();
        self.append(event);
        let own = self.take_digest();
        self.digest = if is_admitted { before.then(own) } else { before };
        own
    }

    /// Whether the record belongs in the hash. Like etcd, this skips records above the hash's
    /// revision, records at or below the compacted revision that are not kept, and tombstones at
    /// exactly the compacted revision.
    fn admit(&mut self, event: &EventRef<'_>, kept: bool) -> bool {
        if let Some(bump) = self.bump.take_if(|bump| *bump < event.main) {
            (self.digest, self.keeps_any) = (self.take_digest().with_bump(bump), true);
        }
        !(event.main > self.revision
            || (event.main <= self.compacted && self.keeps_any && !kept)
            || (event.main == self.compacted && event.kind == Kind::Delete))
    }

    fn append(&mut self, event: &EventRef<'_>) {
        let block = &mut self.block;
        block.extend_from_slice(&event.main.0.to_be_bytes());
        block.push(b'_');
        block.extend_from_slice(&event.sub.to_be_bytes());
        if event.kind == Kind::Delete {
            block.push(b't');
        }
        put_bytes_field(block, 0x0a, event.key);
        put_number_field(block, 0x10, event.create.0);
        if event.kind == Kind::Put {
            put_number_field(block, 0x18, event.main.0);
        }
        put_number_field(block, 0x20, event.version);
        if !event.value.is_empty() {
            block.push(0x2a);
            put_varint(block, event.value.len() as u64);
            self.append_value(event.value);
        }
        put_number_field(&mut self.block, 0x30, event.lease.0);
        self.hash_full_block();
    }

    fn append_value(&mut self, value: ValueRef<'_>) {
        if self.trusts_patches {
            let Digest { crc, bytes } = self.take_digest();
            self.digest = Digest { crc: value.extend_checksum(crc), bytes: bytes + value.len() };
            return;
        }
        if value.len() <= HASH_COPIED_BYTES_MAX {
            return value.append_to(&mut self.block);
        }
        for piece in value.pieces() {
            if piece.len() > HASH_COPIED_BYTES_MAX {
                self.digest = self.take_digest().with(piece);
            } else {
                self.block.extend_from_slice(piece);
                self.hash_full_block();
            }
        }
    }

    fn hash_full_block(&mut self) {
        if self.block.len() >= HASH_BLOCK_BYTES {
            self.digest = self.take_digest();
        }
    }

    /// Returns the digest of all input so far, and starts an empty one.
    fn take_digest(&mut self) -> Digest {
        let digest = std::mem::take(&mut self.digest).with(&self.block);
        self.block.clear();
        digest
    }

    /// Completes the hash. `older` is the digest of the records before the first one that was fed.
    pub(super) fn finish(&self, older: Digest) -> HashKv {
        let all = Digest::default().with(BUCKET).then(older).then(self.digest.with(&self.block));
        HashKv {
            hash: self.bump.map_or(all, |bump| all.with_bump(bump)).crc,
            compact_revision: self.compacted.0,
            hash_revision: self.revision.0,
        }
    }
}

impl Mvcc {
    /// The revision of the empty record that etcdutl's `--bump-revision` has left, as long as this
    /// store must hash like those of the etcd members in its cluster. They keep the record for
    /// good, and hash it.
    #[must_use]
    pub fn bump(&self) -> Option<Revision> {
        self.imported_bump.filter(|_| self.keeps_bump)
    }

    /// Hashes the store's records up to `revision`; 0 means the current revision. As in etcd, a
    /// negative revision gives the hash of no records.
    ///
    /// # Errors
    /// `FutureRevision`; `Compacted`, unless a hash is cached for that revision.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Reason> {
        let mut walk = self.hash_walk(revision)?;
        loop {
            if let Some(hash) = self.hash_step(&mut walk, usize::MAX)? {
                return Ok(hash);
            }
        }
    }

    /// Hashes the current contents, bypassing the cache of compaction hashes. Equal contents
    /// therefore have equal hashes, even across a restart.
    #[must_use]
    pub fn hash_now(&self) -> HashKv {
        let mut walk = self.walk_to(None, self.revision());
        match self.hash_step(&mut walk, usize::MAX) {
            Ok(Some(hash)) => hash,
            _ => unreachable!("one unlimited step hashes the current revision"),
        }
    }

    /// Starts computing [`Mvcc::hash_kv`] in steps. Writes may continue between the steps.
    ///
    /// # Errors
    /// As [`Mvcc::hash_kv`].
    pub fn hash_walk(&self, revision: i64) -> Result<HashWalk, Reason> {
        let compacted = self.compacted();
        let at = match revision {
            // The first `hash_step` will return the cached hash.
            requested if self.compaction.hashes.find(requested).is_some() => Revision(requested),
            0 => self.revision(),
            requested if requested > self.revision().0 => return Err(Reason::FutureRevision),
            requested if requested > 0 && requested < compacted.0 => return Err(Reason::Compacted),
            requested => Revision(requested),
        };
        Ok(self.walk_to(Some(revision), at))
    }

    fn walk_to(&self, requested: Option<i64>, at: Revision) -> HashWalk {
        let hasher = Hasher::new(self.compacted(), at, self.bump());
        let probe = Some(KeyRange::everything().into());
        HashWalk { requested, hasher, probe, next: (Revision(0), 0) }
    }

    /// Hashes up to `records` more records; a record with a large value counts as several. Returns
    /// the hash once it is complete. A compaction between two steps restarts the walk.
    ///
    /// # Errors
    /// `Compacted`, if the requested revision has been compacted in the meantime. `Timeout` while
    /// the store is unloaded.
    pub fn hash_step(&self, walk: &mut HashWalk, records: usize) -> Result<Option<HashKv>, Reason> {
        self.check_revision(0)?;
        let cached = walk.requested.and_then(|requested| self.compaction.hashes.find(requested));
        if cached.is_some() {
            return Ok(cached);
        }
        if walk.hasher.compacted != self.compacted() {
            *walk = match walk.requested {
                Some(requested) => self.hash_walk(requested)?,
                None => self.walk_to(None, walk.hasher.revision),
            };
        }
        let HashWalk { hasher, next, probe, .. } = walk;
        let (compacted, at) = (hasher.compacted, hasher.revision);
        if let Some(scan) = probe {
            let Some(any) = self.any_live_step(scan, at, records) else { return Ok(None) };
            hasher.keeps_any = any;
            *probe = None;
        }
        let mut left = records;
        for event in self.events_prefetched(*next) {
            if event.main > at {
                break;
            }
            if left == 0 {
                let sub = u32::try_from(event.sub).expect("sub revisions are stored as u32");
                *next = (event.main, sub);
                return Ok(None);
            }
            left = left.saturating_sub(1 + event.value.len() / HASH_RECORD_BYTES);
            if self.is_kept(&event, compacted) {
                let kept = event.kind == Kind::Put && self.is_last_at(&event, at);
                hasher.feed(&event, kept);
            }
        }
        Ok(Some(hasher.finish(Digest::default())))
    }
}

/// The digest of `count` records from `first` on, and the steps that it took.
pub(super) fn digest_of(mvcc: &Mvcc, first: FullRevision, count: usize) -> (Digest, usize) {
    let mut hasher = Hasher::new(Revision::NEVER, mvcc.revision, None);
    hasher.trusts_patches = true;
    let mut steps = 0;
    for event in mvcc.events_prefetched(first).take(count) {
        hasher.feed(&event, true);
        steps += checksum_steps(&event);
    }
    (hasher.take_digest(), steps)
}

/// The cost of hashing a record for a compaction.
pub(super) fn checksum_steps(event: &EventRef<'_>) -> usize {
    1 + event.value.checksum_cost_bytes() / HASH_RECORD_BYTES
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            out.push(low);
            return;
        }
        out.push(low | 0x80);
    }
}

fn put_number_field(out: &mut Vec<u8>, tag: u8, number: i64) {
    if number != 0 {
        out.push(tag);
        put_varint(out, number.cast_unsigned());
    }
}

fn put_bytes_field(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    //! Tests etcd's hashes for an empty store. `tests/hash_vectors.rs` covers longer histories.
    use super::*;

    #[test]
    fn fresh_store() {
        let want = HashKv { hash: 1_084_519_789, compact_revision: -1, hash_revision: 1 };
        assert_eq!(Mvcc::new().hash_kv(0), Ok(want));
        assert_eq!(Mvcc::new().hash_kv(-7), Ok(HashKv { hash_revision: -7, ..want }));
        assert_eq!(Mvcc::new().hash_kv(2), Err(Reason::FutureRevision));
    }
}
