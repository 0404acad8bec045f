//! Which permissions each command and each read needs. The rules are etcd's.

use std::collections::BTreeSet;

use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use super::{Command, State};
use crate::auth::KeyAccess::{Read, Write};
use crate::auth::{AuthChange, KeyAccess, Principal, Rights};
use crate::error::Reason;
use crate::lease::Lease;
use crate::types::LeaseId;

impl State {
    /// Checks that `principal` may run `command` on this state.
    ///
    /// # Errors
    /// `UserEmpty`, `UserNotFound`, `AuthOldRevision`, `PermissionDenied`.
    #[inline]
    pub fn authorize(&self, principal: &Principal, command: &Command) -> Result<(), Reason> {
        if self.auth.is_enabled() { self.authorize_command(principal, command) } else { Ok(()) }
    }

    fn authorize_command(&self, principal: &Principal, command: &Command) -> Result<(), Reason> {
        match command {
            Command::Put(put) => {
                let rights = self.auth.rights(principal)?;
                authorize_put(rights, put)?;
                self.authorize_attaching(rights, lease_of(put))
            }
            Command::DeleteRange(delete) => authorize_delete(self.auth.rights(principal)?, delete),
            Command::Txn(txn) => self.authorize_txn(principal, txn),
            Command::LeaseGrant(_) => self.auth.check_authenticated(principal),
            Command::LeaseRevoke(revoke) => {
                self.authorize_leases(principal, Write, [LeaseId(revoke.id)])
            }
            Command::Alarm(alarm) if alarm.action == AlarmAction::Get as i32 => {
                self.auth.check_authenticated(principal)
            }
            Command::Auth(AuthChange::Authenticate { .. }) => Ok(()),
            Command::Compact(_) | Command::Alarm(_) | Command::Auth(_) => {
                self.auth.check_admin(principal)
            }
            // Only members propose these. Raft acts on a membership change before it is applied, so
            // the server checks the client that asks for one.
            Command::Nothing
            | Command::Fence { .. }
            | Command::MemberAttributes { .. }
            | Command::Membership(_)
            | Command::ClusterVersion(_)
            | Command::MemberChange(_)
            | Command::MemberList(_)
            | Command::FormatLevel(_)
            | Command::History { .. }
            | Command::Leader(_)
            | Command::Keyspace(_)
            | Command::Refused(_)
            | Command::LeaseRenewed(_)
            | Command::Finish
            | Command::Downgrade(_) => Ok(()),
        }
    }

