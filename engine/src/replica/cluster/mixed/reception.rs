//! Receives a snapshot from an etcd leader: `POST /raft/snapshot`, with a Raft message followed by
//! etcd's database.
//!
//! ```text
//! spool to disk ─► a worker builds the state ─► write it as a checkpoint ─► install
//! ```
//!
//! The database is read in key order and not in file order, so all of it must be on disk first.
//!
//! If a snapshot fails, etcd's leader sends it again after each response to a heartbeat. So a
//! member that would only fail again, for example for lack of memory or disk space, *holds off*: it
//! ignores etcd's heartbeats. It keeps running, so that it can still vote, and can resume by itself
//! once there is room.
//!
//! This module decides whether to accept a snapshot, and how long to hold off. It uses only the
//! request and the files `SPOOL_FILE` and `TOO_LARGE_FILE`, and `Network` to limit the rate of its
//! warnings. The caller installs the state.
//!
//! Invariants:
//! - MS1 Only one database is received at a time, because all are spooled to the same file.
//! - MS2 No snapshot is accepted while this member holds off, and a transient failure never makes
//!   it hold off.

use std::cell::Cell;
use std::io;
use std::path::Path;

use ringbolt_consensus::Message;
use ringbolt_io::bulk::{BulkWriter, Throttle, WorkerFile};
use ringbolt_io::{Io, Offload, error_text, is_disk_full};

use super::alarm::MORE_MEMORY;
use super::roster::Roster;
use crate::etcd_files::ReadAt;
use crate::etcd_files::import::{Imported, import};
use crate::limits::{
    ETCD_BODY_BYTES_MAX, ETCD_SNAPSHOT_ATTEMPTS_MAX, ETCD_SNAPSHOT_BYTES_MAX,
    ETCD_SNAPSHOT_NEEDED_PAUSE, ETCD_SNAPSHOT_NEEDED_WAIT, ETCD_SNAPSHOT_PAUSE,
    MEMORY_SAMPLE_BYTES,
};
use crate::peer::Network;
use crate::peer::etcd::http::Http;
use crate::peer::etcd::wire;
use crate::replica::{MemoryLimit, ReplicaConfig};
use crate::state::{ForeignState, State};
use crate::store::mixed::{SPOOL_FILE, TOO_LARGE_FILE, is_too_large, note_too_large};
use crate::types::{RaftIndex, Term};

#[derive(Default)]
pub(super) struct Reception {
    is_busy: Cell<bool>,
    holds_off: Cell<bool>,
    /// The bytes of the current database that have arrived.
    bytes: Cell<u64>,
    /// The unusable databases since the last good one.
    failures: Cell<u32>,
}

pub(super) enum Failure {
    /// The next attempt may well succeed.
    Passing(String),
    /// The database cannot be stored or read.
    Unusable(String),
    NoMemory,
    NoDisk,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        if is_disk_full(&error) { Failure::NoDisk } else { Failure::Unusable(error_text(&error)) }
    }
}

/// The decision to hold off, for `Reception::hold_off` to carry out.
pub(super) struct HoldOff {
    failure: Failure,
    needed_bytes: u64,
    error: String,
}

impl Reception {
    /// Sets at the start whether to hold off. A member holds off until `TOO_LARGE_FILE` has shown
    /// that the previous process did not.
    pub(super) fn resume(&self, may_have_held_off: bool) {
        self.holds_off.set(may_have_held_off);
    }

    pub(super) fn holds_off(&self) -> bool {
        self.holds_off.get()
    }

    /// Returns whether to accept a snapshot now. If so, `end` must follow.
    pub(super) fn begin(&self) -> bool {
        !self.holds_off() && !self.is_busy.replace(true)
    }

    /// Ends the reception that `begin` has started, and returns the size of the database.
    pub(super) fn end(&self) -> u64 {
        assert!(self.is_busy.replace(false), "MS1");
        self.bytes.take()
    }

