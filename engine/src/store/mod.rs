//! The files of one keyspace, and what is decided about them while no replica runs.
//!
//! | module | job |
//! |---|---|
//! | `config` | the settings of a keyspace, and the errors of opening one |
//! | `member_file`, `member_record` | the file `members`, and its owner while a replica runs |
//! | `storage`, `checkpoint_files` | the WAL and the checkpoints, in the terms of Raft |
//! | `bootstrap`, `follow` | which member of which cluster a keyspace without data is |
//! | `copy`, `marker` | whether the directory is a copy; what a start tells later ones |
//! | `startup`, `preload`, `replay` | opening the files, and applying the committed entries |
//! | `force`, `set_aside` | `--force-new-cluster`; the files that a member gives up |
//! | `offline`, `repair` | writing, reading and repairing a stopped store |
//! | `memory_limit` | when the process has too little memory for more data |
//!
//! These are all the places where the engine deletes, truncates or overwrites stored data, each
//! with its proof that the data is obsolete or held elsewhere. A new place gets an item
//! (`docs/decisions/recovery.md`).
//! - `wal/maintenance.rs`, `space/disposal.rs`: released segments, by reuse or removal. Proof: a
//!   checkpoint covers them, its record is durable and below the stored watermark, and the manifest
//!   no longer lists them.
//! - `replica/checkpointer.rs`, `store/startup.rs`: other checkpoints than the one that the WAL
//!   names. Proof: that one is durable; at a start it has loaded. A checkpoint beyond the end of
//!   the WAL refuses the start, unless a loss is recorded or it may be a leader's snapshot.
//! - `wal/recovery/`: a torn tail; segments that the manifest does not list. Proof: the tail is
//!   above the watermark. No such segment continues the log (`unlisted.rs`).
//! - `wal/create.rs`: segments without a manifest. Proof: they hold only zeros.
//! - `wal/repair/`: the entries from the damage on; unreadable blocks. Proof: `--accept-loss`,
//!   recorded before the first change. Or the files are a copy of a running member, and then the
//!   segments after the gap are only renamed (`copy.rs`).
//! - Raft, through `Wal::append`: a follower's uncommitted entries. Proof: the leader has this
//!   history's id, and contradicts no entry that is committed here.
//! - `replica/cluster/install.rs`: the state, by a leader's snapshot. Proof: the handshake found no
//!   other entry at this member's applied index, and the snapshot is durable before the old files
//!   go.
//! - `mvcc/compaction.rs`: old versions. Proof: a committed compaction or fence.
//! - `store/member_file.rs`: the file `members`, by rename. Proof: the new one is synced, and its
//!   member list is not older.
//! - `store/set_aside.rs`, `move_files`: no data: it moves the files. A manifest without segments
//!   is removed. Proof: a peer has this id, a fence above this revision and no older member list;
//!   or it was converted at least 500 terms later; or the files are damaged, and every quorum has
//!   an intact voter of this history that has applied the newest member list.
//! - `store/set_aside.rs`, `delete`: damaged files that were set aside. Proof: the WAL was damaged
//!   and not missing, those voters had this member's id, and the replacement is durable, is of the
//!   history and has the entry that the folder's copy of `members` records, and has no later fence.

mod bootstrap;
pub(crate) mod checkpoint_files;
pub(crate) mod config;
pub(crate) mod copy;
mod follow;
pub(crate) mod force;
mod marker;
pub(crate) mod member_file;
pub(crate) mod member_record;
pub(crate) mod memory_limit;
pub(crate) mod mixed;
mod offline;
mod preload;
mod repair;
pub(crate) mod replay;
pub(crate) mod set_aside;
pub(crate) mod startup;
pub(crate) mod storage;

pub use follow::ACCEPT_LOSS_FILE;
pub use marker::{COPY_FILE, FORCED_FILE};
pub use member_file::{MEMBER_FILE, lists_no_peer};
pub use mixed::{KEYSPACES_REFUSED, MixedRecord};
pub use offline::{NewStore, OfflineStore, StorePaths};
pub use repair::{LossReport, accept_loss, preview_loss, read_surviving};
pub use set_aside::is_set_aside;
pub use storage::check_entry;
