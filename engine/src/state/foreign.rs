//! States that do not come from a member's own log: imports, conversions and restored backups.
//!
//! The members of an etcd cluster convert their directories alone, each at its own index, so no
//! digest of their past can agree. The rolling hash therefore stays *unseeded*, which means
//! switched off, through etcd's remaining entries. The empty entry of the first new leader seeds
//! it, at the same index on every member. In a mixed cluster (`etcd/`), the entry that ends the
//! mixed mode does.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use ringbolt_io::{Io, offload};
use ringbolt_proto::etcdserverpb::AlarmRequest;

use super::etcd::derived_version;
use super::history::Stamps;
use super::metadata::attach_keys;
use super::{Alarms, Command, Keyspaces, Members, RollingHash, State, StateConfig};
use crate::auth::AuthStore;
use crate::lease::LeaseTable;
use crate::limits::{COUNTER_MAX, LEASE_TTL_S_MAX};
use crate::mvcc::{HashKv, KeyRange, Mvcc};
use crate::types::{LeaseId, RaftIndex, Revision, Term};

/// The index of a restored state. It is above 1, so that a member which was started without the
/// restore cannot mistake its own first entry for that state.
const RESTORED_INDEX: RaftIndex = RaftIndex(2);
/// The format level of every release that imports. The first leader raises it.
const IMPORTED_FORMAT_LEVEL: u32 = 3;

/// The contents of another system's store.
#[derive(Debug, Default)]
pub struct ForeignState {
    /// Keys and their history.
    pub mvcc: Mvcc,
    /// The leases, with their TTLs in seconds.
    pub leases: Vec<(LeaseId, i64)>,
    /// Users and roles.
    pub auth: AuthStore,
    /// The active alarms.
    pub alarms: Alarms,
    /// The members; may be empty.
    pub members: Members,
    /// The index of the last entry that the store contains.
    pub applied: RaftIndex,
    /// The term of that entry.
    pub term: Term,
}

impl ForeignState {
    /// Builds the state, with an unseeded rolling hash. Also returns warnings for the operator.
    ///
    /// # Errors
    /// A lease is invalid or listed twice, or the index or term is out of range.
    pub fn into_state(self) -> Result<(State, Vec<String>), String> {
        let (leases, warning) = self.lease_table()?;
        Ok((self.with_leases(leases)?, warning.into_iter().collect()))
    }

    /// Like [`ForeignState::into_state`]. A worker thread goes through the keys and leases.
    pub(crate) async fn into_state_off_shard(self, io: &Io) -> Result<State, String> {
        let (table, foreign) = offload::run(io, move || (self.lease_table(), self)).await;
        foreign.with_leases(table?.0)
    }

    fn with_leases(self, leases: LeaseTable) -> Result<State, String> {
        let ForeignState { mvcc, auth, alarms, mut members, applied, term, .. } = self;
        if applied.0 > COUNTER_MAX || term.0 > COUNTER_MAX {
            return Err(format!("index {} or term {} is out of range", applied.0, term.0));
        }
        members.version = applied.0;
        Ok(State {
            mvcc,
            leases,
            auth,
            alarms,
            members,
            format_level: IMPORTED_FORMAT_LEVEL,
            applied,
            applied_term: term,
            rolling_hash: RollingHash::UNSEEDED,
            ..State::new(StateConfig::default())
        })
    }

    fn lease_table(&self) -> Result<(LeaseTable, Option<String>), String> {
        let mut leases = LeaseTable::new();
        for &(id, ttl_s) in &self.leases {
            // The lessor raises a TTL to its minimum anyway, as etcd's does.
            let granted = leases.grant(id, ttl_s.max(1));
            granted.map_err(|reason| format!("lease {:x} is invalid ({reason:?})", id.0))?;
        }
        let warning = self.grant_missing_leases(&mut leases);
        attach_keys(&self.mvcc, &mut leases)?;
        Ok((leases, warning))
    }

    /// Creates the leases that keys name but that do not exist, and returns a warning if there are
    /// any. etcd keeps such a key for good, and a lease that never expires has the same effect.
    fn grant_missing_leases(&self, leases: &mut LeaseTable) -> Option<String> {
        let mut missing = BTreeSet::new();
        self.mvcc.visit(&KeyRange::everything(), self.mvcc.revision(), &mut |version| {
            if version.lease.0 != 0 && !leases.contains(version.lease) {
                missing.insert(version.lease);
            }
            ControlFlow::Continue(())
        });
        for id in &missing {
            leases.grant(*id, LEASE_TTL_S_MAX).expect("the id is not 0 and not in use");
        }
        missing.first().map(|first| {
            format!(
                "{} leases that keys are attached to do not exist, such as {:x}; they are created \
                 with the longest TTL, so those keys stay until the leases are revoked",
                missing.len(),
                first.0
            )
        })
    }
}

impl Command {
    /// Stands in for an entry of etcd's log that has no effect. It cannot be [`Command::Nothing`],
    /// which would seed the rolling hash too early.
    #[must_use]
    pub fn placeholder() -> Command {
        Command::Alarm(AlarmRequest::default())
    }
}

