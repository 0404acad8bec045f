//! Finds the cause of each revision that no response to a client accounts for (an *unclaimed*
//! revision). The request that created a revision is its *owner*.
//!
//! Such a revision must come from a lease expiry or from a request with an unknown outcome, and
//! each request owns at most one revision. Identical requests (two deletions of one key) make this
//! a bipartite matching problem, which Kuhn's algorithm solves.
//!
//! In a cluster, a request can outlive a loss of history and the revision jump (fence) after it. A
//! follower proposes a forwarded command again if the surviving log lacks it, so a request may own
//! one revision that was lost and one after the fence. The matching therefore spans fences, and
//! covers only the revisions that survived them.

use std::collections::{BTreeMap, BTreeSet};

use super::oracle::{Oracle, Verdict};

/// For each revision, the calls that could have created it.
pub(super) type Candidates = BTreeMap<i64, Vec<u64>>;

/// Finds the call that created each unclaimed revision (one that no response accounts for), and
/// then forgets those revisions and calls.
pub(super) fn settle(oracle: &mut Oracle) -> Verdict {
    for call in assign(oracle)? {
        oracle.unknown.remove(&call);
    }
    oracle.candidates.clear();
    Ok(())
}

/// Moves the unclaimed revisions (those that no response accounts for) to `oracle.candidates`, and
/// matches each candidate to a different call that could have created it. Returns those calls. The
/// matching is not final: a later revision may need one of these calls.
pub(super) fn assign(oracle: &mut Oracle) -> Result<BTreeSet<u64>, String> {
    for (revision, at) in std::mem::take(&mut oracle.unclaimed) {
        let owners = oracle.owners(revision);
        match oracle.lease_end(revision, at) {
            Some(Ok(())) => {}
            Some(Err(violation)) if owners.is_empty() => {
                return Err(format!("{violation}, by revision {revision}"));
            }
            _ if owners.is_empty() => {
                let events = oracle.model().events(revision);
                return Err(format!("no request explains revision {revision}: {events:?}"));
            }
            _ => {
                oracle.candidates.insert(revision, owners);
            }
        }
    }
    let mut owner_of: BTreeMap<u64, i64> = BTreeMap::new();
    for revision in oracle.candidates.keys() {
        if !find(*revision, &oracle.candidates, &mut owner_of, &mut BTreeSet::new()) {
            let events = oracle.model().events(*revision);
            return Err(format!("revision {revision} happened once too often: {events:?}"));
        }
    }
    Ok(owner_of.into_keys().collect())
}

fn find(
    revision: i64,
    candidates: &Candidates,
    owner_of: &mut BTreeMap<u64, i64>,
    tried: &mut BTreeSet<u64>,
) -> bool {
    for call in &candidates[&revision] {
        if !tried.insert(*call) {
            continue;
        }
        let free = match owner_of.get(call).copied() {
            None => true,
            Some(other) => find(other, candidates, owner_of, tried),
        };
        if free {
            owner_of.insert(*call, revision);
            return true;
        }
    }
    false
}
