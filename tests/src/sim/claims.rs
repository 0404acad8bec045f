//! Attributes the revisions that no response has claimed.
//!
//! Such a revision must come from a lease expiry or from a request with an unknown outcome, and
//! each request owns at most one revision. Identical requests (two deletions of one key) make this
//! a bipartite matching problem, which Kuhn's algorithm solves.

use std::collections::{BTreeMap, BTreeSet};

use super::oracle::{Oracle, Verdict};

/// Finds an owner for each unclaimed revision and clears the list.
pub(super) fn settle(oracle: &mut Oracle) -> Verdict {
    let mut candidates: BTreeMap<i64, Vec<u64>> = BTreeMap::new();
    for (revision, at) in oracle.unclaimed.clone() {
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
                candidates.insert(revision, owners);
            }
        }
    }
    let mut owner_of: BTreeMap<u64, i64> = BTreeMap::new();
    for revision in candidates.keys() {
        if !find(*revision, &candidates, &mut owner_of, &mut BTreeSet::new()) {
            let events = oracle.model().events(*revision);
            return Err(format!("revision {revision} happened once too often: {events:?}"));
        }
    }
    for call in owner_of.keys() {
        oracle.unknown.remove(call);
    }
    oracle.unclaimed.clear();
    Ok(())
}

fn find(
    revision: i64,
    candidates: &BTreeMap<i64, Vec<u64>>,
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
