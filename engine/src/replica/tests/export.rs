//! Exports to a client: what they contain, and how long they may hold up the removal of history.

use std::rc::Rc;
use std::time::Duration;

use super::harness::{Harness, compact, config, delete, put};
use crate::limits::{EXPORT_STALL_MAX, EXPORTS_MAX};
use crate::mvcc::ExportForm;
use crate::mvcc::{Importer, Mvcc};
use crate::replica::{Export, ExportError, Mode, Replica};

const SECOND: Duration = Duration::from_secs(1);

/// Overwrites and deletes some keys, then compacts all but the last ten revisions.
async fn write_and_compact(replica: &Rc<Replica>) {
    for number in 0..60 {
        let key = format!("k{}", number % 25);
        let command = if number % 7 == 6 { delete(&key) } else { put(&key, "value") };
        replica.propose(command).await.expect("written");
    }
    replica.propose(compact(replica.status().revision.0 - 10, false)).await.expect("compacted");
}

fn is_removal_pending(replica: &Replica) -> bool {
    replica.state().mvcc.has_pending_removal()
}

/// Imports the rest of `export`, record by record, and runs `between` after each.
async fn import(export: &mut Export, between: impl AsyncFn()) -> Result<Mvcc, ExportError> {
    let mut importer = Importer::new();
    while let Some(chunk) = export.next_chunk(1).await? {
        importer.feed(&chunk).expect("a valid chunk");
        between().await;
    }
    Ok(importer.finish().expect("a complete stream"))
}

/// An export shows the state at its beginning. The removal of an earlier compaction goes on while
/// it is read, and later removals wait for it.
#[test]
fn an_export_shows_its_beginning_despite_writes_and_compactions() {
    Harness::new(1).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        let earlier = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
        write_and_compact(&replica).await;
        assert!(is_removal_pending(&replica));
        let (hash, removed) = {
            let state = replica.state();
            (state.mvcc.hash_now(), state.mvcc.removed_count())
        };
        let mut export = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
        drop(earlier);
        let between = async || {
            write_and_compact(&replica).await;
            io.sleep(SECOND / 100).await;
        };
        let copy = import(&mut export, between).await;
        assert_eq!(copy.expect("it ends").hash_now(), hash);
        assert!(replica.state().mvcc.removed_count() > removed);
        assert!(is_removal_pending(&replica));
        drop(export);
        replica.history_removed().await;
    });
}

/// A wait for the client is limited. The state stays readable unless a removal needs the pin gone.
#[test]
fn a_wait_for_the_client_times_out() {
    Harness::new(5).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let mut export = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
        assert_eq!(export.wait_for(std::future::pending::<()>()).await, Err(ExportError::TooSlow));
        assert_eq!(export.step(|_| ()).await, Ok(()));
    });
}

/// A stalled export stops holding up a removal after its time limit, even though it is never
/// polled.
#[test]
fn a_stalled_export_gives_way_to_a_removal() {
    Harness::new(2).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        let mut export = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
        let start = io.now();
        write_and_compact(&replica).await;
        io.sleep(10 * SECOND).await;
        assert!(is_removal_pending(&replica));
        replica.history_removed().await;
        assert!(io.now().since(start) < EXPORT_STALL_MAX + SECOND);
        assert_eq!(export.next_chunk(1).await, Err(ExportError::TooSlow));
    });
}

/// Neither a client that reads a little now and then, nor later exports, extend the wait.
#[test]
fn slow_and_overlapping_exports_hold_up_a_removal_for_a_limited_time() {
    Harness::new(3).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        let (start, mut slow) =
            (io.now(), replica.begin_export(ExportForm::Patched, "test").expect("it begins"));
        write_and_compact(&replica).await;
        let mut later = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
        while slow.step(|_| ()).await.is_ok() {
            assert_eq!(later.step(|_| ()).await, Ok(()));
            io.sleep(SECOND).await;
        }
        assert!(io.now().since(start) > EXPORT_STALL_MAX - SECOND);
        assert!(io.now().since(start) < EXPORT_STALL_MAX + 3 * SECOND);
        replica.history_removed().await;
        let copy = import(&mut later, async || ()).await.expect("it ends");
        assert_eq!(copy.hash_now(), replica.state().mvcc.hash_now());
    });
}

#[test]
fn exports_are_limited_and_end_with_the_replica() {
    Harness::new(4).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let mut exports: Vec<_> = (0..EXPORTS_MAX)
            .flat_map(|_| replica.begin_export(ExportForm::Patched, "test"))
            .collect();
        assert_eq!(
            replica.begin_export(ExportForm::Patched, "test").err(),
            Some(ExportError::TooMany)
        );
        exports.pop();
        let mut export = replica.begin_export(ExportForm::Patched, "test").expect("a slot is free");
        replica.close().await;
        assert_eq!(export.next_chunk(1).await, Err(ExportError::Stopped));
    });
}

/// Several exports begin and end at random, while history is removed and trimmed and checkpoints
/// are written. Each must still show the state at its beginning.
#[test]
fn trimming_changes_none_of_several_exports() {
    Harness::new(6).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        let mut exports = [None, None, None];
        for _ in 0..80 {
            write_and_compact(&replica).await;
            replica.state.borrow_mut().mvcc.hurry_removal();
            let Some(slot) = exports.get_mut(usize::try_from(io.random_u64() % 5).expect("small"))
            else {
                replica.checkpointer.force();
                continue;
            };
            let next = replica.begin_export(ExportForm::Patched, "test").expect("it begins");
            let hash = replica.state().mvcc.hash_now();
            if let Some((mut export, hash)) = slot.replace((next, hash)) {
                assert_eq!(
                    import(&mut export, async || ()).await.expect("it ends").hash_now(),
                    hash
                );
            }
            replica.state().check();
        }
    });
}
