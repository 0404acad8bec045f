//! Reads the applied log back from the WAL for backups, and retains it between their polls.
//!
//! A backup asks for the entries after the last one that it has, which it names by a [`Position`].
//! An index alone would not do. After a restore, a forced new cluster or a loss of writes, the same
//! index can hold a different entry: the history has *forked*, and the backup must not continue it.
//!
//! Invariants:
//! - LX1 Only applied entries are exported, in index order and without a gap.
//! - LX2 Entries are exported only after a position that is proven to be in this member's history.
//!   The cluster id and the term must match, and so must the rolling hash or, if this member no
//!   longer knows that hash, the digest of the entry's envelope.
//! - LX3 The log is retained for a reader only for a limited time. The WAL limits the retained
//!   size, and takes the free disk space into account.
//! - LX4 No segment stays open while this member waits for a client, because the WAL could not
//!   reuse that segment.
//! - LX5 A mixed cluster has no rolling hash, so only the digest proves a position there. Its
//!   entries are exported in etcd's format. Such an export cannot continue once the move from etcd
//!   is finished.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use ringbolt_io::MonoTime;
use ringbolt_proto::ringboltpb::{Entry, Position};

use super::Replica;
use crate::limits::{
    BACKUP_POSITION_INTERVAL_BYTES, BACKUP_POSITIONS_KEPT, BACKUP_READERS_MAX,
    BACKUP_READS_PER_STEP, BACKUP_RETENTION_TIME,
};
use crate::state::{Envelope, Origin, RollingHash, State, etcd};
use crate::types::RaftIndex;
use crate::wal;

/// What a replica remembers for the readers of its log.
#[derive(Default)]
pub(super) struct LogReaders {
    /// Recent positions, by ascending index. A backup can end one of its log segments only at such
    /// a position.
    positions: RefCell<VecDeque<Position>>,
    /// Bytes appended since a position was last due.
    appended_bytes: Cell<u64>,
    /// For each reader, the first index to retain and until when.
    retained: RefCell<BTreeMap<u64, (RaftIndex, MonoTime)>>,
}

/// The progress of one export of the log.
#[derive(Debug)]
pub struct LogCursor {
    next: u64,
    end: Position,
}

/// Why the log after a position cannot be exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogError {
    /// The entries were released, or never stored.
    Gone,
    /// The position may be in this member's history, but that cannot be proven.
    Unproven,
    /// The position is not in this member's history, or lies beyond its applied index.
    Forked,
    /// The WAL is closed or stalled.
    Unavailable,
}

impl LogReaders {
    /// The first remembered position at or after `index`.
    fn position_from(&self, index: u64) -> Option<Position> {
        let positions = self.positions.borrow();
        positions.get(positions.partition_point(|position| position.index < index)).copied()
    }

    /// Counts appended bytes, and returns whether a position is due. With positions, a backup that
    /// is far behind can catch up in pieces.
    #[inline]
    pub(super) fn note_append(&self, bytes: u64) -> bool {
        let appended = self.appended_bytes.get() + bytes;
        let is_due = appended >= BACKUP_POSITION_INTERVAL_BYTES;
        self.appended_bytes.set(if is_due { 0 } else { appended });
        is_due
    }
}

impl Replica {
    /// The position of the current state. It is remembered, so that it can be recognized later.
    pub fn take_position(&self) -> Position {
        self.remember_position(&self.state.borrow())
    }

    pub(super) fn remember_position(&self, state: &State) -> Position {
        let history = state.history;
        let position = Position {
            cluster_id: self.identity.cluster_id.0,
            index: state.applied().0,
            term: state.applied_term().0,
            revision: state.mvcc.revision().0,
            compacted: state.mvcc.compacted().0,
            rolling_hash: state.rolling_hash().value(),
            time_ns: self.io.wall().0,
            entry_digest: 0,
            history_id: history.map_or(0, |history| history.id.0),
            is_upgraded: history.is_some_and(|history| {
                matches!(history.origin, Origin::Upgrade | Origin::Conversion(_))
            }),
            // Report no fence without a history id, because members that started from different
            // checkpoints may then disagree on it.
            fenced: history.map_or(0, |_| state.fenced.0),
            keys: Some(state.mvcc.keys_count()),
        };
        let mut positions = self.log_readers.positions.borrow_mut();
        if positions.back().is_none_or(|last| last.index < position.index) {
            if positions.len() == BACKUP_POSITIONS_KEPT {
                positions.pop_front();
            }
            positions.push_back(position);
        }
        position
    }

