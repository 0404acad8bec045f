//! Refuses the starts that would be unsafe in a mixed cluster, where other members may run etcd.
//!
//! Ringbolt recovers from lost writes through the amnesia rule (no vote until a leader has caught
//! the member up) and the revision fence (a jump of the revision). etcd has neither. So a member
//! whose log is in etcd's format syncs every write, and must be replaced if it has lost any. This
//! module also defines what the file `members` records about the mixed mode, and the small files
//! that such a member keeps beside it.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::bulk::{read_all, temporary_path};

use super::config::{Mode, OpenError, ReplicaConfig};
use super::marker;
use super::member_file::{MemberFile, Phase};
use crate::advice;
use crate::limits::{ETCD_HASH_LARGE_INTERVAL, ETCD_SNAPSHOT_TOO_LARGE_PAUSE};
use crate::peer::Network;
use crate::state::{Command, Form, LogEntry};
use crate::types::MemberId;
use crate::wal::{Doubt, Recovered};

/// Why a process with further keyspaces cannot be in one cluster with etcd.
pub const KEYSPACES_REFUSED: &str = "etcd has only one keyspace, and this cluster has etcd members \
    or can get them back; start without --keyspace, and add it after: ringbolt-admin finish";

/// The file that holds etcd's database while it is received as a snapshot.
pub(crate) const SPOOL_FILE: &str = "etcd-snapshot";
/// The file that records, in decimal, the memory limit under which a snapshot from etcd did not
/// fit.
pub(crate) const TOO_LARGE_FILE: &str = "etcd-snapshot.too-large";
/// The file whose modification time tells when an etcd member last computed a costly hash for this
/// member, and the hashes were equal.
pub(super) const COMPARED_FILE: &str = "members.compared";

/// Whether the log is in Ringbolt's format or in etcd's, and what that allows. `MemberRecord` owns
/// it while a replica runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Native,
    Etcd,
}

impl LogFormat {
    /// Whether a member that has lost entries may get them back from the leader, without voting
    /// meanwhile.
    pub(crate) fn may_repair_itself(self) -> bool {
        self == LogFormat::Native
    }

    /// Whether a member may take the member list from a peer, ahead of its log.
    pub(crate) fn may_adopt_members(self) -> bool {
        self == LogFormat::Native
    }

    /// Whether the log may hold the settings that only Ringbolt has, such as a format level.
    pub(crate) fn may_log_settings(self) -> bool {
        self == LogFormat::Native
    }

    /// Whether the process may run keyspaces beside `default`.
    pub(crate) fn may_run_keyspaces(self) -> bool {
        self == LogFormat::Native
    }

    /// Whether a leader may append `entry`, which a follower has forwarded.
    pub(crate) fn may_append(self, entry: &LogEntry) -> bool {
        self == LogFormat::Native
            || matches!(entry.form, Form::Etcd(_) | Form::Whole(Command::Finish))
    }
}

/// What the file `members` records about the mixed mode, in which etcd can be a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MixedRecord {
    /// The cluster is mixed: this member has not applied the entry that finishes the move from
    /// etcd.
    pub is_on: bool,
    /// Some member has linked to etcd since the conversion. This is never cleared.
    pub has_met_etcd: bool,
    /// A majority had different keys than this member, and no majority has matched them since.
    pub has_differed: bool,
    /// The last start's `--max-learners`. The effect of etcd's entry that adds a learner depends on
    /// it.
    pub max_learners: u32,
}

impl MixedRecord {
    /// Records `--max-learners` of this start.
    pub(super) fn set_max_learners(&mut self, count: usize) {
        self.max_learners = u32::try_from(count).unwrap_or(u32::MAX);
    }
}

/// The message for a member of a mixed cluster whose data cannot be trusted.
pub(crate) fn replace_member(cause: &str, id: MemberId) -> String {
    format!(
        "{cause}; while etcd can be a member, none is repaired in place. {}",
        advice::replace(id)
    )
}