    /// Checks that `principal` may read or watch a range, given as in a request.
    ///
    /// # Errors
    /// As [`State::authorize`].
    pub fn authorize_read(
        &self,
        principal: &Principal,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Reason> {
        self.auth.rights(principal)?.check(Read, key, range_end)
    }

    /// Checks the compares and the operations of both branches, whichever of them would run.
    ///
    /// # Errors
    /// As [`State::authorize`].
    pub fn authorize_txn(&self, principal: &Principal, txn: &TxnRequest) -> Result<(), Reason> {
        let is_empty = txn.compare.is_empty() && txn.success.is_empty() && txn.failure.is_empty();
        match self.auth.rights(principal) {
            // An empty transaction needs no permission, but a stale token is still reported.
            Err(Reason::UserEmpty | Reason::PermissionDenied) if is_empty => Ok(()),
            Err(reason) => Err(reason),
            Ok(rights) => {
                let mut leases = BTreeSet::new();
                authorize_branches(rights, txn, &mut leases)?;
                self.authorize_attaching(rights, leases)
            }
        }
    }

    /// Checks that the caller may write every key that is already attached to `leases`. Attaching a
    /// key needs that, because it changes who may revoke the lease.
    fn authorize_attaching(
        &self,
        rights: Rights<'_>,
        leases: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), Reason> {
        let mut leases = leases.into_iter().filter_map(|id| self.leases.get(id));
        leases.try_for_each(|lease| rights.check_each(Write, lease.keys()))
    }

    /// Checks `access` to every key that is attached to one of `leases`. Unknown leases have none.
    ///
    /// # Errors
    /// As [`State::authorize`], and `Timeout` if that depends on keys that are unloaded.
    pub fn authorize_leases(
        &self,
        principal: &Principal,
        access: KeyAccess,
        leases: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), Reason> {
        self.auth.check_authenticated(principal)?;
        if self.auth.check_admin(principal).is_ok() {
            return Ok(());
        }
        self.mvcc.check_revision(0)?;
        let rights = self.auth.rights(principal);
        let leases = leases.into_iter().filter_map(|id| self.leases.get(id));
        let mut with_keys = leases.map(Lease::keys).filter(|keys| !keys.is_empty());
        with_keys.try_for_each(|keys| rights?.check_each(access, keys))
    }
}

/// Adds the leases that the puts name to `leases`, so that each has to be checked only once.
fn authorize_branches(
    rights: Rights<'_>,
    txn: &TxnRequest,
    leases: &mut BTreeSet<LeaseId>,
) -> Result<(), Reason> {
    for compare in &txn.compare {
        rights.check(Read, &compare.key, &compare.range_end)?;
    }
    let ops = txn.success.iter().chain(&txn.failure);
    ops.filter_map(|op| op.request.as_ref()).try_for_each(|request| match request {
        Request::RequestRange(range) => rights.check(Read, &range.key, &range.range_end),
        Request::RequestPut(put) => {
            leases.extend(lease_of(put));
            authorize_put(rights, put)
        }
        Request::RequestDeleteRange(delete) => authorize_delete(rights, delete),
        Request::RequestTxn(nested) => authorize_branches(rights, nested, leases),
    })
}

fn lease_of(put: &PutRequest) -> Option<LeaseId> {
    (put.lease != 0).then_some(LeaseId(put.lease))
}

fn authorize_put(rights: Rights<'_>, put: &PutRequest) -> Result<(), Reason> {
    rights.check(Write, &put.key, &[])?;
    if put.prev_kv { rights.check(Read, &put.key, &[]) } else { Ok(()) }
}

fn authorize_delete(rights: Rights<'_>, delete: &DeleteRangeRequest) -> Result<(), Reason> {
    rights.check(Write, &delete.key, &delete.range_end)?;
    if delete.prev_kv { rights.check(Read, &delete.key, &delete.range_end) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::authpb::Permission;
    use ringbolt_proto::etcdserverpb::RequestOp;

    use super::*;
    use crate::auth::ROOT;
    use crate::state::StateConfig;

    /// A transaction with many puts on one large lease is authorized quickly. Looking at each key
    /// of the lease for each put would take 2.5 billion steps here.
    #[test]
    fn many_puts_on_a_large_lease() {
        const COUNT: usize = 50_000;
        let mut state = State::new(StateConfig::default());
        let grant = |key: &'static str, end: &'static str| AuthChange::RoleGrantPermission {
            role: "ada".into(),
            permission: Permission { perm_type: 1, key: key.into(), range_end: end.into() },
        };
        let mut changes = vec![AuthChange::RoleAdd { role: "ada".into() }];
        for name in [ROOT, "ada"] {
            changes.push(AuthChange::UserAdd { user: name.into(), password_hash: None });
            changes.push(AuthChange::UserGrantRole { user: name.into(), role: name.into() });
        }
        changes.extend([grant("a", "b"), grant("y", "z"), AuthChange::Enable]);
        changes.iter().for_each(|change| state.auth.apply(change).unwrap());
        state.leases.grant(LeaseId(1), 60).unwrap();
        (0..COUNT).for_each(|n| state.leases.attach(LeaseId(1), format!("a{n}").as_bytes()));
        state.leases.attach(LeaseId(1), b"y");
        let put = PutRequest { key: "a".into(), lease: 1, ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }; COUNT];
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let ada = Principal::user("ada".into(), state.auth.revision());
        assert_eq!(state.authorize_txn(&ada, &txn), Ok(()));
        state.leases.attach(LeaseId(1), b"b");
        assert_eq!(state.authorize_txn(&ada, &txn), Err(Reason::PermissionDenied));
        // When the keys are unloaded, the lease must not pass the check as if it had none.
        state.unload();
        assert_eq!(state.authorize_leases(&ada, Write, [LeaseId(1)]), Err(Reason::Timeout));
    }
}
