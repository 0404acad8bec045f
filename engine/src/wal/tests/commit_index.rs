//! A recovered commit index covers only entries that the leader has really committed.

use ringbolt_io::sim::CrashKind;

use super::{Rig, entry, hard_state, open_or_create, tiny};
use crate::types::Term;
use crate::wal::{Batch, Mode, WalConfig};

/// Two entries of this size do not fit in one batch.
const LARGE: usize = 3_500;

fn config() -> WalConfig {
    WalConfig { segment_bytes_first: 256 * 1024, segment_bytes_max: 256 * 1024, ..tiny(Mode::Safe) }
}

/// A follower has entries 1 to 8 of term 1, the last one still queued. A new leader replaces them
/// from index 2 on and commits index 3. The replacement does not fit in the batch of entry 8. If
/// that batch carried the new commit index, a crash after it would commit the stale entries.
#[test]
fn a_commit_index_is_not_durable_before_the_entries_that_it_covers() {
    let mut crashes_between = 0;
    for seed in 0..4 {
        for operation in 1.. {
            let mut rig = Rig::new(seed * 1000 + operation);
            rig.world.crash_after_ops(rig.machine, operation, CrashKind::Power);
            let completed = rig.run_and_kill(|io| async move {
                let (wal, _) = open_or_create(&io, config()).await.expect("a new WAL");
                for index in 1..=8 {
                    let entries = vec![entry(index, 1, if index == 8 { LARGE } else { 10 })];
                    let hard_state = Some(hard_state(1, 0, 0));
                    wal.append(Batch { entries, hard_state, must_sync: false });
                }
                let entries = vec![entry(2, 2, LARGE), entry(3, 2, LARGE)];
                let hard_state = Some(hard_state(2, 0, 3));
                let ticket = wal.append(Batch { entries, hard_state, must_sync: false });
                wal.wait_durable(ticket).await.expect("no fault is injected");
            });
            rig.world.crash_after_ops(rig.machine, u64::MAX / 2, CrashKind::Power);
            let recovered = rig.run_and_kill(|io| async move {
                open_or_create(&io, config()).await.expect("a torn tail at most").1
            });
            let recovered = recovered.expect("no second crash");
            let commit = recovered.hard_state.commit;
            for entry in recovered.entries.iter().skip(1).filter(|entry| entry.index <= commit) {
                assert_eq!(entry.term, Term(2), "entry {:?} is stale and committed", entry.index);
            }
            crashes_between += usize::from(recovered.entries.len() == 8);
            if completed.is_some() {
                assert_eq!((commit.0, recovered.entries.len()), (3, 3));
                break;
            }
        }
    }
    assert!(crashes_between > 0, "no crash fell between the two batches");
}
