//! Which permissions each command and each read needs. The rules are etcd's.

use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use super::{Command, State};
use crate::auth::KeyAccess::{Read, Write};
use crate::auth::{AuthChange, KeyAccess, Principal, Rights};
use crate::error::Reason;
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
            Command::Put(put) => self.authorize_put(self.auth.rights(principal)?, put),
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
            rights => self.authorize_branches(rights?, txn),
        }
    }

    /// Checks `access` to every key that is attached to one of `leases`. Unknown leases have none.
    ///
    /// # Errors
    /// As [`State::authorize`].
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
        let rights = self.auth.rights(principal);
        let leases = leases.into_iter().filter_map(|id| self.leases.get(id));
        let mut with_keys = leases.filter(|lease| lease.keys().len() > 0);
        with_keys.try_for_each(|lease| rights?.check_each(access, lease.keys()))
    }

    fn authorize_branches(&self, rights: Rights<'_>, txn: &TxnRequest) -> Result<(), Reason> {
        for compare in &txn.compare {
            rights.check(Read, &compare.key, &compare.range_end)?;
        }
        let ops = txn.success.iter().chain(&txn.failure);
        ops.filter_map(|op| op.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(range) => rights.check(Read, &range.key, &range.range_end),
            Request::RequestPut(put) => self.authorize_put(rights, put),
            Request::RequestDeleteRange(delete) => authorize_delete(rights, delete),
            Request::RequestTxn(nested) => self.authorize_branches(rights, nested),
        })
    }

    /// A key on a lease decides who may revoke that lease, so the writer needs all its other keys.
    fn authorize_put(&self, rights: Rights<'_>, put: &PutRequest) -> Result<(), Reason> {
        rights.check(Write, &put.key, &[])?;
        if put.lease != 0
            && let Some(lease) = self.leases.get(LeaseId(put.lease))
        {
            rights.check_each(Write, lease.keys())?;
        }
        if put.prev_kv { rights.check(Read, &put.key, &[]) } else { Ok(()) }
    }
}

fn authorize_delete(rights: Rights<'_>, delete: &DeleteRangeRequest) -> Result<(), Reason> {
    rights.check(Write, &delete.key, &delete.range_end)?;
    if delete.prev_kv { rights.check(Read, &delete.key, &delete.range_end) } else { Ok(()) }
}
