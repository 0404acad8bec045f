//! Gives tools access to a keyspace without starting a replica, which would contact the peers and
//! append to the log. A restore, an import or a conversion writes a [`NewStore`]. A command that
//! needs the data of a stopped member reads an [`OfflineStore`].

use std::path::Path;

use ringbolt_io::{Io, error_text};

use super::checkpoint_files;
use super::config::{Mode, OpenError, WalDirectory};
use super::member_file::{MEMBER_FILE, MemberFile, Phase};
use super::mixed::MixedRecord;
use super::repair::{classify, trim_copy};
use super::startup::{refuse_stale_wal, replay_committed};
use super::storage::ceiling_for;
use super::storage::{ENTRY_SLACK_BYTES, check_entry};
use crate::checkpoint::Written;
use crate::limits::WAL_RECORD_BYTES_MAX;
use crate::state::{Origin, RollingHash, State, StateConfig};
use crate::types::{RaftIndex, Term};
use crate::wal::{
    Batch, Checkpoint, CheckpointDirectory, Entry, Failure, HardState, Identity, Recovered, Wal,
    WalConfig,
};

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

/// The contents of a keyspace that is made from an import or a backup.
#[derive(Debug)]
pub struct NewStore {
    /// The member that will run on it.
    pub identity: Identity,
    /// The committed state. Its member list includes that member.
    pub state: State,
    /// Raft's term and vote. The term and the commit index are raised to those of `state`.
    pub hard_state: HardState,
    /// The entries that follow `state`, which Raft may yet commit or replace.
    pub entries: Vec<Entry>,
}

impl NewStore {
    /// Checks what a start would check, so that a store which cannot start is never written.
    fn validate(&self) -> Result<(), String> {
        let (members, own) = (&self.state.members, self.identity.member_id);
        members.validate()?;
        if members.get(own).is_none() && !members.is_removed(own) {
            return Err(format!("the member list does not include this member, {own}"));
        }
        let mut last = (self.state.applied(), self.state.applied_term());
        for entry in &self.entries {
            let invalid = |found| format!("entry {}: {found}", entry.index.0);
            if entry.index != last.0.next() || entry.term < last.1 {
                return Err(invalid("it is out of order".to_owned()));
            }
            if entry.data.len() + ENTRY_SLACK_BYTES > WAL_RECORD_BYTES_MAX {
                return Err(invalid("it is too large".to_owned()));
            }
            check_entry(self.identity, entry).map_err(invalid)?;
            last = (entry.index, entry.term);
        }
        Ok(())
    }

    /// How this store began, which is the same on all members of the new cluster. A converted
    /// directory in which no etcd has ever been the leader was made by `etcdutl snapshot restore`,
    /// and counts as a restore.
    fn origin(&self) -> Origin {
        let (state, hash) = (&self.state, self.state.rolling_hash());
        match self.entries.last().map_or(state.applied_term(), |entry| entry.term) {
            _ if hash != RollingHash::UNSEEDED => Origin::Restore(hash.value()),
            term if term > Term(1) => Origin::Conversion(term),
            _ => {
                let revision = state.mvcc.revision().0.cast_unsigned();
                Origin::Restore(revision.rotate_left(32) ^ u64::from(state.mvcc.hash_now().hash))
            }
        }
    }

    /// Writes the store into directories that hold no WAL and no checkpoint. It is durable on
    /// return. This is not atomic: the caller must keep an unfinished store from being started.
    /// `progress` gets the bytes written so far.
    ///
    /// # Errors
    /// The store is invalid, or a file cannot be written.
    pub async fn write(
        self,
        io: &Io,
        paths: &StorePaths,
        progress: impl FnMut(u64),
    ) -> Result<(), String> {
        self.validate()?;
        let largest = self.entries.iter().map(|entry| entry.data.len()).max().unwrap_or(0);
        let mut config = paths.wal_config(Mode::Safe);
        config.entry_bytes_max = config.entry_bytes_max.max(largest + ENTRY_SLACK_BYTES);
        let mut mixed = MixedRecord { is_on: self.state.is_mixed(), ..MixedRecord::default() };
        if mixed.is_on {
            mixed.set_max_learners(self.state.config.max_learners);
        }
        let file = MemberFile {
            mixed,
            identity: self.identity,
            entry_bytes_max: config.entry_bytes_max as u64,
            members: self.state.members.clone(),
            origin: self.origin(),
            ..MemberFile::default()
        };
        let created = Wal::create(io, paths.wal_path(), self.identity, config).await;
        let (wal, _) = created.map_err(|error| error.to_string())?;
        let directory = &paths.directory;
        let filled = async {
            let failed = |path: &Path, error| format!("{}: {}", path.display(), error_text(&error));
            let written =
                checkpoint_files::write(io, directory, self.identity, &self.state, None, progress)
                    .await;
            let written = written.map_err(|error| failed(directory, error))?;
            let saved = file.save(io, directory).await;
            saved.map_err(|error| failed(&directory.join(MEMBER_FILE), error))?;
            self.append_to(&wal, written).await.map_err(|failure| failure.to_string())
        };
        let filled = filled.await;
        filled.and(wal.close().await.map_err(|failure| failure.to_string()))
    }

    async fn append_to(&self, wal: &Wal, checkpoint: Written) -> Result<(), Failure> {
        let (index, term) = (self.state.applied(), self.state.applied_term());
        let Written { file, root, .. } = checkpoint;
        wal.append_checkpoint(Checkpoint { index, term, root, file });
        let last_term = self.entries.last().map_or(term, |entry| entry.term);
        let mut hard_state = HardState { commit: index, ..self.hard_state };
        if hard_state.term < last_term {
            (hard_state.term, hard_state.vote) = (last_term, 0);
        }
        let entries = self.entries.clone();
        let ticket = wal.append(Batch { entries, hard_state: Some(hard_state), must_sync: true });
        wal.wait_durable(ticket).await?;
        wal.reserve_revisions(ceiling_for(self.state.mvcc.revision())).await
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