/// Checks the flags of a member that is, or is about to be, in a mixed cluster.
pub(super) fn check_flags(
    config: &ReplicaConfig,
    network: &Network,
    file: &MemberFile,
) -> Result<(), OpenError> {
    let refuse = |text: &str| Err(OpenError::Config(text.into()));
    if file.mixed.has_met_etcd && !network.siblings.reports.borrow().is_empty() {
        return refuse(KEYSPACES_REFUSED);
    }
    if config.mode == Mode::Memory {
        return refuse(
            "--fsync=memory forgets votes and entries, which etcd's members cannot survive; start \
             with --fsync=safe, and change it after: ringbolt-admin finish",
        );
    }
    if config.mode != Mode::Safe {
        tracing::warn!(
            "this process syncs every write, whatever --fsync says, because etcd can be a member; \
             the flag applies from the first start after the move is finished"
        );
    }
    Ok(())
}

/// Refuses a member that may have lost what it has acknowledged.
pub(super) fn check_intact(file: &MemberFile, recovered: &Recovered) -> Result<(), OpenError> {
    if !recovered.may_have_lost() && !matches!(file.phase, Phase::TermLost | Phase::Rejoining) {
        return Ok(());
    }
    let text = replace_member("this member may have lost entries", file.identity.member_id);
    Err(OpenError::Bootstrap(text))
}

/// In a mixed cluster, lets a doubt about the last entries restrict only this member's vote. It can
/// neither recover nor fence there, and an ordinary power cut must not cost a member.
pub(super) fn narrow_doubt(file: &MemberFile, recovered: &mut Recovered) {
    if let Some(Doubt::UpTo(term, index)) = recovered.doubt.filter(|_| file.is_mixed()) {
        (recovered.doubt, recovered.vote_floor) = (None, Some((term, index)));
    }
}

/// Removes [`SPOOL_FILE`], which is only a copy of what the leader has.
pub(crate) async fn remove_spool(io: &Io, directory: &Path) {
    let path = directory.join(SPOOL_FILE);
    for path in [temporary_path(&path), path] {
        let _usually_missing = io.disk().remove(&path).await;
    }
}

/// Writes or removes [`COMPARED_FILE`].
pub(crate) async fn note_compared(io: &Io, directory: &Path, are_equal: bool) {
    let _only_moves_a_hash = match are_equal {
        true => marker::replace(io, directory, COMPARED_FILE, b"\n").await.is_ok(),
        false => marker::set(io, directory, COMPARED_FILE, false).await,
    };
}

/// Whether an earlier process has written [`COMPARED_FILE`] recently, so that etcd can be spared
/// another costly hash.
pub(crate) async fn was_compared(io: &Io, directory: &Path) -> bool {
    is_newer(io, &directory.join(COMPARED_FILE), ETCD_HASH_LARGE_INTERVAL).await
}

async fn is_newer(io: &Io, path: &Path, age: Duration) -> bool {
    let modified = io.disk().modified(path).await;
    modified.is_ok_and(|at| Duration::from_nanos(at.0.abs_diff(io.wall().0)) < age)
}

/// Writes or removes [`TOO_LARGE_FILE`]. Returns whether that has worked.
pub(crate) async fn note_too_large(io: &Io, config: &ReplicaConfig, is_so: bool) -> bool {
    let (directory, Some(limit)) = (&config.directory, &config.memory_limit) else { return false };
    let text = limit.limit_bytes().to_string();
    match is_so {
        true => marker::replace(io, directory, TOO_LARGE_FILE, text.as_bytes()).await.is_ok(),
        false => marker::set(io, directory, TOO_LARGE_FILE, false).await,
    }
}

/// Whether a snapshot from etcd has recently failed to fit under this memory limit, or a higher
/// one.
pub(crate) async fn is_too_large(io: &Io, config: &ReplicaConfig) -> bool {
    let Some(limit) = &config.memory_limit else { return false };
    let path = config.directory.join(TOO_LARGE_FILE);
    let text = read_all(io, &path).await;
    let noted = text.ok().and_then(|text| String::from_utf8(text).ok()?.parse().ok());
    noted >= Some(limit.limit_bytes()) && is_newer(io, &path, ETCD_SNAPSHOT_TOO_LARGE_PAUSE).await
}