    /// Writes the rest of the body, which begins with `start`, to the file at `path`.
    pub(super) async fn spool(
        &self,
        io: &Io,
        path: &Path,
        start: Vec<u8>,
        http: &mut Http,
        on_piece: impl Fn(),
    ) -> Result<(), Failure> {
        assert!(self.is_busy.get(), "MS1");
        let (mut writer, mut next) = (BulkWriter::create(io, path).await?, Some(start));
        // Write at full speed, because etcd's own file keeps growing for as long as it is being
        // sent.
        writer.set_throttle(Throttle::Off);
        let copied = async {
            while let Some(piece) = next.take() {
                self.bytes.update(|bytes| bytes + piece.len() as u64);
                if self.bytes.get() > ETCD_SNAPSHOT_BYTES_MAX {
                    return Err(Failure::Unusable("its database is too large".into()));
                }
                writer.write(&piece).await?;
                on_piece();
                next = http.piece().await.map_err(Failure::Passing)?;
            }
            Ok(())
        };
        if let Err(failure) = copied.await {
            let _removed_by_the_caller_too = writer.discard().await;
            return Err(failure);
        }
        writer.finish().await?;
        Ok(())
    }

    pub(super) fn note_usable(&self) {
        self.failures.set(0);
    }

    /// Records a failed reception. Returns the text that both members log, and whether this member
    /// holds off from now on.
    pub(super) fn fail(&self, failure: Failure, directory: &Path) -> (String, Option<HoldOff>) {
        let needed_bytes = 2 * self.bytes.get();
        let text = match &failure {
            Failure::Passing(text) => return (text.clone(), None),
            Failure::Unusable(text) => {
                self.failures.update(|count| count.saturating_add(1));
                if self.failures.get() < ETCD_SNAPSHOT_ATTEMPTS_MAX {
                    return (text.clone(), None);
                }
                format!("{text}. Check this disk, or try another leader with: etcdctl move-leader")
            }
            Failure::NoMemory => format!(
                "the leader's store does not fit in memory; \
                 {MORE_MEMORY}. If the store has shrunk, delete the file {}",
                directory.join(TOO_LARGE_FILE).display()
            ),
            Failure::NoDisk => format!(
                "etcd's database does not fit on the disk; this member tries again once {} has {} \
                 MiB free, or after a restart",
                directory.display(),
                (needed_bytes >> 20) + 1
            ),
        };
        self.holds_off.set(true);
        (text.clone(), Some(HoldOff { failure, needed_bytes, error: text }))
    }

    /// Holds off until the cause may have passed, this member has advanced without that snapshot,
    /// or the cluster has no quorum without it. `facts` gives the log's last index, and the peers.
    pub(super) async fn hold_off(
        &self,
        hold: HoldOff,
        io: &Io,
        config: &ReplicaConfig,
        network: &Network,
        facts: impl Fn() -> (u64, Roster),
    ) {
        let HoldOff { failure, needed_bytes, error } = hold;
        assert!(!matches!(failure, Failure::Passing(_)), "MS2");
        let (since, last) = (io.now(), facts().0);
        let is_noted = matches!(failure, Failure::NoMemory)
            && (is_too_large(io, config).await || note_too_large(io, config, true).await);
        // The time from which a missing quorum can end the hold. It is now if no size is known,
        // because the failure was then that of an earlier process.
        let mut needed_from =
            if needed_bytes == 0 { since } else { since + ETCD_SNAPSHOT_NEEDED_PAUSE };
        while facts().0 == last {
            if network.should_warn("holding off") {
                tracing::error!(
                    error,
                    "this member cannot catch up, and asks etcd for no snapshot"
                );
            }
            io.sleep(config.election_timeout()).await;
            let has_passed = match failure {
                Failure::NoMemory => is_noted && !is_too_large(io, config).await,
                Failure::NoDisk => {
                    let free = io.disk().free_bytes(&config.directory).await;
                    free.is_ok_and(|free| free > needed_bytes)
                }
                _ => io.now().since(since) >= ETCD_SNAPSHOT_PAUSE,
            };
            if facts().1.has_quorum(|it| it.since.is_some()) {
                needed_from = needed_from.max(io.now());
            }
            if has_passed || io.now() > needed_from + ETCD_SNAPSHOT_NEEDED_WAIT {
                break;
            }
        }
        if is_noted {
            note_too_large(io, config, false).await;
        }
        self.holds_off.set(false);
    }
}

