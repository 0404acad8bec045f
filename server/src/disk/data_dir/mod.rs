//! Finds out whose store the data directory holds, and makes the directory ready for a start.
//!
//! etcd and Ringbolt use the same directory, and a conversion, a restore or a migration can be
//! killed after any step. Whatever is left, neither program may start on half a store, or found an
//! empty store beside the real one. The layout and the order of the steps below ensure that.
//!
//! ```text
//! member/                the whole store, as in etcd: delete it to rejoin, swap it to restore
//!   ringbolt             the layout version; the running server locks it (`marker`)
//!   snap                 a plain file, which makes etcd refuse the directory (`etcd`)
//!   keyspaces/<name>/    the files of each keyspace, with a lock of their own
//!   converted            which folder of etcd a conversion has read (`etcd`)
//!   unstarted            a restore or a conversion wrote the store, and no server has opened it
//!   started              the default keyspace has existed (`started`)
//!   wal/_sentinel        its absence shows that a script has reset the member (`reset`)
//!   id                   pairs the store with keyspaces outside of it (`unpaired`)
//!   member.etcd[.N]/     etcd's folder from before a conversion (`kept`)
//!   set-aside-N/         what was in the way or went back to etcd; only an operator removes it
//! member.partial/        a store that a conversion is writing or an undo is removing (`teardown`)
//! member.to-etcd/        a folder for etcd that is being written from the store (`handback`)
//! ```
//!
//! `migration` reads the earlier layouts, and a start brings them to this one.
//!
//! The states of the directory, and the steps between them:
//!
//! ```text
//!    ┌───────────────────────────► Etcd ◄──────────────────────────────┐
//!    │ teardown::clean_for_etcd     │ Staging::begin_conversion        │ teardown::remove_partial
//!    │                              ▼                                  │
//!    └───────────────────────── Converting                          Returned
//!                                   │ etcd::replace, first rename      ▲
//!                                   ▼                                  │ etcd::put_back
//!    ┌─────────────────────────► Withheld ─────────────────────────────┘
//!    │ Teardown::run                │ etcd::replace, second rename
//!    │                              ▼
//!    ├───────────────────────── Member ◄─┬─ the first start ── Empty
//!    │              Handback::begin │ ▲  │                       │ Staging::begin
//!    │                              │ │  │                       ▼
//!    │ Handback::commit             ▼ │  ├─ Staging::commit ── Restoring
//!    └─────────────────────── Returning  └─ migration::run ─── Flat
//! ```
//!
//! | state | `member/` | beside it | etcd | Ringbolt's start |
//! |---|---|---|---|---|
//! | Empty | no store | | starts empty | founds or joins, unless `nearby` or `started` refuses |
//! | Restoring | marked unfinished | | refuses | refuses |
//! | Flat | no store | a store of layouts 1 to 5 | refuses, if converted | migrates |
//! | Member | Ringbolt's | | refuses | serves |
//! | Etcd | etcd's | | serves | converts |
//! | Converting, Returned | etcd's | `member.partial/` | serves | removes that, and converts |
//! | Withheld | none | the same, and a guard | refuses | goes on to Etcd, and converts |
//! | Returning | Ringbolt's | `member.to-etcd/` | refuses | `handback::discard`, and serves |
//!
//! Once the data directory holds Ringbolt's store, `verdict` decides what each command does with
//! the directories of a keyspace.
//!
//! `server/tests/power_cut/` cuts the power after every system call of a migration, a conversion,
//! an undo and a hand-back.

pub mod claim;
pub mod etcd;
mod files;
pub mod handback;
pub mod kept;
pub mod limits;
pub mod lock;
pub mod marker;
pub mod migration;
pub mod nearby;
pub mod offline;
pub mod owner;
pub mod pairing;
pub mod reset;
mod restored;
pub mod staging;
pub mod started;
pub mod teardown;
#[cfg(test)]
mod tests;
mod unpaired;
pub mod unused;
pub mod verdict;
pub mod wal_dir;
mod wal_move;

use std::path::{Path, PathBuf};

use self::marker::MARKER;
use self::pairing::Listing;
pub use crate::config::keyspace::{KEYSPACES, MEMBER};
use crate::config::notice::Notice;
use crate::config::resolve_path;
use crate::net::tls::SELF_SIGNED_FOLDER;
use crate::process::fatal::{Kind, Refusal, quoted};

/// The folder in which a conversion writes the store, and from which an undo removes it.
pub const PARTIAL: &str = "member.partial";
/// The folder in which `convert --to-etcd` writes etcd's files.
const TO_ETCD: &str = "member.to-etcd";
/// The file in `member/` that stays until a server opens a restored or converted store.
const UNSTARTED: &str = "unstarted";

/// The state of the data directory before startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryState {
    /// There is no store yet. An interrupted first start may have left the marker file, which holds
    /// the layout version.
    Empty,
    /// A Ringbolt store exists.
    Member,
    /// etcd has a store here, which a start converts. An earlier attempt may have left files.
    Etcd,
}

