//! The WAL's invariants across opens, closes and failures.

use std::time::Duration;

use ringbolt_io::sim::CrashKind;

use super::{IDENTITY, Rig, directory, entries, hard_state, open_or_create, tiny};
use crate::types::{RaftIndex, Revision, Term};
use crate::wal::{Batch, Checkpoint, Mode, OpenError, Ticket, Wal, WalConfig};

/// W3: while K batches are in flight, appends accumulate and are then written together.
#[test]
fn group_commit_batches_appends_while_writes_are_in_flight() {
    let mut rig = Rig::new(1);
    rig.run(|io| async move {
        let config = WalConfig { batches_in_flight_max: 2, ..tiny(Mode::Safe) };
        let (wal, _) = open_or_create(&io, config).await.expect("sound");
        let tickets: Vec<Ticket> = (1..=6).map(|n| wal.append(entries(n..=n))).collect();
        assert_eq!(tickets, (1..=6).map(Ticket).collect::<Vec<_>>());
        let gauges = wal.gauges();
        assert_eq!((gauges.batches_in_flight, gauges.durable_lag), (2, 6));
        assert_eq!(gauges.waiting_bytes, 4 * 124, "four entries wait");
        wal.wait_durable(Ticket(3)).await.expect("sound");
        assert!(wal.durable() == Ticket(6), "the pending appends formed one batch");
        assert_eq!(wal.gauges().durable_lag, 0);
    });
}

/// The next batch carries a new commit index, and recovery clamps it to the last entry.
#[test]
fn a_commit_index_alone_causes_no_write() {
    let mut rig = Rig::new(2);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let state = Some(hard_state(1, 1, 0));
        let first = wal.append(Batch { hard_state: state, ..entries(1..=2) });
        wal.wait_durable(first).await.expect("sound");
        let state = Some(hard_state(1, 1, 2));
        let again = wal.append(Batch { hard_state: state, ..Batch::default() });
        assert_eq!(again, first, "a commit index gets no ticket of its own");
        assert_eq!(wal.gauges().batches_in_flight, 0);
        let state = Some(hard_state(1, 1, 9));
        let next = wal.append(Batch { hard_state: state, ..entries(3..=3) });
        wal.wait_durable(next).await.expect("sound");
    });
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!(recovered.hard_state, hard_state(1, 1, 3));
    });
}

/// W4, W6: after a crash, recovery leaves the old segment unchanged and starts another. After a
/// clean shutdown, appends continue in place.
#[test]
fn recovery_starts_a_new_segment_unless_shut_down_cleanly() {
    let mut rig = Rig::new(3);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.wait_durable(wal.append(entries(1..=3))).await.expect("sound");
    });
    let before = rig.read_file("00000001.wal");
    rig.run(|io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!((recovered.clean_shutdown, recovered.incarnation), (false, 2));
        wal.wait_durable(wal.append(entries(4..=4))).await.expect("sound");
        assert_eq!(wal.gauges().segments, 2);
        wal.close().await.expect("sound");
    });
    assert!(rig.read_file("00000001.wal") == before, "the old segment was not touched");
    rig.world.crash(rig.machine, CrashKind::Power);
    rig.run(|io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!((recovered.clean_shutdown, recovered.incarnation), (true, 3));
        assert!(!recovered.may_have_lost());
        wal.wait_durable(wal.append(entries(5..=5))).await.expect("sound");
        assert_eq!(wal.gauges().segments, 2, "no new segment was started");
    });
    rig.world.crash(rig.machine, CrashKind::Power);
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!(recovered.entries, entries(1..=5).entries);
    });
}

/// `NoFsync` loses at most one flush interval of appends, and never a vote.
#[test]
fn no_fsync_flushes_within_the_interval_and_votes_at_once() {
    for wait_ms in [0, 100] {
        let mut rig = Rig::new(4 + wait_ms);
        rig.run(move |io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::NoFsync)).await.expect("sound");
            let state = Some(hard_state(3, 2, 0));
            let vote = wal.append(Batch { hard_state: state, ..entries(1..=1) });
            wal.wait_durable(vote).await.expect("sound");
            wal.wait_durable(wal.append(entries(2..=2))).await.expect("sound");
            io.sleep(Duration::from_millis(wait_ms)).await;
        });
        rig.world.crash(rig.machine, CrashKind::Power);
        rig.run(move |io| async move {
            let (_, recovered) = open_or_create(&io, tiny(Mode::NoFsync)).await.expect("sound");
            assert_eq!((recovered.hard_state.term, recovered.hard_state.vote), (Term(3), 2));
            assert!(recovered.may_have_lost(), "a reboot without a clean shutdown");
            assert!(!recovered.entries.is_empty());
            if wait_ms > 0 {
                assert_eq!(recovered.entries.len(), 2);
            }
        });
    }
}

