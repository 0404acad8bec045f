//! Reads the keyspace of a stopped member without starting a replica, which would contact the peers
//! and append to the log.

use std::path::Path;

use ringbolt_io::Io;

use super::checkpoint_files;
use super::config::{Mode, OpenError, WalDirectory};
use super::member_file::{MemberFile, Phase};
use super::mixed::MixedRecord;
use super::repair::{classify, trim_copy};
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
    /// The state after the last entry that is known to be committed.
    pub state: State,
    /// The index of the checkpoint that `state` was loaded from; 0 for none.
    pub checkpoint: RaftIndex,
    /// All entries after the checkpoint. Those above `state` may be committed too.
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
    /// Loads the keyspace. Its WAL is opened and closed as by a start, which changes no entry.
    ///
    /// # Errors
    /// The keyspace is in use, missing or damaged, or it runs in memory mode and has no data.
    pub async fn read(io: &Io, paths: &StorePaths) -> Result<OfflineStore, OpenError> {
        let (mut store, wal, mut recovered) = OfflineStore::open(io, paths).await?;
        let (file, identity) = (MemberFile::load(io, &paths.directory).await, store.identity);
        let mut file = file.unwrap_or(MemberFile { identity, ..MemberFile::default() });
        let state = &mut store.state;
        let replayed = replay_committed(io, &wal, false, state, &mut recovered, &mut file).await;
        close(&wal).await.and(replayed).map(|()| store)
    }

    /// As `read`, but `state` is that of the checkpoint, with no entry applied.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_unapplied(io: &Io, paths: &StorePaths) -> Result<OfflineStore, OpenError> {
        let (store, wal, _) = OfflineStore::open(io, paths).await?;
        close(&wal).await.map(|()| store)
    }

    /// The highest Raft term in the file `members` of `directory` and in the WAL of `paths`, as far
    /// as they can be read. Loads neither the checkpoint nor the entries.
    pub async fn read_term(io: &Io, directory: &Path, paths: Option<&StorePaths>) -> Term {
        let file = MemberFile::load(io, directory).await.unwrap_or_default();
        let noted = Term(file.term).max(file.reached.mark.term);
        let Some(paths) = paths else { return noted };
        let Ok((wal, recovered)) = open_wal(io, paths, false).await else { return noted };
        let _term_is_known = close(&wal).await;
        noted.max(recovered.hard_state.term)
    }

    /// What the file `members` in `directory` says of the mixed mode; `None` if it cannot be read.
    pub async fn read_mixed(io: &Io, directory: &Path) -> Option<MixedRecord> {
        MemberFile::load(io, directory).await.as_ref().map(mixed_record)
    }

    /// Opens the WAL and loads the checkpoint, but applies no entry. The caller closes the WAL.
    async fn open(io: &Io, paths: &StorePaths) -> Result<(Self, Wal, Recovered), OpenError> {
        let (wal, mut recovered) = open_wal(io, paths, true).await?;
        let (identity, mut config) = (recovered.identity, StateConfig::default());
        let file = MemberFile::load(io, &paths.directory).await;
        let mixed = file.as_ref().map(mixed_record);
        let is_checked = paths.wal.is_some() || file.as_ref().is_none_or(MemberFile::is_alone);
        let is_recovering = file.is_some_and(|file| {
            matches!(file.phase, Phase::SettingAside(_) | Phase::TermLost | Phase::Rejoining)
        });
        config.max_learners = mixed.map_or(config.max_learners, |it| it.max_learners as usize);
        if is_checked
            && let Err(error) =
                refuse_stale_wal(io, &paths.directory, paths.wal_path(), &recovered).await
        {
            return close(&wal).await.and(Err(error));
        }
        let loaded = match &recovered.checkpoint {
            Some(record) => {
                checkpoint_files::load(io, &paths.directory, identity, record, config).await
            }
            None => Ok(State::new(config)),
        };
        let state = match loaded {
            Ok(state) => state,
            Err(error) => return close(&wal).await.and(Err(error)),
        };
        // A doubt must not keep a member of a mixed cluster from going back to etcd.
        let is_mixed = mixed.is_some_and(|it| it.is_on);
        let may_have_lost = if is_mixed { recovered.shortened } else { recovered.may_have_lost() };
        let checkpoint = state.applied();
        let mut entries = std::mem::take(&mut recovered.entries);
        entries.retain(|entry| entry.index > checkpoint);
        let hard_state = recovered.hard_state;
        let store = OfflineStore {
            identity,
            state,
            checkpoint,
            entries,
            may_have_lost,
            is_recovering,
            hard_state,
            mixed,
        };
        Ok((store, wal, recovered))
    }
}

fn mixed_record(file: &MemberFile) -> MixedRecord {
    MixedRecord { is_on: file.is_mixed(), ..file.mixed }
}

async fn open_wal(
    io: &Io,
    paths: &StorePaths,
    loads_entries: bool,
) -> Result<(Wal, Recovered), OpenError> {
    let mode = Wal::last_mode(io, paths.wal_path()).await.map_err(OpenError::Wal)?;
    if mode == Mode::Memory {
        return Err(OpenError::Config("a keyspace of --fsync=memory stores no data".into()));
    }
    let config = WalConfig { loads_entries, ..paths.wal_config(mode) };
    trim_copy(io, paths.wal_path(), config.clone()).await?;
    match Wal::open(io, paths.wal_path(), config.clone()).await {
        Ok(opened) => Ok(opened),
        Err(error) => Err(classify(io, paths.wal_path(), config, error).await),
    }
}

async fn close(wal: &Wal) -> Result<(), OpenError> {
    wal.close().await.map_err(|failure| OpenError::Failed(failure.to_string()))
}
