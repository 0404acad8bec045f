//! Counts the work of reads at old revisions, which must not grow with unrelated history.

use super::*;
use crate::limits::CHAIN_INDEX_SPACING;

/// Keys that are written in turns, some of them deleted again and again, have 2000 versions each.
/// Any version is found in a few steps, also after a compaction has removed and moved records.
#[test]
fn an_old_version_is_found_without_walking_its_chain() {
    let mut mvcc = Mvcc::new();
    for round in 0..2000 {
        put(&mut mvcc, b"updated", b"");
        match round % 2 {
            0 => put(&mut mvcc, b"recreated", b""),
            _ => delete(&mut mvcc, b"recreated"),
        };
    }
    for oldest in [3, 1501] {
        mvcc.compact(Revision(oldest)).expect("a new revision");
        while mvcc.compact_slice(100) {}
        mvcc.check();
        for at in oldest..=mvcc.revision().0 {
            let (scan, mut found) = (KeyRange::everything().into(), Vec::new());
            let mut budget = 20 * CHAIN_INDEX_SPACING;
            let rest = mvcc.scan_step(scan, Revision(at), Values::Full, &mut budget, &mut |it| {
                found.push(it.mod_.0);
                ScanAction::Continue
            });
            assert!(rest.is_none(), "the search at {at} is too long");
            let recreated = [3, 0].contains(&(at % 4)).then_some(at - 1 + at % 2);
            assert_eq!(found, Vec::from_iter(recreated.into_iter().chain([at - at % 2])));
        }
    }
}

/// Updates and the changes to other ranges add nothing to the cost of a count, and a few creations
/// and deletions add little. This holds after a jump of 2^32 revisions too.
#[test]
fn a_count_reads_only_the_keys_that_were_created_or_deleted() {
    let key = |prefix: &str, number: u32| format!("{prefix}{number:04}").into_bytes();
    let (mut mvcc, range) = (Mvcc::new(), KeyRange::prefix(b"k"));
    (0..2000).for_each(|number| _ = put(&mut mvcc, &key("k", number), b""));
    let at = mvcc.revision();
    let (_, quiet_steps) = count_in_steps(&mvcc, &range, at, 10);
    assert!(quiet_steps < 2000 / 10 / 4, "{quiet_steps} steps");
    for number in 0..2000 {
        put(&mut mvcc, &key("k", number), b"");
        put(&mut mvcc, &key("z", number), b"");
    }
    for jump in [0, 1 << 32] {
        mvcc.fence(Revision(mvcc.revision().0 + jump), Revision(0));
        for number in [70, 900, 1500] {
            delete(&mut mvcc, &key("k", number + u32::from(jump > 0)));
            put(&mut mvcc, &[key("k", number), jump.to_be_bytes().into()].concat(), b"");
        }
        let (count, steps) = count_in_steps(&mvcc, &range, at, 10);
        assert_eq!(count, 2000);
        assert!(steps <= quiet_steps + 6, "{steps} steps");
    }
}
