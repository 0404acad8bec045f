//! The stored form of backups: full backups and log segments, as objects in a directory or in S3.
//!
//! ```text
//!   full backups        F1                        F2
//!   Raft index   ───────┼─────────┬─────────┬─────┼───┬─────────┬──►
//!   log segments        │   S1    │   S2    │   S3    │   S4    │
//! ```
//!
//! A full backup is the state at one position. A segment holds the entries after one position up
//! to another. The log goes on while a full backup is taken, so F2 lies inside S3. The end of S4
//! can be restored from F2, S3 and S4, or from F1 and all four segments.
//!
//! Objects never change, and there is no index of them: their names are the catalog.

mod catalog;
mod digests;
mod format;
mod keys;
pub mod limits;
mod name;
mod order;
mod pruning;
mod reader;
mod resets;
mod retention;
mod store;
mod writer;

use std::fmt;

use ringbolt_proto::ringboltpb::Position;
use tokio::runtime::Handle;
use tokio::task::{block_in_place, spawn_blocking};

pub use catalog::{Catalog, Chains, Link, Routes};
pub use keys::{Decryption, Encryption, Identities, Recipients};
pub use limits::SEGMENT_BYTES;
#[cfg(test)]
pub use name::{Format, Start};
pub use name::{Lineage, Object, has_hash, is_same_state, now_ns, timestamp};
pub use order::Order;
pub use pruning::{Evidence, Expired, Pruned};
pub use reader::{Logged, ReadError, Reader};
pub use resets::{Cause, Resets};
pub use retention::Retention;
pub use store::{Location, StoreOptions};
pub use writer::{FullWriter, SealedSegment, SegmentWriter, Stored};

use digests::Digest;
use store::Store;

/// The backups at one location. Its futures may be dropped at any time.
#[derive(Clone)]
pub struct Archive {
    store: Store,
}

/// An object, and what its stored bytes must be.
#[derive(Clone, Debug)]
pub struct Fingerprint {
    /// The stored object's name and size.
    pub object: Object,
    /// The SHA-256 of the stored bytes, if it is known.
    pub digest: Option<Digest>,
}

impl Archive {
    /// Checks the location and its flags, without reading or sending anything.
    ///
    /// # Errors
    /// The URL or a flag is invalid, or there are no credentials.
    pub fn open(location: &Location) -> Result<Archive, String> {
        Ok(Archive { store: Store::open(location)? })
    }

    /// Creates the directory of a local location. A writer calls it once, first.
    ///
    /// # Errors
    /// The directory cannot be created, or its volume is not mounted.
    pub async fn prepare(&self) -> Result<(), String> {
        self.store.prepare().await
    }

    /// Lists the objects. None is read, so no key is needed.
    ///
    /// # Errors
    /// The store failed.
    pub async fn catalog(&self) -> Result<Catalog, String> {
        // List the log before the full backups. If a runner writes meanwhile, the listing may gain
        // a full backup, which is restorable alone, but never a segment without its full backup.
        let mut listed = self.store.list(name::LOG).await?;
        listed.extend(self.store.list(name::FULL).await?);
        // Building the catalog can take seconds, and the runtime must keep serving the connections.
        let listed = listed.into_iter().map(|object| (object.name, object.bytes));
        Ok(block_in_place(|| Catalog::new(listed)))
    }

    /// Lists only the full backups, of all clusters.
    ///
    /// # Errors
    /// The store failed.
    pub async fn fulls(&self) -> Result<Vec<Object>, String> {
        let listed = self.store.list(name::FULL).await?;
        Ok(listed.iter().filter_map(|full| Object::parse(&full.name, full.bytes)).collect())
    }

    /// Checks that an object can be fetched as a restore fetches it. No key is needed.
    ///
    /// # Errors
    /// The store failed, or has returned other bytes than were written.
    pub async fn read_back(&self, stored: Fingerprint) -> Result<(), ReadError> {
        let (archive, runtime) = (self.clone(), Handle::current());
        let read = spawn_blocking(move || reader::read_back(&archive, &runtime, &stored));
        read.await.map_err(|error| ReadError::Fatal(error.to_string()))?
    }

    /// Whether the credentials are write-only: reading is denied for `full` and for the oldest
    /// backup too. If it is denied only for newer ones, as after a change of the bucket's
    /// encryption key, a pruning would delete the last readable backups.
    pub async fn is_write_only(&self, full: &Object) -> bool {
        let Ok(fulls) = self.fulls().await else { return false };
        let oldest = fulls.iter().min_by_key(|other| other.own_order()).unwrap_or(full);
        self.store.denies_reading(&full.name).await && self.store.denies_reading(&oldest.name).await
    }

    /// Starts to store the full backup at `at`.
    ///
    /// # Errors
    /// The store failed.
    pub async fn begin_full(
        &self,
        at: &Position,
        lineage: Lineage,
        recipients: &Recipients,
    ) -> Result<FullWriter, String> {
        FullWriter::begin(&self.store, at, lineage, recipients).await
    }

    /// Stores a segment. When this returns, it is durable and listed.
    ///
    /// # Errors
    /// The store failed. The segment may have been stored; storing it again does no harm.
    pub async fn put_segment(&self, segment: &SealedSegment) -> Result<Stored, String> {
        self.store.begin(&segment.name).await?.finish(segment.data.clone()).await?;
        Ok(Stored { name: segment.name.clone(), bytes: segment.data.len() as u64 })
    }
}

impl fmt::Display for Archive {
    /// The location's URL.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(out)
    }
}