    /// Adds the digest of its entry to a position of this member, if the WAL has the entry.
    pub async fn with_digest(&self, position: Position) -> Position {
        identified(position, self.run, self.digest_at(position.index).await.unwrap_or(0))
    }

    /// Keeps the log from `index` on for `reader`, instead of what it asked for before (LX3). With
    /// too many readers, nothing more is kept for the one that has been silent the longest.
    pub fn retain_log(&self, reader: u64, index: RaftIndex) {
        let mut retained = self.log_readers.retained.borrow_mut();
        retained.insert(reader, (index, self.io.now() + BACKUP_RETENTION_TIME));
        if retained.len() > BACKUP_READERS_MAX {
            let silent = retained.iter().min_by_key(|(_, (_, until))| *until).map(|(id, _)| *id);
            retained.retain(|id, _| Some(*id) != silent);
        }
        drop(retained);
        self.update_log_retention();
    }

    /// Starts an export of the entries after `after`, up to `until` or else the applied index.
    /// `Forked` can also mean that this member is merely behind, unless a `read_barrier` came
    /// first.
    ///
    /// # Errors
    /// Why one of the two positions is not known to be in this member's history (LX2).
    pub async fn export_log(
        &self,
        after: Position,
        until: Option<Position>,
    ) -> Result<LogCursor, LogError> {
        let current = self.take_position();
        for position in [Some(after), until].iter().flatten() {
            self.prove(position, &current).await?;
        }
        let end = until.unwrap_or(current);
        if end.index < after.index {
            return Err(LogError::Forked);
        }
        Ok(LogCursor { next: after.index + 1, end })
    }

    /// The next entries of an export (LX1), and the position after them if it is known; `None` at
    /// the end. The last entries always have a position.
    ///
    /// # Errors
    /// `Gone`, `Unavailable`.
    pub async fn next_log_entries(
        &self,
        cursor: &mut LogCursor,
    ) -> Result<Option<(Vec<Entry>, Option<Position>)>, LogError> {
        if cursor.next > cursor.end.index {
            return Ok(None);
        }
        let known = self.log_readers.position_from(cursor.next);
        let stop = known.filter(|known| known.index < cursor.end.index).unwrap_or(cursor.end);
        let entries = self.read_applied(cursor.next, stop.index).await?;
        cursor.next += entries.len() as u64;
        let last = entries.last().filter(|last| last.index.0 == stop.index);
        let position = last.map(|last| identified(stop, self.run, digest(&last.data)));
        let entries = entries.into_iter().map(|entry| Entry {
            index: entry.index.0,
            term: entry.term.0,
            data: if has_hash(&stop) { etcd::to_native(entry.data) } else { entry.data },
        });
        Ok(Some((entries.collect(), position)))
    }

    /// Forgets the readers that are silent or have fallen off the log, and tells the WAL what the
    /// others need.
    pub(super) fn update_log_retention(&self) {
        let mut retained = self.log_readers.retained.borrow_mut();
        let Some(wal) = self.wal().filter(|_| !retained.is_empty()) else { return };
        let (now, oldest) = (self.io.now(), wal.gauges().oldest_index);
        retained.retain(|_, (index, until)| now < *until && index.0.saturating_add(1) >= oldest.0);
        wal.retain_for_backup(retained.values().map(|(index, _)| *index).min());
    }