impl DirectoryState {
    /// The value of etcd's log field `dir-type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            DirectoryState::Empty => "empty",
            DirectoryState::Member | DirectoryState::Etcd => "member",
        }
    }
}

/// Determines the state of the directory without changing it. Each unknown entry adds a warning to
/// `notices`, except folders that contain one of the WAL directories `wals`.
///
/// # Errors
/// The directory cannot be listed, its marker is damaged or from a later release, or it holds two
/// stores.
pub fn identify(
    path: &Path,
    wals: &[PathBuf],
    notices: &mut Vec<Notice>,
) -> Result<DirectoryState, Refusal> {
    let shown = || path.display().to_string().into();
    let names = Listing::of(path).map(|listing| listing.names);
    let names = names.map_err(|it| Kind::ListDataDirectory.failed(format!("readdirent {it}")))?;
    let is_damaged = || marker::is_unusable(&migration::locate(path).marker);
    let state = state_of(path).map_err(|error| match is_damaged() {
        true => Kind::DataDirectory.failed(error).for_damage(),
        false => Kind::DataDirectory.failed(error),
    })?;
    let is_known = |name: &str| {
        let leads_to =
            |wal: &PathBuf| resolve_path(wal).starts_with(resolve_path(&path.join(name)));
        let own = [MEMBER, PARTIAL, TO_ETCD, etcd::GUARD];
        own.contains(&name)
            || migration::OLD_NAMES.contains(&name)
            || is_beside_store(name)
            || wals.iter().any(leads_to)
    };
    for name in names.iter().filter(|name| !is_known(name)) {
        let fields = vec![("filename", name.as_str().into()), ("data-dir", shown())];
        notices.push(Notice::warn("found invalid file under data directory", fields));
    }
    if state == DirectoryState::Empty && kept::newest_etcd(path).is_some() {
        let message = "starting without a store; the files that etcd left here are not served";
        notices.push(Notice::warn(message, vec![("data-dir", shown())]));
    }
    Ok(state)
}

/// Whether `name` is an entry that a data directory keeps when its `member/` is deleted.
#[must_use]
pub fn is_beside_store(name: &str) -> bool {
    [SELF_SIGNED_FOLDER, "client.sock", "lost+found"].contains(&name)
        || name.starts_with(kept::SET_ASIDE)
        || kept::is_etcd_name(name)
}

fn state_of(path: &Path) -> Result<DirectoryState, String> {
    if let Some(state) = migration::checks::state(path)? {
        return Ok(state);
    }
    let (member, is_ours) = (path.join(MEMBER), has_own_member(path));
    if is_ours && etcd::has_database(path) {
        return Err(format!(
            "{} holds files of both Ringbolt and etcd. To serve Ringbolt's store, move {} out of \
             it; to convert etcd's, move {MARKER} and {KEYSPACES}/ out of it",
            member.display(),
            quoted(&member.join(etcd::SNAP))
        ));
    }
    check_not_nested(path)?;
    if is_ours {
        marker::read(path, &member, marker::LAYOUT)
    } else if etcd::is_present(path) || teardown::withheld_folder(path).is_some() {
        Ok(DirectoryState::Etcd)
    } else {
        migration::notice::check_store_not_lost(path).map(|()| DirectoryState::Empty)
    }
}

/// Refuses a store in `member/member/`, where `mv` and `cp` put it if `member/` exists. Beside
/// etcd's database it is ignored, as by etcd, and a conversion keeps it.
pub(super) fn check_not_nested(data_dir: &Path) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    let inner = member.join(MEMBER);
    // A folder `member/` looks like a data directory of the layouts that had none.
    let has_store = |folder: &Path| migration::locate(folder).has_old_store;
    let is_nested = inner.is_dir() && (has_store(&inner) || etcd::has_database(&member));
    if !is_nested || etcd::has_database(data_dir) {
        return Ok(());
    }
    let other = match has_store(&member) {
        true => " To serve the other store, which is around it, move that folder away.",
        false => "",
    };
    let aside = data_dir.join(kept::next_aside(data_dir));
    let [moved, aside, member] = [aside.join(MEMBER), aside, member].map(|path| quoted(&path));
    Err(format!(
        "a store is one level too deep, in {}.{other} Serve the inner store with: mv {member} \
         {aside} && mv {moved} {member}",
        inner.display()
    ))
}

/// Whether `member/` in `data_dir` is Ringbolt's. It may have lost its marker.
#[must_use]
pub fn has_own_member(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    let has_keyspaces = || Listing::below(&member.join(KEYSPACES)).iter().any(Listing::is_keyspace);
    let has_started = || member.join(started::STARTED).exists();
    member.join(MARKER).exists()
        || member.join(etcd::SNAP).is_file()
        || (!etcd::has_database(data_dir) && (has_started() || has_keyspaces()))
}

/// Whether a restore or a conversion wrote the store, and no server has opened it yet.
#[must_use]
pub fn is_unstarted(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).join(UNSTARTED).exists()
}
