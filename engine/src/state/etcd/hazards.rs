//! The requests on which etcd's members panic, or disagree with each other (X3).

use ringbolt_proto::authpb::Permission;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{AlarmType, RequestOp, TxnRequest};

use super::Dialect;
use crate::auth::{AuthChange, Principal, joined_type};
use crate::error::Reason;
use crate::limits::ETCD_NAME_BYTES_MAX;
use crate::state::{Command, State};

impl State {
    /// Whether a member may run an etcd older than 3.7. A cluster has no version, or 3.0, until its
    /// leader has seen all members, so that counts as old too.
    fn may_be_before_etcd_3_7(&self) -> bool {
        !self.cluster_version.starts_with("3.7.")
    }

    /// Like `check_as`, but as on an etcd member that did not receive the request from the client.
    /// Such a member may skip the transaction's ranges, so they are removed from `command` where
    /// their errors could keep the writes from being applied.
    pub(super) fn check_as_bystander(
        &self,
        dialect: Dialect,
        principal: &Principal,
        command: &mut Command,
    ) -> Result<(), Reason> {
        let checked = self.check_as(dialect, principal, command);
        let Command::Txn(txn) = &*command else { return checked };
        if !dialect.skips_ranges() || (checked.is_ok() && !reads_a_revision(txn)) {
            return checked;
        }
        let skipped = Command::Txn(without_ranges(txn.clone()));
        let checked = self.check_as(dialect, principal, &skipped);
        if reads_a_revision(txn) {
            *command = skipped;
        }
        checked
    }

    /// Gives `granted` the type that has the same effect as in etcd. etcd replaces only the first
    /// permission with a given key. If a later one has the same range, it adds the new one beside
    /// it, so that the role keeps the rights of both.
    pub(super) fn widen_grant(&self, role: &str, granted: &mut Permission) {
        let of_key = self.auth.role(role).into_iter().flatten().filter(|it| it.key == granted.key);
        if let Some(kept) = of_key.skip(1).find(|it| it.range_end == granted.range_end) {
            granted.perm_type = joined_type(kept.perm_type, granted.perm_type);
        }
    }

    /// Checks a command before it is proposed to a mixed cluster. Returns the principal to log.
    ///
    /// # Errors
    /// `UnsafeForEtcd`, `Mixed`, or the refusal of a caller that etcd does not check at apply.
    pub(crate) fn admit_for_etcd(
        &self,
        principal: Principal,
        command: &Command,
    ) -> Result<Principal, Reason> {
        let is_safe = match command {
            Command::Txn(txn) if self.may_be_before_etcd_3_7() && reads_a_revision(txn) => false,
            Command::Txn(txn) => !reuses_a_deleted_key(txn),
            Command::Alarm(alarm) => {
                alarm.action != AlarmAction::Activate as i32
                    || AlarmType::try_from(alarm.alarm).is_ok()
            }
            Command::Auth(
                AuthChange::UserAdd { user: name, .. } | AuthChange::RoleAdd { role: name },
            ) => name.len() <= ETCD_NAME_BYTES_MAX,
            _ => true,
        };
        if !is_safe || (self.auth.check_admin(&principal).is_err() && has_inverted_range(command)) {
            return Err(Reason::UnsafeForEtcd);
        }
        match (command, principal) {
            (Command::Txn(txn), caller)
                if self.may_be_before_etcd_3_7() && has_outer_range(txn) =>
            {
                self.authorize(&caller, command)?;
                // Log at most the current auth revision. Any later change of permissions then fails
                // the transaction on every member, not only on those that check its ranges.
                Ok(match caller {
                    Principal::User { name, revision } => {
                        Principal::User { name, revision: revision.min(self.auth.revision()) }
                    }
                    other => other,
                })
            }
            (Command::Compact(_) | Command::LeaseGrant(_) | Command::Alarm(_), caller)
            | (Command::LeaseRevoke(_), caller @ Principal::Anonymous) => {
                self.authorize(&caller, command).map(|()| caller)
            }
            (_, caller) => Ok(caller),
        }
    }
}

/// Whether the command has a range that ends before it begins. Whether etcd permits one depends on
/// the shape of its tree of permissions, so members could disagree.
fn has_inverted_range(command: &Command) -> bool {
    let is_inverted = |key: &[u8], end: &[u8]| !end.is_empty() && end != [0] && end <= key;
    let mut pending = match command {
        Command::DeleteRange(delete) => return is_inverted(&delete.key, &delete.range_end),
        Command::Txn(txn) => vec![txn],
        _ => return false,
    };
    let mut is_found = false;
    while let Some(txn) = pending.pop() {
        is_found |= txn.compare.iter().any(|it| is_inverted(&it.key, &it.range_end));
        for request in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
            match request {
                Request::RequestRange(it) => is_found |= is_inverted(&it.key, &it.range_end),
                Request::RequestDeleteRange(it) => is_found |= is_inverted(&it.key, &it.range_end),
                Request::RequestTxn(nested) => pending.push(nested),
                Request::RequestPut(_) => {}
            }
        }
    }
    is_found
}

fn is_range(op: &RequestOp) -> bool {
    matches!(op.request, Some(Request::RequestRange(_)))
}

/// `txn` without its outermost ranges.
pub(crate) fn without_ranges(mut txn: TxnRequest) -> TxnRequest {
    txn.success.retain(|op| !is_range(op));
    txn.failure.retain(|op| !is_range(op));
    txn
}

fn has_outer_range(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(is_range)
}

fn reads_a_revision(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.revision != 0))
}

/// Whether a put with `ignore_value` or `ignore_lease` may follow an open-ended delete that covers
/// its key. etcd overlooks that conflict, and the put then finds no key to take its value or lease
/// from.
fn reuses_a_deleted_key(txn: &TxnRequest) -> bool {
    let (mut pending, mut lowest, mut reused) = (vec![txn], None::<&[u8]>, None::<&[u8]>);
    while let Some(txn) = pending.pop() {
        for request in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
            match request {
                Request::RequestDeleteRange(delete) if delete.range_end[..] == [0] => {
                    lowest = Some(lowest.unwrap_or(&delete.key).min(&delete.key));
                }
                Request::RequestPut(put) if put.ignore_lease || put.ignore_value => {
                    reused = reused.max(Some(&put.key));
                }
                Request::RequestTxn(nested) => pending.push(nested),
                _ => {}
            }
        }
    }
    lowest.is_some() && reused >= lowest
}