    /// LX2: checks that `position` is in this member's history.
    async fn prove(&self, position: &Position, current: &Position) -> Result<(), LogError> {
        match (has_hash(position), self.is_mixed()) {
            (false, false) => return Err(LogError::Gone),
            // The position is from after a move from etcd, but this cluster is mixed. No history
            // returns to the mixed mode, so the two differ.
            (true, true) => return Err(LogError::Forked),
            _ => {}
        }
        if position.cluster_id != current.cluster_id || position.index > current.index {
            return Err(LogError::Forked);
        }
        let term = self.core.borrow().node.term_at(position.index).ok_or(LogError::Gone)?;
        let known = self.log_readers.position_from(position.index);
        let hash = known.filter(|known| known.index == position.index).map(|it| it.rolling_hash);
        let hash = hash.or_else(|| self.core.borrow().apply.hashes.at(position.index));
        let is_same = match hash.filter(|_| has_hash(position)) {
            _ if term != position.term => false,
            Some(hash) => hash == position.rolling_hash,
            None if position.entry_digest == 0 => return Err(LogError::Unproven),
            None if !has_hash(position) && position.entry_digest == self.run => true,
            None => match self.digest_at(position.index).await? {
                0 if !has_hash(position) => return Err(LogError::Unproven),
                digest => digest == position.entry_digest,
            },
        };
        if is_same { Ok(()) } else { Err(LogError::Forked) }
    }

    async fn digest_at(&self, index: u64) -> Result<u64, LogError> {
        Ok(digest(&self.read_applied(index, index).await?[0].data))
    }

    /// Reads at least the entry `first` and at most up to `last`, which is applied. Each call opens
    /// its own reader (LX4), which starts less than one read before `first`.
    async fn read_applied(&self, first: u64, last: u64) -> Result<Vec<wal::Entry>, LogError> {
        self.wait_until_written(last).await?;
        let wal = self.wal().ok_or(LogError::Unavailable)?;
        let mut reader = wal.reader(RaftIndex(first)).ok_or(LogError::Gone)?;
        let (mut entries, mut next, mut reads) = (Vec::new(), first, 0);
        'reading: while entries.is_empty() || reads < BACKUP_READS_PER_STEP {
            let Some(stored) = reader.next().await else { break };
            for entry in stored {
                // Skip the entries that a later leader has replaced.
                let current_term = || self.core.borrow().node.term_at(entry.index.0);
                if entry.index.0 < next || current_term() != Some(entry.term.0) {
                    continue;
                }
                if entry.index.0 > next {
                    break 'reading;
                }
                entries.push(entry);
                next += 1;
                if next > last {
                    break 'reading;
                }
            }
            reads += 1;
            self.io.yield_background().await;
        }
        if entries.is_empty() { Err(LogError::Gone) } else { Ok(entries) }
    }

    /// Waits until this member's WAL has the entry at `index`. A quorum can commit an entry before
    /// this member's own write of it has completed.
    async fn wait_until_written(&self, index: u64) -> Result<(), LogError> {
        let until = self.io.now() + self.config.request_timeout();
        while self.core.borrow().node.status().persisted < index {
            if self.io.now() >= until {
                return Err(LogError::Unavailable);
            }
            self.io.sleep(self.config.heartbeat_interval).await;
        }
        Ok(())
    }
}

fn has_hash(position: &Position) -> bool {
    position.rolling_hash != RollingHash::UNSEEDED.value()
}

/// Sets the position's `entry_digest`. In a mixed cluster (LX5), a position may have neither a hash
/// nor a `digest`. It then gets the random id `run` of this process, which can recognize it by
/// that.
fn identified(position: Position, run: u64, digest: u64) -> Position {
    let entry_digest = if digest == 0 && !has_hash(&position) { run } else { digest };
    Position { entry_digest, ..position }
}

/// Identifies an entry by its envelope, whose `run` is random. Entries without one, such as the
/// first of each term, can be equal in two histories, and get 0.
fn digest(data: &[u8]) -> u64 {
    let envelope = Envelope::of(data).filter(|envelope| envelope.run != 0);
    envelope.map_or(0, |it| it.run ^ it.request.rotate_left(32) ^ it.time_ns)
}
