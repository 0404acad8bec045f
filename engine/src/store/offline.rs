//! Reads the keyspace of a stopped member, for every command that needs its data. Nothing here
//! changes a file: the directory may be the last copy, or on a read-only mount. What a start would
//! drop from the WAL, such as a torn tail, is left out in memory.

use std::convert::identity as unchanged;
use std::path::Path;

use ringbolt_io::Io;

use super::checkpoint_files;
use super::config::{Mode, OpenError, WalDirectory};
use super::member_file::{MemberFile, Phase};
use super::mixed::MixedRecord;
use super::repair::{self, LossReport};
use super::startup::{refuse_stale_wal, replay_committed};
use super::storage::check_entry;
use crate::state::{State, StateConfig};
use crate::types::{RaftIndex, Term};
use crate::wal::{CheckpointDirectory, Entry, HardState, Identity, Recovered, Wal, WalConfig};

/// Where the files of a keyspace are.
#[derive(Clone, Debug)]
pub struct StorePaths {
    /// The keyspace's directory.
    pub directory: std::path::PathBuf,
    /// The keyspace's separate WAL directory, if it has one.
    pub wal: Option<WalDirectory>,
}

impl StorePaths {
    /// The directory of the segments and the manifest.
    #[must_use]
    pub fn wal_path(&self) -> &Path {
        self.wal.as_ref().map_or(&self.directory, |separate| &separate.path)
    }

    /// The WAL's directory, if it is separate from the keyspace's.
    #[must_use]
    pub fn separate_wal(&self) -> Option<&Path> {
        self.wal.as_ref().map(|separate| separate.path.as_path())
    }

    /// The settings to open this keyspace's WAL with.
    #[must_use]
    pub fn wal_config(&self, mode: Mode) -> WalConfig {
        let checkpoints = self.wal.as_ref().map(|separate| CheckpointDirectory {
            path: self.directory.clone(),
            shares_file_system: separate.shares_file_system,
        });
        WalConfig { validate_entry: check_entry, checkpoints, ..WalConfig::new(mode) }
    }
}

/// A keyspace as a stopped member left it.
#[derive(Debug)]
pub struct OfflineStore {
    /// The member.
    pub identity: Identity,
    /// The state after the last entry that was applied.
    pub state: State,
    /// The index of the checkpoint that `state` was loaded from; 0 for none.
    pub checkpoint: RaftIndex,
    /// The entries that follow `state`. Any of them may be committed.
    pub entries: Vec<Entry>,
    /// Whether acknowledged writes may be missing, so that the next start jumps the revision ahead.
    pub may_have_lost: bool,
    /// Whether the file `members` says that the member has yet to get lost data from its peers.
    pub is_recovering: bool,
    /// Raft's term and vote, and a commit index that may be behind.
    pub hard_state: HardState,
    /// What the file `members` says of the mixed mode; `None` if it cannot be read.
    pub mixed: Option<MixedRecord>,
}

impl OfflineStore {
    /// Loads the keyspace, and applies the entries that are known to be committed, as a start does.
    ///
    /// # Errors
    /// The keyspace is in use, missing or damaged, or it runs in memory mode and has no data.
    pub async fn read(io: &Io, paths: &StorePaths) -> Result<OfflineStore, OpenError> {
        let (mut store, wal, mut recovered) = OfflineStore::open(io, paths).await?;
        let (file, identity) = (MemberFile::load(io, &paths.directory).await, store.identity);
        let mut file = file.unwrap_or(MemberFile { identity, ..MemberFile::default() });
        replay_committed(io, &wal, false, &mut store.state, &mut recovered, &mut file).await?;
        store.with_entries(&wal, &recovered).await
    }