/// After `kill -9` without a reboot, `NoFsync` has lost nothing and reports no loss.
#[test]
fn no_fsync_loses_nothing_to_a_kill() {
    let mut rig = Rig::new(5);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::NoFsync)).await.expect("sound");
        wal.wait_durable(wal.append(entries(1..=9))).await.expect("sound");
    });
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::NoFsync)).await.expect("sound");
        assert_eq!(recovered.entries.len(), 9);
        assert!(!recovered.may_have_lost());
    });
}

/// A read error on the boot id fails the open. Treating it as a reboot would cause a needless
/// revision fence, in this run or the next.
#[test]
fn an_unreadable_boot_id_is_not_taken_for_a_reboot() {
    let mut refused = 0;
    for seed in 0..60 {
        let mut rig = Rig::new(seed);
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::NoFsync)).await.expect("sound");
            wal.wait_durable(wal.append(entries(1..=3))).await.expect("sound");
        });
        for ppm in [150_000, 150_000, 0] {
            rig.world.disk_faults(rig.machine, |disk| disk.read_error_ppm = ppm);
            let opened = rig.run(|io| async move {
                match Wal::open(&io, &directory(), tiny(Mode::NoFsync)).await {
                    Ok((_, recovered)) => Ok(recovered.may_have_lost()),
                    Err(OpenError::Io { file, .. }) => Err(file),
                    Err(error) => panic!("{error}"),
                }
            });
            match opened.expect("nothing crashes") {
                Ok(lost) => assert!(!lost, "seed {seed}: the machine did not boot"),
                Err(file) => refused += u32::from(file.ends_with("boot_id")),
            }
            rig.world.crash(rig.machine, CrashKind::Process);
        }
    }
    assert!(refused > 0, "some boot ids were not read");
}

/// The revision ceiling rises in whole blocks and is durable, even in memory mode.
#[test]
fn ceiling_survives_power_loss() {
    let mut rig = Rig::new(6);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Memory)).await.expect("sound");
        assert_eq!(wal.revision_ceiling(), Revision(0));
        wal.reserve_revisions(Revision(1)).await.expect("sound");
        assert_eq!(wal.revision_ceiling(), Revision(1 << 20));
        wal.reserve_revisions(Revision((1 << 20) + 1)).await.expect("sound");
    });
    rig.world.crash(rig.machine, CrashKind::Power);
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::Memory)).await.expect("sound");
        assert_eq!(recovered.revision_ceiling, Revision(2 << 20));
        assert_eq!((recovered.identity, recovered.incarnation), (IDENTITY, 2));
        assert!(recovered.may_have_lost(), "memory mode restarted");
    });
}

/// Memory mode writes only the manifest, acknowledges at once, and refuses to abandon segments.
#[test]
fn memory_mode_writes_no_segments() {
    let mut rig = Rig::new(7);
    rig.run_and_kill(|io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Memory)).await.expect("sound");
        assert!(!recovered.may_have_lost(), "a fresh store has nothing to lose");
        let ticket = wal.append(entries(1..=2));
        assert_eq!(wal.durable(), ticket);
        wal.wait_durable(ticket).await.expect("at once");
        wal.close().await.expect("sound");
    });
    assert_eq!(rig.segments(), Vec::<String>::new());
    rig.run(|io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!(recovered.previous_mode, Mode::Memory);
        assert!(recovered.entries.is_empty() && recovered.may_have_lost());
        wal.wait_durable(wal.append(entries(1..=1))).await.expect("sound");
        wal.close().await.expect("sound");
        let refused = Wal::open(&io, &directory(), tiny(Mode::Memory)).await;
        assert!(matches!(refused, Err(OpenError::Mode(_))));
    });
}

/// W7: after a failed write, no append is acknowledged and every call returns the same failure.
#[test]
fn a_failed_write_stops_the_wal() {
    let mut rig = Rig::new(8);
    let started = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.wait_durable(wal.append(entries(1..=1))).await.expect("sound");
        io.sleep(Duration::from_secs(3)).await;
        (io, wal)
    });
    let (io, wal) = started.expect("no crash was injected");
    rig.world.disk_faults(rig.machine, |faults| faults.fail_after = Some(0));
    rig.run_more(&io, move |io| async move {
        let ticket = wal.append(entries(2..=2));
        let later = wal.append(entries(3..=3));
        let failure = wal.wait_durable(later).await.expect_err("the write failed");
        assert!(failure.to_string().contains("write failed"), "{failure}");
        io.sleep(Duration::from_secs(1)).await;
        assert!(wal.durable() < ticket);
        let never = wal.append(entries(4..=4));
        assert_eq!(wal.wait_durable(never).await, Err(failure.clone()));
        assert_eq!(wal.reserve_revisions(Revision(1)).await, Err(failure.clone()));
        assert_eq!(wal.close().await, Err(failure));
    });
}

