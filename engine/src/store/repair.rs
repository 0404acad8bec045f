//! Makes a damaged WAL usable again, for a member that cannot get the data from its peers.
//!
//! A repair can lose acknowledged writes, so the operator has to ask for it with `ringbolt
//! recover`, which can first report what would be lost.
//!
//! A start repairs one case by itself. The files in a copy of a running member were read at
//! different times, so their ends do not fit together. The start cuts such a copy back, if that
//! loses only writes that were made during the copying.

use std::path::Path;

use ringbolt_io::Io;

use super::checkpoint_files;
use super::config::OpenError;
use super::member_file::{MEMBER_FILE, MemberFile, Phase};
use super::storage::check_entry;
use crate::checkpoint::{self, LoadError};
use crate::state::members::cluster_id;
use crate::state::{Command, LogEntry, State, StateConfig};
use crate::types::{MemberId, RaftIndex, Revision, Term};
use crate::wal::{self, Checkpoint, Entry, Identity, Recovered, RepairHints, Wal, WalConfig};

/// What a repair would keep and lose.
#[derive(Debug)]
pub struct LossReport {
    /// Why the WAL does not open; `None` if it does.
    pub damage: Option<wal::OpenError>,
    /// Whether the WAL opens only without its last write, which may have been acknowledged.
    pub is_last_write_doubted: bool,
    /// The revision of the store with all entries that are kept.
    pub revision: Revision,
    /// The term and the index of the last entry that a repair would keep.
    pub end: (Term, RaftIndex),
    /// The number of keys in the store after a repair.
    pub keys: u64,
    /// The intact entries that would be discarded and may each have made a revision.
    pub writes: u64,
    /// The intact entries of clients that would be discarded and are not counted in `writes`: lease
    /// grants, compactions, and changes to users and members.
    pub other_changes: u64,
    /// The entries that are unreadable. Each may have been a write.
    pub unreadable: u64,
    /// Whether the end of the WAL is missing, so that still more writes may be lost.
    pub is_end_missing: bool,
    /// Whether the manifest is missing or damaged, so that a missing end would go unnoticed.
    pub is_manifest_lost: bool,
    /// Whether the keyspace has other voters, which can repair it without a loss.
    pub has_peers: bool,
}

/// What the files in a keyspace's directory tell about it when the WAL is damaged.
struct Remains {
    file: Option<MemberFile>,
    checkpoint: Option<Checkpoint>,
    identity: Option<Identity>,
    revision: Revision,
}

impl Remains {
    async fn read(io: &Io, home: &Path) -> Remains {
        let file = MemberFile::load(io, home).await;
        let newest = checkpoint_files::find_newest(io, home).await;
        let mut identity = file.as_ref().map(|file| file.identity);
        if let (None, Some((record, header))) = (identity, &newest) {
            let unknown = Identity { cluster_id: header.cluster_id, ..Identity::default() };
            let state = checkpoint_files::load(io, home, unknown, record, StateConfig::default());
            let members = state.await.map(|state| state.members).unwrap_or_default();
            let sole = members.voters().next().filter(|_| members.len() == 1);
            identity = sole.map(|member| Identity { member_id: member.id, ..unknown });
        }
        let fenced = file.as_ref().map(|file| file.reached.fenced);
        let revision = newest.as_ref().map(|(_, header)| header.revision).max(fenced);
        let checkpoint = newest.map(|(record, _)| record);
        Remains { file, checkpoint, identity, revision: revision.unwrap_or_default() }
    }

    /// The identity of this member. If no file records it, it is derived from the WAL's last vote,
    /// `voted_for`: a member that never had a peer votes for itself, and the cluster id is derived
    /// from its id.
    fn identity(&self, voted_for: u64) -> Identity {
        let member_id = MemberId(voted_for);
        self.identity.unwrap_or(Identity { cluster_id: cluster_id(&[member_id]), member_id })
    }

    fn hints<'a>(&self, identity: &'a dyn Fn(u64) -> Identity) -> RepairHints<'a> {
        RepairHints { identity, checkpoint: self.checkpoint.clone(), revision: self.revision }
    }
}

fn has_had_peers(file: &MemberFile) -> bool {
    !file.is_alone() || file.members.version > 0
}

/// Returns `error`, or `Empty` if the damaged directory holds only files that a start recreates.
/// The WAL cannot decide this by itself, because it does not know that `members` is such a file if
/// the member has always been alone.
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
    let remains = Remains::read(io, config.checkpoint_directory(directory)).await;
    repair(io, directory, config, &remains).await
}

/// Cuts a copy of a running member back to its last consistent state, if that state has all writes
/// from before the copying (`wal/repair/copy.rs`). In any other case it does nothing, and leaves
/// the verdict to the open.
///
/// # Errors
/// The repair has failed. The next attempt repeats it.
pub(super) async fn trim_copy(
    io: &Io,
    directory: &Path,
    config: WalConfig,
) -> Result<(), OpenError> {
    if config.mode == wal::Mode::Memory
        || !wal::is_uneven_copy(io, directory, &config).await.unwrap_or(false)
    {
        return Ok(());
    }
    let Some(remains) = complete_copy(io, directory, &config).await else { return Ok(()) };
    let config = WalConfig { loads_entries: false, ..config };
    let (wal, recovered) = repair(io, directory, config, &remains).await.map_err(OpenError::Wal)?;
    tracing::warn!(
        directory = %directory.display(),
        "last-index" = recovered.log.last_index().map(|index| index.0),
        "these files were copied from a running member; using their last whole state"
    );
    wal.close().await.map_err(|failure| OpenError::Failed(failure.to_string()))
}