    /// As `read`, but `state` is that of the checkpoint, with no entry applied.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_unapplied(io: &Io, paths: &StorePaths) -> Result<OfflineStore, OpenError> {
        let (store, wal, recovered) = OfflineStore::open(io, paths).await?;
        store.with_entries(&wal, &recovered).await
    }

    /// The state that a repair would keep of a keyspace whose WAL may be damaged or lost, and what
    /// it would lose. This holds the whole WAL in memory.
    ///
    /// # Errors
    /// The keyspace is in use or beyond repair, or it runs in memory mode and has no data.
    pub async fn read_surviving(
        io: &Io,
        paths: &StorePaths,
    ) -> Result<(LossReport, State), OpenError> {
        repair::read_surviving(io, paths.wal_path(), stored_config(io, paths).await?).await
    }

    /// The highest Raft term in the file `members` of `directory` and in the WAL of `paths`, as far
    /// as they can be read. Loads neither the checkpoint nor the entries.
    pub async fn read_term(io: &Io, directory: &Path, paths: Option<&StorePaths>) -> Term {
        let file = MemberFile::load(io, directory).await.unwrap_or_default();
        let noted = Term(file.term).max(file.reached.mark.term);
        let Some(paths) = paths else { return noted };
        let Ok((_, recovered)) = open_wal(io, paths).await else { return noted };
        noted.max(recovered.hard_state.term)
    }

    /// What the file `members` in `directory` says of the mixed mode; `None` if it cannot be read.
    pub async fn read_mixed(io: &Io, directory: &Path) -> Option<MixedRecord> {
        MemberFile::load(io, directory).await.as_ref().map(mixed_record)
    }

    /// Opens the WAL and loads the checkpoint, but applies no entry.
    async fn open(io: &Io, paths: &StorePaths) -> Result<(Self, Wal, Recovered), OpenError> {
        let (wal, recovered) = open_wal(io, paths).await?;
        let (identity, mut config) = (recovered.identity, StateConfig::default());
        let file = MemberFile::load(io, &paths.directory).await;
        let mixed = file.as_ref().map(mixed_record);
        let is_checked = paths.wal.is_some() || file.as_ref().is_none_or(MemberFile::is_alone);
        let is_recovering = file.is_some_and(|file| {
            matches!(file.phase, Phase::SettingAside(_) | Phase::TermLost | Phase::Rejoining)
        });
        config.max_learners = mixed.map_or(config.max_learners, |it| it.max_learners as usize);
        if is_checked {
            refuse_stale_wal(io, &paths.directory, paths.wal_path(), &recovered).await?;
        }
        let state = match &recovered.checkpoint {
            Some(record) => {
                checkpoint_files::load(io, &paths.directory, identity, record, config).await?
            }
            None => State::new(config),
        };
        // A doubt must not keep a member of a mixed cluster from going back to etcd.
        let is_mixed = mixed.is_some_and(|it| it.is_on);
        let may_have_lost = if is_mixed { recovered.shortened } else { recovered.may_have_lost() };
        let store = OfflineStore {
            identity,
            checkpoint: state.applied(),
            state,
            entries: Vec::new(),
            may_have_lost,
            is_recovering,
            hard_state: recovered.hard_state,
            mixed,
        };
        Ok((store, wal, recovered))
    }

    /// Loads the entries that follow `state`.
    async fn with_entries(self, wal: &Wal, recovered: &Recovered) -> Result<Self, OpenError> {
        let rest = self.state.applied().next()..=recovered.log.last_index().unwrap_or_default();
        let entries = wal.reread(recovered, rest, unchanged).collect().await;
        Ok(OfflineStore { entries: entries.map_err(OpenError::Wal)?, ..self })
    }
}

fn mixed_record(file: &MemberFile) -> MixedRecord {
    MixedRecord { is_on: file.is_mixed(), ..file.mixed }
}

async fn open_wal(io: &Io, paths: &StorePaths) -> Result<(Wal, Recovered), OpenError> {
    repair::open_read_only(io, paths.wal_path(), stored_config(io, paths).await?).await
}

/// The settings to read the WAL with. A manifest that cannot be read is for the caller to report.
async fn stored_config(io: &Io, paths: &StorePaths) -> Result<WalConfig, OpenError> {
    match Wal::last_mode(io, paths.wal_path()).await {
        Ok(Mode::Memory) => {
            Err(OpenError::Config("a keyspace of --fsync=memory stores no data".into()))
        }
        mode => Ok(paths.wal_config(mode.unwrap_or(Mode::Safe))),
    }
}
