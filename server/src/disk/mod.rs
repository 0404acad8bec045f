//! Gets the data directory ready before the engine opens it.
//!
//! The engine expects the files of one keyspace in a known place. An operator's directory may
//! instead be empty, belong to etcd, have an earlier layout, or be left from an interrupted
//! restore. `data_dir` finds out which it is, and `convert` turns etcd's files into ours and back.
//!
//! Deleting data is the one step that cannot be undone. So this list has every place where the
//! server deletes, truncates or overwrites stored data, each with its proof that the data is
//! obsolete or held elsewhere. If you add such a place, add it to the list
//! (`docs/decisions/recovery.md`).
//! - `disk/data_dir/teardown.rs`, from `disk/convert/undo.rs`: the store's own files, but no
//!   folder that holds files. A store with a separate WAL is set aside instead. Proof: etcd's files
//!   load, and the log has no new write; or `--accept-loss`.
//! - `disk/data_dir/handback.rs`, `discard`: an unfinished `member.to-etcd/`. Proof: it is only a
//!   copy of the store. A finished hand-back sets the store aside, and does not delete it.
//! - `teardown::remove_leftovers`: the files in `member.partial/`, or of a layout 5 store marked
//!   `unfinished`. Proof: that store never started, or an undo has given it up; its marker is
//!   locked.
//! - `teardown::own_wal`: the files of a separate WAL directory. Proof: `Pair::may_remove_wal`. The
//!   record has the keyspace's id and no other existing owner, or the directory holds no WAL.
//! - `disk/data_dir/staging.rs`, `clear`: the files in the default keyspace's directories. Proof:
//!   they were empty, or the locked marker says `unfinished` and the WAL's record points here and
//!   was never raised by a start.
//! - `disk/data_dir/wal_move.rs`: partial copies of a new store's WAL, then its originals. Proof:
//!   `unstarted` shows that no server opened it; the ids match; the copies are synced before
//!   `wal-dir` exists.
//! - `disk/data_dir/files.rs`, `shrink_reserve`: 128 KiB of a `*.reserve` on a full disk. Proof: a
//!   reserve holds no data, and this one has one link.
//! - `disk/data_dir/migration/notice.rs`, `migration::leftovers`, `etcd::put_back`: the file
//!   `member`; empty folders; `member.next`. Proof: the file begins with the conversion's notice;
//!   `rmdir` fails on any file.
//! - `migration::run`, `leftovers::remove_lone_marker`: a marker outside `member/`. Proof:
//!   `keyspaces/` beside it holds no store, and the marker is locked.
//! - `marker::write`: the marker's text, in place. Proof: it is locked, and was read as empty,
//!   `unfinished` or a known layout.
//! - `disk/data_dir/pairing.rs`, `unpaired::record_owner`: the records `wal-dir`, `data-dir`,
//!   `owner`, `id`, by rename. Proof: they hold no data; the checks passed under the locks.
//! - `disk/convert/source.rs`, `raise_term`: etcd's last segment, after its last intact record.
//!   Proof: the whole log was verified, under etcd's locks; the rest is zeros or a torn write.
//! - `cli/recover/`: the WAL from the first damaged entry on. Proof: the checks of a start have
//!   found damage, and `--accept-loss`.
//! - `cli/snapshot/save.rs`: an existing FILE, by rename, as etcdctl does. Proof: the operator
//!   named it; it is in no store; the new file is synced.

pub(crate) mod convert;
pub mod data_dir;
pub mod etcd_db;

pub use convert::resources::{Needs, Times};
