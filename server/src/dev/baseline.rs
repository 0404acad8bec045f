//! The keys with which the store has started, and the writes that bring them back.
//!
//! A reset is made of ordinary writes, so revisions rise and watches stay open. Each write has a
//! revision of its own: Kubernetes takes a cache for current once it has seen one event of a
//! revision, and would miss the other events of a transaction.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::lease::LeaseTable;
use ringbolt_engine::limits::LEASE_TTL_S_MAX;
use ringbolt_engine::mvcc::{KeyRange, Mvcc, Value, VersionRef};
use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::quota::COMPACT_REV_KEY;
use ringbolt_engine::state::{Command, State};
use ringbolt_engine::{Error, LeaseId, Reason, Revision};
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use serde::{Deserialize, Serialize};

use super::limits::{RESET_ROUNDS_MAX, RESET_WRITES_IN_FLIGHT_MAX};

/// The state that a reset restores.
#[derive(Debug, Default)]
pub struct Baseline {
    /// In key order. Keys and values share their memory with the store.
    entries: Vec<Entry>,
    /// A key that differs from the baseline has been written after this revision.
    checked: Revision,
}

#[derive(Debug)]
struct Entry {
    key: Bytes,
    value: Value,
    lease: LeaseId,
    create: Revision,
}

/// One write of a reset.
#[derive(Debug)]
enum Write<'a> {
    Delete { key: Bytes, create: Revision },
    Put(&'a Entry),
}

/// What a reset has done.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Reset {
    /// The store's revision at the end.
    pub revision: i64,
    /// The keys that were put back.
    pub puts: u64,
    /// The keys that were deleted.
    pub deletes: u64,
}

impl Baseline {
    /// Records the keys of `state`, and gives its leases the longest TTL. Their owners are not here
    /// to renew them, so their keys would otherwise vanish in the middle of some test.
    pub fn freeze(state: &mut State) -> Baseline {
        let (mut entries, mut leases) = (Vec::new(), LeaseTable::new());
        for (id, _) in state.leases.iter() {
            leases.grant(id, LEASE_TTL_S_MAX).expect("a table has each valid id once");
        }
        let checked = state.mvcc.revision();
        state.mvcc.visit(&KeyRange::everything(), checked, &mut |version| {
            let (key, lease, create) = (version.key.clone(), version.lease, version.create);
            if lease != LeaseId(0) {
                leases.attach(lease, &key);
            }
            entries.push(Entry { key, value: version.value.to_value(), lease, create });
            ControlFlow::Continue(())
        });
        state.leases = leases;
        Baseline { entries, checked }
    }

    /// Undoes every write that was complete before this call. Further rounds undo the writes that
    /// clients make meanwhile, and what the last round misses is left to the next reset.
    ///
    /// # Errors
    /// The store has refused a write. The next reset continues from there.
    pub async fn restore(&mut self, replica: &Replica) -> Result<Reset, Error> {
        let mut reset = Reset::default();
        for _ in 0..RESET_ROUNDS_MAX {
            let revision = replica.state().mvcc.revision();
            let writes = self.difference(&replica.state());
            submit(replica, &writes).await?;
            let puts = writes.iter().filter(|write| matches!(write, Write::Put(_))).count();
            reset.puts += puts as u64;
            reset.deletes += (writes.len() - puts) as u64;
            let is_done = writes.is_empty();
            self.checked = revision;
            if is_done {
                break;
            }
        }
        // Deletes pass under this alarm, but the next test could not write.
        if replica.state().alarms.no_space() {
            return Err(Error::Refuse(Reason::NoSpace));
        }
        Ok(Reset { revision: replica.state().mvcc.revision().0, ..reset })
    }

    /// The writes that turn `state` into the baseline. The newest keys are deleted first and the
    /// oldest are put first, so that a custom resource never exists without its definition.
    fn difference(&self, State { mvcc, leases, .. }: &State) -> Vec<Write<'_>> {
        let mut writes = Vec::new();
        for key in self.suspects(mvcc) {
            let found = self.entries.binary_search_by(|entry| entry.key.cmp(&key));
            match (found.ok().map(|at| &self.entries[at]), mvcc.version(&key, mvcc.revision())) {
                (None, None) => {}
                (None, Some(now)) => writes.push(Write::Delete { create: now.create, key }),
                (Some(entry), Some(now)) if entry.is_intact(&now, leases) => {}
                (Some(entry), _) => writes.push(Write::Put(entry)),
            }
        }
        writes.sort_by_key(|write| match write {
            Write::Delete { create, .. } => -create.0,
            Write::Put(entry) => entry.create.0,
        });
        writes
    }

    /// The keys that may differ from the baseline.
    fn suspects(&self, mvcc: &Mvcc) -> BTreeSet<Bytes> {
        let mut keys = BTreeSet::new();
        if mvcc.compacted() <= self.checked {
            keys.extend(mvcc.events(self.checked.next()).map(|event| event.key.clone()));
        } else {
            keys.extend(self.entries.iter().map(|entry| entry.key.clone()));
            mvcc.visit(&KeyRange::everything(), mvcc.revision(), &mut |version| {
                if version.mod_ > self.checked {
                    keys.insert(version.key.clone());
                }
                ControlFlow::Continue(())
            });
        }
        // This key describes the history, which a reset does not undo. kube-apiserver compacts only
        // if the key's version is the one that it remembers.
        keys.remove(COMPACT_REV_KEY.as_bytes());
        keys
    }
}

impl Write<'_> {
    fn command(&self, lease_of: impl Fn(&Entry) -> LeaseId) -> Command {
        match self {
            Write::Delete { key, .. } => {
                Command::DeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() })
            }
            Write::Put(entry) => Command::Put(PutRequest {
                key: entry.key.clone(),
                value: entry.value.get().to_bytes(),
                lease: lease_of(entry).0,
                ..Default::default()
            }),
        }
    }
}

/// Makes the writes in order, many at a time.
async fn submit(replica: &Replica, writes: &[Write<'_>]) -> Result<(), Error> {
    let (mut rest, mut in_flight) = (writes.iter().peekable(), VecDeque::new());
    loop {
        while in_flight.is_empty()
            || (in_flight.len() < RESET_WRITES_IN_FLIGHT_MAX && replica.has_room())
        {
            let Some(write) = rest.peek().copied() else { break };
            let command = write.command(|entry| entry.lease_in(&replica.state().leases));
            match replica.submit_as(Principal::Server, command, None) {
                Ok(receipt) => in_flight.push_back((write, receipt)),
                Err(error) if in_flight.is_empty() => return Err(error),
                // Finish the earlier writes first. A full store must compact away their deletes.
                Err(_) => break,
            }
            rest.next();
        }
        let Some((write, receipt)) = in_flight.pop_front() else { return Ok(()) };
        match receipt.await.unwrap_or(Err(Error::Stop)) {
            // A client has revoked the lease just now.
            Err(Error::Refuse(Reason::LeaseNotFound)) => {
                replica.propose(write.command(|_| LeaseId(0))).await?
            }
            result => result?,
        };
    }
}

impl Entry {
    fn is_intact(&self, now: &VersionRef<'_>, leases: &LeaseTable) -> bool {
        now.lease == self.lease_in(leases) && now.value.compare(self.value.get()).is_eq()
    }

    /// A reset grants no lease, so a key whose lease was revoked comes back without one.
    fn lease_in(&self, leases: &LeaseTable) -> LeaseId {
        if leases.contains(self.lease) { self.lease } else { LeaseId(0) }
    }
}