/// Reads the Raft message at the start of the body. Also returns the bytes that have arrived after
/// it.
pub(super) async fn read_message(http: &mut Http) -> Result<(Message, Vec<u8>), String> {
    let mut start = Vec::new();
    loop {
        start.extend(http.piece().await?.ok_or("it ends within its message")?);
        let Some((length, rest)) = start.split_first_chunk() else { continue };
        let size = usize::try_from(u64::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if size > ETCD_BODY_BYTES_MAX {
            return Err("its message is too large".into());
        }
        if let Some((message, rest)) = rest.split_at_checked(size) {
            return Ok((wire::decode_snapshot(message)?, rest.to_vec()));
        }
    }
}

/// A file whose reads fail once the process is close to its memory limit.
struct Guarded {
    file: WorkerFile,
    is_short: Cell<bool>,
}

impl ReadAt for Guarded {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.is_short.get() {
            true => Err(io::ErrorKind::OutOfMemory.into()),
            false => self.file.read_at(buffer, offset),
        }
    }
}

pub(super) async fn read_spool(io: &Io, config: &ReplicaConfig) -> Result<Imported, Failure> {
    let limit = config.memory_limit.clone();
    let file = WorkerFile::open(io, &config.directory.join(SPOOL_FILE)).await?;
    let mut worker = Offload::start(io, move |file| read_database(file, limit.as_deref()));
    worker.submit(file);
    worker.next_output().await
}

fn read_database(file: WorkerFile, limit: Option<&MemoryLimit>) -> Result<Imported, Failure> {
    file.prefetch()?;
    let (file, mut sampled) = (Guarded { file, is_short: Cell::new(false) }, 0);
    let imported = import(&file, &mut |read| {
        if read >= sampled + MEMORY_SAMPLE_BYTES {
            sampled = read;
            file.is_short.set(limit.is_some_and(MemoryLimit::is_process_full));
        }
    });
    imported.map_err(|problem| match file.is_short.get() {
        true => Failure::NoMemory,
        false => Failure::Unusable(format!("its database: {problem}")),
    })
}

pub(super) async fn to_state(
    io: &Io,
    message: &Message,
    mut imported: Imported,
) -> Result<State, String> {
    let (applied, term) = (RaftIndex(message.index), Term(message.log_term));
    if imported.state.applied > applied {
        return Err("its database is newer than its message".into());
    }
    let versions = imported.take_versions();
    let foreign = ForeignState { applied, term, ..imported.state };
    let mut state = foreign.into_state_off_shard(io).await?;
    versions.begin_mixed(&mut state);
    state.members.validate().map(|()| state)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an attempt: `p`assing, `u`nusable, without `m`emory or `d`isk, or `g`ood.
    #[test]
    fn a_member_holds_off_only_if_it_would_fail_again() {
        let rows = [
            ("pppp", false),
            ("uu", false),
            ("uupu", true),
            ("uuguu", false),
            ("m", true),
            ("d", true),
        ];
        for (attempts, holds_off) in rows {
            let (reception, mut hold) = (Reception::default(), None);
            for attempt in attempts.chars() {
                assert!(reception.begin() && !reception.begin(), "MS1: {attempts}");
                let fail = |failure| reception.fail(failure, Path::new("data")).1;
                match attempt {
                    'p' => hold = fail(Failure::Passing(String::new())),
                    'u' => hold = fail(Failure::Unusable(String::new())),
                    'm' => hold = fail(Failure::NoMemory),
                    'd' => hold = fail(Failure::NoDisk),
                    _ => reception.note_usable(),
                }
                reception.end();
            }
            assert_eq!(hold.is_some(), holds_off, "{attempts}");
            assert_eq!(reception.begin(), !holds_off, "MS2: {attempts}");
        }
    }
}
