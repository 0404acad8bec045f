//! Writes a keyspace without starting a replica, for a restore, an import or a conversion.

use std::path::Path;

use ringbolt_io::{Io, error_text};

use super::checkpoint_files;
use super::config::Mode;
use super::member_file::{MEMBER_FILE, MemberFile};
use super::mixed::MixedRecord;
use super::offline::StorePaths;
use super::storage::{ENTRY_SLACK_BYTES, ceiling_for, check_entry};
use crate::checkpoint::Written;
use crate::limits::WAL_RECORD_BYTES_MAX;
use crate::state::{Origin, RollingHash, State};
use crate::types::Term;
use crate::wal::{Batch, Checkpoint, Entry, Failure, HardState, Identity, Wal};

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