/// Opens the WAL as a start would find it after `trim_copy`, and changes no file.
///
/// # Errors
/// Those of a start.
pub(super) async fn open_read_only(
    io: &Io,
    directory: &Path,
    config: WalConfig,
) -> Result<(Wal, Recovered), OpenError> {
    let error = match Wal::open_read_only(io, directory, &config, None).await {
        Ok(opened) => return Ok(opened),
        Err(error) => error,
    };
    if matches!(error, wal::OpenError::Corrupt(_))
        && let Some(remains) = complete_copy(io, directory, &config).await
    {
        let identity = |voted_for| remains.identity(voted_for);
        let hints = remains.hints(&identity);
        return Wal::open_read_only(io, directory, &config, Some(&hints))
            .await
            .map_err(OpenError::Wal);
    }
    Err(classify(io, directory, config, error).await)
}

/// The remains of a keyspace whose WAL does not open, if it is a copy that may be cut back without
/// `--accept-loss`.
async fn complete_copy(io: &Io, directory: &Path, config: &WalConfig) -> Option<Remains> {
    let remains = Remains::read(io, config.checkpoint_directory(directory)).await;
    let is_running = |file: &MemberFile| matches!(file.phase, Phase::Member | Phase::TermLost);
    let identity = |voted_for| remains.identity(voted_for);
    let is_complete = remains.file.as_ref().is_none_or(is_running)
        && wal::is_complete_copy(io, directory, config, &remains.hints(&identity))
            .await
            .unwrap_or(false);
    is_complete.then_some(remains)
}

/// The error for a WAL that does not open. A missing checkpoint counts as damage to the WAL, for
/// which `recover` is advised, only if a repair can do without it.
pub(super) async fn classify(
    io: &Io,
    directory: &Path,
    config: WalConfig,
    error: wal::OpenError,
) -> OpenError {
    let wal::OpenError::Corrupt(found) = &error else { return OpenError::Wal(error) };
    let name = found.file.file_name().unwrap_or_default().to_string_lossy();
    let is_checkpoint = checkpoint::is_checkpoint(&name);
    let files = checkpoint::list(io, config.checkpoint_directory(directory)).await;
    if is_checkpoint || files.is_ok_and(|files| files.is_empty()) {
        match preview_loss(io, directory, config).await {
            Err(_) if is_checkpoint => {
                return OpenError::Checkpoint(LoadError::Corrupt(found.clone()));
            }
            Err(missing @ OpenError::Checkpoint(_)) => return missing,
            _ => {}
        }
    }
    OpenError::Wal(error)
}

async fn repair(
    io: &Io,
    directory: &Path,
    config: WalConfig,
    remains: &Remains,
) -> Result<(Wal, Recovered), wal::OpenError> {
    let (home, file) = (config.checkpoint_directory(directory), &remains.file);
    // Record the loss in the file `members` first. A member that has never had a peer needs only
    // the WAL's own record of it.
    if let Some(file) = file.as_ref().filter(|it| has_had_peers(it) && it.phase != Phase::Barred) {
        let saved = MemberFile { phase: Phase::TermLost, ..file.clone() }.save(io, home).await;
        saved.map_err(|source| wal::OpenError::Io { file: home.join(MEMBER_FILE), source })?;
    }
    let identity = |voted_for| remains.identity(voted_for);
    let hints = remains.hints(&identity);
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
    config: WalConfig,
) -> Result<LossReport, OpenError> {
    read_surviving(io, directory, config).await.map(|(report, _)| report)
}

/// As `preview_loss`, with the state that a repair would keep.
///
/// # Errors
/// As `preview_loss`.
pub(super) async fn read_surviving(
    io: &Io,
    directory: &Path,
    mut config: WalConfig,
) -> Result<(LossReport, State), OpenError> {
    config.validate_entry = check_entry;
    let home = config.checkpoint_directory(directory);
    let remains = Remains::read(io, home).await;
    let identity = |voted_for| remains.identity(voted_for);
    let (hints, file) = (remains.hints(&identity), &remains.file);
    let preview = match wal::preview(io, directory, &config, &hints).await {
        Ok(preview) => preview,
        Err(error) => {
            return Err(OpenError::Wal(explain(io, directory, file.as_ref(), error).await));
        }
    };
    let (identity, fresh) = (preview.identity, StateConfig::default());
    let mut state = match &preview.checkpoint {
        Some(record) => checkpoint_files::load(io, home, identity, record, fresh).await?,
        None => State::new(fresh),
    };
    let base = state.applied();
    for entry in preview.kept.into_iter().filter(|entry| entry.index > base) {
        let RaftIndex(index) = entry.index;
        let replayed =
            LogEntry::decode(entry.data).and_then(|it| state.replay(entry.index, entry.term, it));
        replayed.map_err(|found| OpenError::Entry { index, found })?;
    }
    let (writes, other_changes) = count_changes(&preview.discarded);
    let report = LossReport {
        damage: preview.damage,
        is_last_write_doubted: preview.is_last_write_doubted,
        revision: state.mvcc.revision(),
        end: (state.applied_term(), state.applied()),
        keys: state.mvcc.keys_count(),
        writes,
        other_changes,
        unreadable: preview.unreadable,
        is_end_missing: preview.is_end_missing,
        is_manifest_lost: preview.is_manifest_lost,
        has_peers: file.as_ref().is_some_and(|file| !file.is_sole_voter()),
    };
    Ok((report, state))
}

/// Counts the entries that may make a revision, and the other changes that clients asked for.
fn count_changes(entries: &[Entry]) -> (u64, u64) {
    let (mut writes, mut others) = (0, 0);
    for logged in entries.iter().filter_map(|entry| LogEntry::decode(entry.data.clone()).ok()) {
        match logged.into_outline() {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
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
