//! The in-memory MVCC store: keys, their versions, and the revision log.
//!
//! A B+tree (`tree`) indexes the key table (`keys`), and each key points to its chain of versions
//! in the revision log (`revision_log`). A delete appends a tombstone, and `compaction` removes old
//! versions and tombstones. Similar values are stored as patches against common `bases`.
//!
//! The store treats a lease as a plain id and has no watchers, clock or disk. It is deterministic:
//! the same calls in the same order produce the same store on every member.

mod arena;
mod bases;
mod boundaries;
mod builder;
mod chain;
mod choice;
mod compaction;
mod count;
mod deferred;
mod deleted;
mod discarded;
mod format;
mod hash;
mod history;
mod keys;
mod kv_field;
mod load;
#[cfg(test)]
mod model;
mod owned;
mod payload;
mod prefetch;
mod range;
mod range_events;
pub mod rebase;
mod revision_log;
#[cfg(test)]
pub(crate) mod samples;
mod scan;
mod search_mode;
mod sharing;
mod store;
mod stream;
mod survivors;
mod tally;
mod tree;
mod value;
mod view;
mod write;

pub use builder::{Builder, Change};
pub(crate) use compaction::{Pinned, held_bytes};
pub use deferred::Deferred;
pub use deleted::Deleted;
pub(crate) use discarded::Discarded;
pub use hash::HashWalk;
pub use kv_field::KvField;
pub use owned::class_bytes;
pub use payload::Payload;
pub use range::{End, KeyRange};
pub use range_events::RangeEvents;
pub use scan::{ScanAction, ScanCursor};
pub use sharing::KnownPatch;
pub use store::Mvcc;
pub use stream::{Chunk, ExportCursor, ExportForm, Importer};
pub use tally::{Tally, has_changed_often};
pub use value::{Value, ValueRef};
pub use view::{EventRef, HashKv, Kind, Values, VersionRef};
pub use write::{Write, count_max};

#[cfg(test)]
mod tests;
