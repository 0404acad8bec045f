//! Repeated crashes of one store at random operations, some during recovery from the previous
//! crash. Every acknowledged write must survive all of them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, Rng};

use super::harness::{Harness, compact, config, delete, put};
use crate::error::{Error, Reason};
use crate::replica::{Mode, Replica};
use crate::state::Reply;
use crate::types::Revision;

/// What the acknowledged writes imply about the store.
#[derive(Default)]
struct Known {
    /// The last acknowledged change of each key: its revision and value (`None` for a delete).
    keys: BTreeMap<String, (i64, Option<String>)>,
    revision: i64,
    compacted: i64,
    acknowledged: usize,
}

impl Known {
    fn note(&mut self, key: &str, result: &Result<Reply, Error>, value: Option<String>) {
        let header = match result {
            Ok(Reply::Put(response)) => &response.header,
            Ok(Reply::DeleteRange(response)) => &response.header,
            other => panic!("{key} returned {other:?}"),
        };
        let revision = header.as_ref().map_or(0, |header| header.revision);
        assert!(revision >= self.revision, "revisions never fall: {revision}");
        self.revision = revision;
        self.acknowledged += 1;
        self.keys.insert(key.to_owned(), (revision, value));
    }

    /// Each key must have its acknowledged value or a newer one.
    fn check(&self, replica: &Replica) {
        let state = replica.state();
        state.check();
        assert!(state.mvcc.revision() >= Revision(self.revision));
        let compacted = state.mvcc.compacted().0;
        assert!(
            compacted >= self.compacted,
            "compacted at {compacted}, acknowledged {}",
            self.compacted
        );
        for (key, (revision, value)) in &self.keys {
            let found = state.mvcc.get(key.as_bytes(), state.mvcc.revision());
            let is_newer = found.as_ref().is_some_and(|kv| kv.mod_revision > *revision);
            let found = found.map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
            // A later delete may have taken effect without being acknowledged.
            let deleted = found.is_none() && state.mvcc.revision() > Revision(*revision);
            assert!(is_newer || deleted || found == *value, "{key}: {found:?}, not {value:?}");
        }
    }
}

/// One run: opens the store, checks it, and writes until the process crashes.
async fn run_until_crash(io: Io, known: Rc<RefCell<Known>>, seed: u64) {
    let mut small = config(Mode::Safe);
    small.checkpoint_log_bytes_min = 64 * 1024;
    let replica = Replica::open(io, small).await.expect("it opens");
    known.borrow().check(&replica);
    let mut random = Rng::new(seed);
    for round in 0.. {
        let count = 1 + random.below(6);
        let mut receipts = Vec::new();
        for part in 0..count {
            let key = format!("k{}", random.below(12));
            let value = (random.below(4) > 0)
                .then(|| format!("{seed}-{round}-{part}-{}", "x".repeat(random.index(3000))));
            let command = value.as_ref().map_or_else(|| delete(&key), |value| put(&key, value));
            receipts.push((key, value, replica.submit(command, None).expect("admitted")));
        }
        for (key, value, receipt) in receipts {
            let result = receipt.await.expect("a result");
            known.borrow_mut().note(&key, &result, value);
        }
        if random.below(8) == 0 {
            let at = replica.status().revision.0 - 3;
            match replica.propose(compact(at, random.coin())).await {
                Ok(_) => known.borrow_mut().compacted = at,
                Err(error) => assert_eq!(error, Error::Refuse(Reason::Compacted)),
            }
        }
    }
}

fn crash_repeatedly(seed: u64) -> usize {
    let mut random = Rng::new(seed);
    let mut harness = Harness::new(seed);
    let known = Rc::new(RefCell::new(Known { compacted: -1, ..Known::default() }));
    for run in 0..8 {
        let (into, own) = (known.clone(), seed * 100 + run);
        harness.start(move |io| run_until_crash(io, into, own));
        let kind = if random.coin() { CrashKind::Process } else { CrashKind::Power };
        let most = if random.coin() { 40 } else { 300 };
        let operations = 1 + random.below(most);
        harness.world.crash_after_ops(harness.machine, operations, kind);
        let machine = harness.machine;
        let down =
            harness.world.run_until(Duration::from_secs(60), |world| !world.is_running(machine));
        assert!(down, "it crashes in its {operations} operations");
    }
    let last = known.clone();
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        last.borrow().check(&replica);
    });
    known.take().acknowledged
}

/// Sixteen stores, each crashed eight times.
#[test]
fn acknowledged_writes_survive_many_restarts() {
    let acknowledged: usize = (0..16).map(crash_repeatedly).sum();
    assert!(acknowledged > 1000, "the runs acknowledge enough writes: {acknowledged}");
}