impl State {
    /// Called after `command` was applied to a state whose rolling hash is unseeded. Seeds the hash
    /// if this is the entry for that. Until then, the version of the member list is derived in a
    /// way that all members agree on.
    #[cold]
    pub(super) fn after_unseeded_apply(&mut self, command: &Command) {
        let seeds = matches!(command, Command::Nothing | Command::Finish);
        match self.is_mixed {
            true if seeds => self.end_mixed(),
            true => self.members.version = derived_version(&self.members),
            false => self.members.version = self.applied.0,
        }
        if seeds {
            self.seed_rolling_hash(0);
        }
    }

    /// Starts the rolling hash from figures that need no scan, and from `contents`, a hash of the
    /// keys or 0.
    fn seed_rolling_hash(&mut self, contents: u32) {
        self.rolling_hash = RollingHash::seeded(&[
            self.applied.0,
            self.mvcc.revision().0.cast_unsigned(),
            self.mvcc.compacted().0.cast_unsigned(),
            self.mvcc.keys_count(),
            self.leases.len() as u64,
            self.auth.revision(),
            u64::from(contents),
        ]);
    }

    /// Makes this the first state of a new cluster of `members`. Members that restore different
    /// data get different rolling hashes, and so can tell that they did not begin from the same
    /// state. Returns the hash of the keys, which takes O(size) to compute.
    pub fn restart_with(&mut self, members: Members) -> HashKv {
        (self.applied, self.applied_term) = (RESTORED_INDEX, Term(1));
        (self.members, self.format_level) = (members, IMPORTED_FORMAT_LEVEL);
        (self.is_mixed, self.mvcc.keeps_bump) = (false, false);
        (self.cluster_version, self.downgrade_target) = (String::new(), None);
        (self.history, self.fenced, self.stamps) = (None, Revision(0), Stamps::default());
        // A backup of `default` holds no other keyspace, so clear their table. A keyspace that
        // still has its files adds itself again.
        self.keyspaces = Keyspaces::default();
        let hash = self.mvcc.hash_now();
        self.seed_rolling_hash(hash.hash);
        hash
    }

    /// Jumps to `revision` and compacts at `compacted`, outside of any log.
    ///
    /// # Errors
    /// `revision` is below the current one or too large, or `compacted` is above it.
    pub fn fence_offline(&mut self, revision: Revision, compacted: Revision) -> Result<(), String> {
        let is_in_range = revision.0.cast_unsigned() <= COUNTER_MAX / 2;
        if !is_in_range || revision < self.mvcc.revision() || compacted > revision {
            return Err(format!(
                "cannot move from revision {} to {revision}",
                self.mvcc.revision()
            ));
        }
        self.mvcc.fence(revision, compacted);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::mvcc::{Builder, Change, Kind};

    fn converted_at(index: u64, mvcc: Mvcc) -> (State, Vec<String>) {
        let foreign = ForeignState { mvcc, applied: RaftIndex(index), ..ForeignState::default() };
        foreign.into_state().unwrap()
    }

    fn with_key(lease: i64) -> Mvcc {
        let mut builder = Builder::new(Revision(2), Revision::NEVER).unwrap();
        let (main, lease) = (Revision(2), LeaseId(lease));
        let (kind, key, value) = (Kind::Put, b"k", b"");
        builder
            .push(Change { main, sub: 0, kind, create: main, version: 1, lease, key, value })
            .unwrap();
        builder.finish()
    }

    /// One member is converted from etcd before it applies etcd's last entries, and one after. Once
    /// the state hash is seeded, their states must be equal. A third member has other data, and
    /// must get another hash.
    #[test]
    fn members_that_convert_at_different_indexes_agree() {
        let put = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
        let mut behind = converted_at(5, Mvcc::new()).0;
        behind.apply(RaftIndex(6), Term(2), &Command::placeholder()).unwrap();
        behind.apply(RaftIndex(7), Term(2), &put).unwrap();
        let mut states = [behind, converted_at(7, with_key(0)).0, converted_at(7, Mvcc::new()).0];
        for state in &mut states {
            assert_eq!(state.rolling_hash(), RollingHash::UNSEEDED);
            state.apply(RaftIndex(8), Term(3), &Command::Nothing).unwrap();
            state.apply(RaftIndex(9), Term(3), &put).unwrap();
        }
        assert_eq!(states[0].export_metadata(), states[1].export_metadata());
        assert_ne!(states[0].rolling_hash(), states[2].rolling_hash());
    }

    /// The key keeps its lease id, so the hash of the store is still etcd's.
    #[test]
    fn a_missing_lease_never_expires() {
        let (state, warnings) = converted_at(5, with_key(0x77));
        state.check();
        assert_eq!(state.leases.get(LeaseId(0x77)).unwrap().ttl_s(), LEASE_TTL_S_MAX);
        assert!(warnings[0].contains("such as 77"), "{warnings:?}");
    }
}
