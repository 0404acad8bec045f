//! The log for backups: replaying it gives the member's state, it is retained within limits, and a
//! fork is never continued.

use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_proto::ringboltpb::{Entry, Position};

use super::harness::{Harness, compact, config, put};
use crate::limits::{BACKUP_RETENTION_TIME, WAL_BACKUP_SEGMENTS_MAX};
use crate::replica::{LogError, Mode, Replica, ReplicaConfig};
use crate::state::{Command, State, StateConfig};
use crate::types::{RaftIndex, Term};

const SECOND: Duration = Duration::from_secs(1);

/// About ten puts of `write` fill a segment, and a few more cause a checkpoint.
fn small() -> ReplicaConfig {
    let mut config = config(Mode::Safe);
    config.checkpoint_log_bytes_min = 192 * 1024;
    let wal = config.wal.as_mut().expect("the harness sets it");
    (wal.segment_bytes_first, wal.segment_bytes_max) = (128 * 1024, 128 * 1024);
    config
}

async fn write(io: &Io, replica: &Replica, count: usize) {
    for number in 0..count {
        replica.propose(put("k", &format!("{number:6000}"))).await.expect("written");
        let at = replica.status().revision.0;
        replica.propose(compact(at, true)).await.expect("compacted");
    }
    io.sleep(SECOND).await;
}

async fn position(replica: &Replica) -> Position {
    replica.with_digest(replica.take_position()).await
}

/// The entries after `after`, and the last position that came with them.
pub(super) async fn export(
    replica: &Replica,
    after: Position,
) -> Result<(Vec<Entry>, Position), LogError> {
    let mut cursor = replica.export_log(after, None).await?;
    let (mut all, mut end) = (Vec::new(), after);
    while let Some((entries, position)) = replica.next_log_entries(&mut cursor).await? {
        all.extend(entries);
        end = position.unwrap_or(end);
    }
    Ok((all, end))
}

/// The rolling hash of a new state after `entries`.
fn replay(entries: Vec<Entry>) -> u64 {
    let mut state = State::new(StateConfig::default());
    for Entry { index, term, data } in entries {
        let (command, principal) = Command::decode_with_principal(data).expect("a command");
        let _ = state.apply_as(&principal, RaftIndex(index), Term(term), &command);
    }
    state.rolling_hash().value()
}

/// The position of a new store.
fn origin(replica: &Replica) -> Position {
    Position { cluster_id: replica.identity().cluster_id.0, ..Position::default() }
}

/// A sole voter keeps nothing below its checkpoint, except for a reader, and only for a while.
#[test]
fn a_reader_retains_the_log_over_checkpoints_until_it_falls_silent() {
    Harness::new(1).run(|io| async move {
        let replica = Replica::open(io.clone(), small()).await.expect("it opens");
        replica.retain_log(7, RaftIndex(0));
        write(&io, &replica, 100).await;
        let wal = replica.wal().expect("it is open");
        assert!(wal.covered_segments() > 5, "checkpoints were written");
        let (entries, end) = export(&replica, origin(&replica)).await.expect("it is retained");
        assert_eq!((entries.len() as u64, replay(entries)), (end.index, end.rolling_hash));
        assert_eq!(end.index, replica.status().applied);
        assert_eq!(export(&replica, end).await, Ok((Vec::new(), end)));
        io.sleep(BACKUP_RETENTION_TIME + 5 * SECOND).await;
        assert_eq!(wal.covered_segments(), 0);
        assert_eq!(export(&replica, origin(&replica)).await, Err(LogError::Gone));
    });
}

/// LX3: a reader that never advances costs a bounded number of segments, and then none.
#[test]
fn a_stuck_reader_cannot_fill_the_wal() {
    Harness::new(2).run(|io| async move {
        let replica = Replica::open(io.clone(), small()).await.expect("it opens");
        let (stuck, wal) = (position(&replica).await, replica.wal().expect("it is open"));
        let mut most = 0;
        for _ in 0..30 {
            replica.retain_log(7, RaftIndex(stuck.index));
            write(&io, &replica, 20).await;
            most = most.max(wal.covered_segments());
        }
        assert!((WAL_BACKUP_SEGMENTS_MAX / 2..=WAL_BACKUP_SEGMENTS_MAX).contains(&most), "{most}");
        assert_eq!(wal.covered_segments(), 0);
        assert_eq!(export(&replica, stuck).await, Err(LogError::Gone));
    });
}

/// LX3. On a small disk a stuck reader loses its log early, and the store can grow into the space.
#[test]
fn a_stuck_reader_leaves_disk_space_to_the_store() {
    const CAPACITY_BYTES: u64 = 4 << 20;
    let mut harness = Harness::new(3);
    harness.world.disk_faults(harness.machine, |it| it.capacity_bytes = Some(CAPACITY_BYTES));
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), small()).await.expect("it opens");
        let (stuck, wal) = (position(&replica).await, replica.wal().expect("it is open"));
        let (mut most_retained, mut least_free) = (0, u64::MAX);
        for _ in 0..40 {
            replica.retain_log(7, RaftIndex(stuck.index));
            write(&io, &replica, 10).await;
            most_retained = most_retained.max(wal.covered_segments());
            least_free = least_free.min(io.disk().free_bytes("/data".as_ref()).await.unwrap());
        }
        assert!(
            most_retained > 4 && least_free > CAPACITY_BYTES / 5,
            "{most_retained} {least_free}"
        );
        for key in 0..100 {
            replica.propose(put(&key.to_string(), &" ".repeat(6000))).await.expect("written");
        }
    });
}

/// LX2. After a restart the member no longer knows the hash, so the entry's digest decides. The
/// second store has the same cluster id, and the same indexes and terms.
#[test]
fn a_position_is_recognized_after_a_restart_but_not_in_another_history() {
    let run = |harness: &mut Harness, value: &'static str, asked: Vec<Position>| {
        harness.run(move |io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            replica.propose(put("k", value)).await.expect("written");
            let own = position(&replica).await;
            replica.propose(put("k", "later")).await.expect("written");
            let mut answers = Vec::new();
            for after in asked {
                answers.push(export(&replica, after).await.err());
            }
            (own, answers)
        })
    };
    let (mut first, mut second) = (Harness::new(3), Harness::new(4));
    let (own, _) = run(&mut first, "a", Vec::new());
    let (other, by_hash) = run(&mut second, "b", vec![own]);
    assert_eq!((own.cluster_id, own.index, own.term), (other.cluster_id, other.index, other.term));
    assert_eq!(by_hash, [Some(LogError::Forked)]);
    let asked = vec![
        own,
        other,
        Position { entry_digest: 0, ..own },
        Position { term: own.term + 1, ..own },
        Position { cluster_id: 1, ..own },
        Position { index: u64::MAX, ..own },
    ];
    let (forked, unproven) = (Some(LogError::Forked), Some(LogError::Unproven));
    assert_eq!(run(&mut first, "c", asked).1, [None, forked, unproven, forked, forked, forked]);
}