/// A WAL cannot be open twice; the second open gives up after ten seconds.
#[test]
fn a_second_open_waits_for_the_lock() {
    let mut rig = Rig::new(9);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let before = io.now();
        let second = Wal::open(&io, &directory(), tiny(Mode::Safe)).await;
        assert!(matches!(second, Err(OpenError::Busy(_))));
        let waited = io.now() - before;
        assert!(waited >= Duration::from_secs(10), "{waited:?}");
        wal.close().await.expect("sound");
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("free again");
        wal.close().await.expect("sound");
        assert!(matches!(
            Wal::create(&io, &directory(), IDENTITY, tiny(Mode::Safe)).await,
            Err(OpenError::Exists(_))
        ));
    });
}

/// W2: with regular checkpoints the number of files is bounded, and recovery never returns entries
/// from an earlier generation of a segment.
#[test]
fn segments_are_recycled() {
    let mut rig = Rig::new(10);
    for run in 0..6u64 {
        rig.run(move |io| async move {
            let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            let last = recovered.entries.last().map_or(0, |entry| entry.index.0);
            assert_eq!(last, run * 100);
            assert!(wal.bytes_since_checkpoint() < 64 * 1024, "{:?}", wal.gauges());
            for index in last + 1..=last + 100 {
                let ticket = wal.append(entries(index..=index));
                wal.wait_durable(ticket).await.expect("sound");
                if index % 10 == 0 {
                    checkpoint(&wal, index).await;
                }
            }
            io.sleep(Duration::from_secs(2)).await;
            let gauges = wal.gauges();
            assert!(gauges.oldest_index.0 > last + 70, "{gauges:?}");
            assert!(gauges.bytes_since_checkpoint <= 64 * 1024, "{gauges:?}");
        });
        rig.world.crash(rig.machine, CrashKind::Power);
        assert!(rig.segments().len() <= 8, "{:?}", rig.segments());
    }
}

async fn checkpoint(wal: &Wal, index: u64) {
    let file = format!("{index}.checkpoint");
    let (index, term) = (RaftIndex(index), Term(1));
    let ticket = wal.append_checkpoint(Checkpoint { index, term, root: 5, file });
    wal.wait_durable(ticket).await.expect("sound");
    wal.release_before(index);
}

/// Of several commit-index updates, the next batch stores the last.
#[test]
fn commit_index_updates_are_coalesced() {
    let mut rig = Rig::new(12);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let first = Batch { hard_state: Some(hard_state(1, 1, 0)), ..entries(1..=9) };
        wal.wait_durable(wal.append(first)).await.expect("sound");
        for commit in 1..=9 {
            let state = Some(hard_state(1, 1, commit));
            wal.append(Batch { hard_state: state, ..Batch::default() });
        }
        wal.wait_durable(wal.append(entries(10..=10))).await.expect("sound");
    });
    rig.world.crash(rig.machine, CrashKind::Power);
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!(recovered.hard_state, hard_state(1, 1, 9));
    });
}

/// A crash loop does not add a segment with every restart.
#[test]
fn restarts_without_appends_use_no_space() {
    let mut rig = Rig::new(11);
    let mut sizes = Vec::new();
    for _ in 0..12 {
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            io.sleep(Duration::from_secs(1)).await;
            assert!(wal.gauges().segments <= 2);
        });
        sizes.push(rig.segments().len());
    }
    assert!(sizes.iter().all(|count| *count <= 5), "{sizes:?}");
}

/// W8: without direct I/O all files are buffered, and appends are just as durable.
#[test]
fn the_wal_is_buffered_where_direct_io_is_unsupported() {
    let mut rig = Rig::new(28);
    rig.world.disk_faults(rig.machine, |faults| faults.refuse_direct = Some(""));
    for first in [1, 41] {
        rig.run(move |io| async move {
            let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            assert_eq!(recovered.entries.len() as u64, first - 1);
            for index in first..first + 40 {
                wal.wait_durable(wal.append(entries(index..=index))).await.expect("sound");
            }
        });
        rig.world.crash(rig.machine, CrashKind::Power);
    }
}

/// W8: the open fails if the manifest supports direct I/O and the segments do not. If the manifest
/// does not, all files are buffered.
#[test]
fn direct_and_buffered_are_never_mixed() {
    let mut rig = Rig::new(29);
    rig.world.disk_faults(rig.machine, |faults| faults.refuse_direct = Some(".wal"));
    let refused = rig.run_and_kill(|io| async move {
        open_or_create(&io, tiny(Mode::Safe)).await.err().expect("mixed")
    });
    let text = refused.expect("no crash was injected").to_string();
    assert!(text.contains(".wal: this file refuses direct I/O"), "{text}");
    rig.world.disk_faults(rig.machine, |faults| faults.refuse_direct = Some("mark"));
    let buffered = rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("all buffered");
        wal.wait_durable(wal.append(entries(1..=9))).await.expect("sound");
        io.sleep(Duration::from_secs(1)).await;
        wal.is_direct()
    });
    assert_eq!(buffered, Some(false), "all files use the manifest's I/O mode");
}
