//! Takes a keyspace from its files on disk to a state that a replica can run on.
//!
//! The files may be missing, damaged, outdated or copied from another machine, and a wrong guess
//! about them loses data or splits the cluster. These modules decide what the files are and what to
//! do with them, at a start or in an offline command.
//!
//! | module | job |
//! |---|---|
//! | `config` | the settings of a keyspace, and the errors of opening one |
//! | `member_file`, `member_record` | the file `members`, and its owner while a replica runs |
//! | `storage`, `checkpoint_files` | the WAL and the checkpoints, in the terms of Raft |
//! | `bootstrap`, `follow` | which member of which cluster a keyspace without data is |
//! | `copy`, `marker` | whether the directory is a copy; what a start tells later ones |
//! | `names` | which files are the store's own |
//! | `jump` | how far the revision and the term jump after a restore |
//! | `plan`, `next_file` | the decisions of a start, before and after the replay, without I/O |
//! | `startup`, `preload`, `replay` | opening the files, and applying the committed entries |
//! | `force`, `set_aside` | `--force-new-cluster`; the files that a member gives up |
//! | `new_store`, `offline`, `repair` | writing, reading and repairing a stopped store |
//! | `memory_limit` | when the process has too little memory for more data |
//!
//! Deleting data is the one step that cannot be undone. So this list has every place where the
//! engine deletes, truncates or overwrites stored data, each with its proof that the data is
//! obsolete or held elsewhere. If you add such a place, add it to the list
//! (`docs/decisions/recovery.md`).
//! - `wal/maintenance.rs`, `space/disposal.rs`: released segments, by reuse or removal. Proof: a
//!   checkpoint covers them, its record is durable and below the stored watermark, and the manifest
//!   no longer lists them.
//! - `replica/checkpointer.rs`, `store/startup.rs`: all checkpoints except the one that the WAL
//!   names. Proof: that checkpoint is durable, and at a start it has been loaded. If a checkpoint
//!   lies beyond the end of the WAL, the start is refused, unless a loss is recorded or the
//!   checkpoint may be a leader's snapshot.
//! - `wal/recovery/`: a torn tail; segments that the manifest does not list. Proof: the tail is
//!   above the watermark. No such segment continues the log (`unlisted.rs`).
//! - `wal/create.rs`: segments without a manifest. Proof: they hold only zeros.
//! - `wal/repair/`: the entries from the damage on; unreadable blocks. Proof: `--accept-loss`,
//!   recorded before the first change. Or the files are a copy of a running member, and then the
//!   segments after the gap are only renamed (`copy.rs`).
//! - Raft, through `Wal::append`: a follower's uncommitted entries. Proof: the leader has this
//!   history's id, and contradicts no entry that is committed here.
//! - `replica/cluster/snapshot/`: the state, which a leader's snapshot replaces. Proof: the
//!   handshake found no other entry at this member's applied index, and the snapshot is durable
//!   before the old files are removed. Only `disk_room.rs` removes the checkpoint earlier. Proof:
//!   the leader has a later state, and the other intact voters are a quorum.
//! - `mvcc/compaction.rs`: old versions. Proof: a committed compaction or fence.
//! - `store/member_file.rs`: the file `members`, by rename. Proof: the new one is synced, and its
//!   member list is not older.
//! - `store/set_aside.rs`, `move_files`: no data, because it only moves the files. A manifest
//!   without segments is removed. Proof, one of three: a peer has this history's id, a revision
//!   fence above this member's revision and no older member list; or a peer was converted from etcd
//!   at least 500 terms later; or the files are damaged, and every quorum has an intact voter of
//!   this history that has applied the newest member list.
//! - `store/set_aside.rs`, `shortage`: an unfinished checkpoint. Proof: no start can load it.
//! - `store/set_aside.rs`, `delete`: damaged files that were set aside. Proof: the WAL was damaged
//!   and not missing, and the intact voters had this member's history id. The new data is durable,
//!   is of the history that the folder's copy of `members` records, has the entry recorded there,
//!   and has no later fence.

mod bootstrap;
pub(crate) mod checkpoint_files;
pub(crate) mod config;
mod contents;
pub(crate) mod copy;
mod follow;
pub(crate) mod force;
mod jump;
mod marker;
pub(crate) mod member_file;
pub(crate) mod member_record;
pub(crate) mod memory_limit;
pub(crate) mod mixed;
mod names;
mod new_store;
mod next_file;
mod offline;
mod plan;
mod preload;
mod repair;
pub(crate) mod replay;
pub(crate) mod set_aside;
pub(crate) mod startup;
pub(crate) mod storage;

pub use contents::InitialContents;
pub use follow::ACCEPT_LOSS_FILE;
pub use jump::{Jump, clock_revision};
pub use marker::{COPY_FILE, FORCED_FILE};
pub use member_file::{MEMBER_FILE, listed_members, lists_no_peer};
pub use mixed::{KEYSPACES_REFUSED, MixedRecord};
pub use names::is_store_file;
pub use new_store::NewStore;
pub use offline::{OfflineStore, StorePaths};
pub use repair::{LossReport, accept_loss, preview_loss};
pub use set_aside::is_set_aside;
pub use storage::check_entry;
