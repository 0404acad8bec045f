//! `ringbolt recover`: repairs a damaged WAL at the price of a loss, or tells what that price is.

use std::path::Path;

use ringbolt_io::Io;

use super::checkpoint_files;
use super::config::OpenError;
use super::member_file::{MEMBER_FILE, MemberFile, Phase};
use super::storage::check_entry;
use crate::state::members::cluster_id;
use crate::state::{Command, State, StateConfig};
use crate::types::{MemberId, RaftIndex, Revision, Term};
use crate::wal::{self, Entry, Identity, Recovered, RepairHints, Wal, WalConfig};

/// What a repair would keep and lose.
#[derive(Debug)]
pub struct LossReport {
    /// Why the WAL does not open; `None` if it does.
    pub damage: Option<wal::OpenError>,
    /// The revision of the store with all entries that are kept.
    pub revision: Revision,
    /// The term and the index of the last of those entries.
    pub end: (Term, RaftIndex),
    /// The number of keys at that revision.
    pub keys: u64,
    /// The intact entries that would be discarded and may each have made a revision.
    pub writes: u64,
    /// The other intact entries of clients that would be discarded: lease grants, compactions, and
    /// changes to users and members.
    pub other_changes: u64,
    /// The entries that are unreadable. Each may have been a write.
    pub unreadable: u64,
    /// Whether the end of the WAL is missing, so that still more writes may be lost.
    pub is_end_missing: bool,
    /// Whether the keyspace has other voters, which can repair it without a loss.
    pub has_peers: bool,
}

/// The member that voted for `voted_for`. One that never had a peer votes for itself, and the
/// cluster id is derived from its id.
fn identity_of(file: Option<&MemberFile>, voted_for: u64) -> Identity {
    let member_id = MemberId(voted_for);
    let alone = Identity { cluster_id: cluster_id(&[member_id]), member_id };
    file.map_or(alone, |file| file.identity)
}

fn has_had_peers(file: &MemberFile) -> bool {
    !file.is_alone() || file.members.version > 0
}

/// `error`, or `Empty` if the damaged directory holds nothing that a start does not recreate. The
/// WAL cannot tell that the file of a member which has always been alone is such a thing.
async fn explain(
    io: &Io,
    directory: &Path,
    file: Option<&MemberFile>,
    error: wal::OpenError,
) -> wal::OpenError {
    let is_damage = matches!(error, wal::OpenError::Corrupt(_) | wal::OpenError::Unrecoverable(_));
    let is_alone = file.is_some_and(|file| !has_had_peers(file) && file.phase == Phase::Member);
    let is_recreated = |name: &String| name.starts_with(wal::MANIFEST_FILE) || name == MEMBER_FILE;
    match io.disk().read_dir(directory).await {
        Ok(names) if is_damage && is_alone && names.iter().all(is_recreated) => {
            wal::OpenError::Empty(directory.to_path_buf())
        }
        _ => error,
    }
}

/// Repairs the damaged WAL in `directory`: keeps what the WAL and the newest checkpoint can still
/// provide, and discards the rest.
///
/// # Errors
/// As `Wal::accept_loss`.
pub async fn accept_loss(
    io: &Io,
    directory: &Path,
    mut config: WalConfig,
) -> Result<(Wal, Recovered), wal::OpenError> {
    config.validate_entry = check_entry;
    let home = config.checkpoint_directory(directory);
    let file = MemberFile::load(io, home).await;
    // A member that has never had a peer needs no record of the loss besides its WAL's.
    if let Some(file) = file.as_ref().filter(|it| has_had_peers(it) && it.phase != Phase::Barred) {
        let saved = MemberFile { phase: Phase::TermLost, ..file.clone() }.save(io, home).await;
        saved.map_err(|source| wal::OpenError::Io { file: home.join(MEMBER_FILE), source })?;
    }
    let identity = |voted_for| identity_of(file.as_ref(), voted_for);
    let checkpoint = checkpoint_files::find_newest(io, home).await;
    let hints = RepairHints { identity: &identity, checkpoint };
    match Wal::accept_loss(io, directory, config, &hints).await {
        Ok(repaired) => Ok(repaired),
        Err(error) => Err(explain(io, directory, file.as_ref(), error).await),
    }
}

/// Reports what `accept_loss` would do, and changes no file. Loads the store to find its revision.
///
/// # Errors
/// The WAL cannot be repaired or previewed, or the checkpoint is damaged.
pub async fn preview_loss(
    io: &Io,
    directory: &Path,
    mut config: WalConfig,
) -> Result<LossReport, OpenError> {
    config.validate_entry = check_entry;
    let home = config.checkpoint_directory(directory);
    let file = MemberFile::load(io, home).await;
    let identity = |voted_for| identity_of(file.as_ref(), voted_for);
    let checkpoint = checkpoint_files::find_newest(io, home).await;
    let hints = RepairHints { identity: &identity, checkpoint };
    let preview = match wal::preview(io, directory, &config, &hints).await {
        Ok(preview) => preview,
        Err(error) => {
            return Err(OpenError::Wal(explain(io, directory, file.as_ref(), error).await));
        }
    };
    let (identity, fresh) = (preview.identity, StateConfig::default());
    let mut state = match &preview.checkpoint {
        Some(record) => checkpoint_files::load(io, home, identity, record, fresh, None).await?,
        None => State::new(fresh),
    };
    let base = state.applied();
    for entry in preview.kept.into_iter().filter(|entry| entry.index > base) {
        let RaftIndex(index) = entry.index;
        let decoded = Command::decode_with_principal(entry.data);
        let (command, principal) = decoded.map_err(|found| OpenError::Entry { index, found })?;
        let replayed = state.replay(&principal, entry.index, entry.term, &command);
        replayed.map_err(|found| OpenError::Entry { index, found })?;
    }
    let (writes, other_changes) = count_changes(&preview.discarded);
    Ok(LossReport {
        damage: preview.damage,
        revision: state.mvcc.revision(),
        end: (state.applied_term(), state.applied()),
        keys: state.mvcc.keys_count(),
        writes,
        other_changes,
        unreadable: preview.unreadable,
        is_end_missing: preview.is_end_missing,
        has_peers: file.is_some_and(|file| !file.is_sole_voter()),
    })
}

/// Counts the entries that may make a revision, and the other changes that clients asked for.
fn count_changes(entries: &[Entry]) -> (u64, u64) {
    let (mut writes, mut others) = (0, 0);
    for command in entries.iter().filter_map(|entry| Command::decode(entry.data.clone()).ok()) {
        match command {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Patched(_)
            | Command::LeaseRevoke(_) => writes += 1,
            Command::Auth(crate::auth::AuthChange::Authenticate { .. }) => {}
            Command::LeaseGrant(_)
            | Command::Compact(_)
            | Command::Auth(_)
            | Command::MemberChange(_) => others += 1,
            _ => {}
        }
    }
    (writes, others)
}
