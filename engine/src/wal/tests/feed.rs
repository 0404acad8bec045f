//! The entries that a scan passes on (`recovery/feed.rs`).

use std::rc::Rc;

use ringbolt_io::local::receipt;
use ringbolt_io::sim::Damage;

use super::{Rig, directory, entry, hard_state, open_or_create, tiny};
use crate::types::RaftIndex;
use crate::wal::{BLOCK_BYTES, Batch, Feed, Mode, Wal, WalConfig};

const FIRST: &str = "00000001.wal";

/// An entry's index and term, and the commit index of its batch.
type Append = (u64, u64, u64);

fn config() -> WalConfig {
    WalConfig { segment_bytes_first: 64 * 1024, segment_bytes_max: 64 * 1024, ..tiny(Mode::Safe) }
}

/// Runs a process that writes these batches and is then killed. The batches of one step are in
/// flight together.
fn write(rig: &mut Rig, steps: &'static [&[Append]]) {
    let run = rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, config()).await.expect("it opens");
        // Wait for the spare segments to be created. After that, the manifest's watermark stays as
        // it is.
        io.sleep(std::time::Duration::from_millis(200)).await;
        for step in steps {
            let tickets = step.iter().map(|&(index, term, commit)| {
                let (entries, state) = (vec![entry(index, term, 1000)], hard_state(9, 0, commit));
                wal.append(Batch { entries, hard_state: Some(state), must_sync: false })
            });
            wal.wait_durable(tickets.max().expect("a batch")).await.expect("written");
        }
    });
    run.expect("no crash");
}

/// Opens the WAL with a feed. Returns the index and term of each entry that the feed passed on, and
/// whether the open confirmed them.
fn fed(rig: &mut Rig, applied: u64, bytes_max: u64) -> (Vec<(u64, u64)>, bool) {
    let run = rig.run_and_kill(|io| async move {
        let feed = Rc::new(Feed::new(RaftIndex(applied), bytes_max));
        let (source, (promise, taken)) = (feed.clone(), receipt());
        io.spawn("taker", async move {
            let mut all = Vec::new();
            while let Some(group) = source.next().await {
                all.extend(group.iter().map(|entry| (entry.index.0, entry.term.0)));
            }
            promise.fulfil(all);
        });
        let lock = Wal::lock(&io, &directory()).await.expect("it is free");
        Wal::open_locked(&io, &directory(), config(), lock, Some(&feed)).await.expect("it opens");
        feed.stop();
        (taken.await.expect("it ends"), feed.is_confirmed())
    });
    run.expect("no crash")
}

fn lose_batch(rig: &mut Rig, block: usize) {
    let (path, offset) = (directory().join(FIRST), (block * BLOCK_BYTES) as u64);
    assert!(rig.world.damage(rig.machine, &path, offset, Damage::ZeroBlock));
}

/// WF1: the feed passes on only committed entries above the applied index, and none that a later
/// term has replaced.
#[test]
fn applied_replaced_and_uncommitted_entries_are_left_out() {
    let mut rig = Rig::new(1);
    write(&mut rig, &[&[(1, 1, 0), (2, 1, 1), (3, 1, 1)], &[(2, 2, 1), (3, 2, 1), (4, 2, 3)]]);
    assert_eq!(fed(&mut rig, 0, u64::MAX), (vec![(1, 1), (2, 2), (3, 2)], true));
    assert_eq!(fed(&mut rig, 2, u64::MAX), (vec![(3, 2)], true));
    assert_eq!(fed(&mut rig, 3, u64::MAX), (vec![], true));
}

/// WF1: the batch of entry 3 is intact, but follows a lost one, so the feed must skip it.
#[test]
fn a_torn_tail_is_passed_over() {
    let mut rig = Rig::new(2);
    write(&mut rig, &[&[(1, 1, 0)], &[(2, 1, 1), (3, 1, 3)]]);
    lose_batch(&mut rig, 2);
    write(&mut rig, &[&[(2, 2, 2)]]);
    assert_eq!(fed(&mut rig, 0, u64::MAX), (vec![(1, 1), (2, 2)], true));
}

/// WF2: a lost batch reappears after a recovery has already continued the log without it. The feed
/// passes its entry on, but must not be confirmed.
#[test]
fn a_void_batch_is_not_confirmed() {
    let mut rig = Rig::new(3);
    write(&mut rig, &[&[(1, 1, 1)], &[(2, 1, 2)]]);
    let whole = rig.read_file(FIRST);
    lose_batch(&mut rig, 2);
    write(&mut rig, &[&[(2, 1, 2)]]);
    rig.world.make_file(rig.machine, &directory().join(FIRST), &whole);
    assert_eq!(fed(&mut rig, 0, u64::MAX), (vec![(1, 1), (2, 1)], false));
}

/// WF3: the feed stops when the entries that are not yet known to be committed exceed its limit.
#[test]
fn too_many_uncommitted_entries_stop_the_feed() {
    let mut rig = Rig::new(4);
    write(&mut rig, &[&[(1, 1, 1), (2, 1, 1), (3, 1, 1)]]);
    write(&mut rig, &[&[(4, 1, 3)]]);
    assert_eq!(fed(&mut rig, 0, 2000), (vec![(1, 1)], true));
    assert_eq!(fed(&mut rig, 0, 3000), (vec![(1, 1), (2, 1), (3, 1)], true));
}
