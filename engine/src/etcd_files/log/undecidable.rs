//! Refuses the transactions whose outcome in etcd 3.4 to 3.6 cannot be told from its files (E4).
//!
//! * Patch releases have added checks, and a directory does not record the patch release.
//! * Only the member whose client waits for a transaction checks its ranges. If one of them fails,
//!   that member writes nothing, and the others write (etcd issue 18667). So does a restarted one.
//!
//! The checks are the permissions for nested transactions and for a put's `lease` and `prev_kv`,
//! and nested puts under `NOSPACE`. 3.4.23 lacks them; 3.5.37 and 3.6.18 have them.

use ringbolt_proto::etcdserverpb::TxnRequest;
use ringbolt_proto::etcdserverpb::request_op::Request;

use crate::auth::{AuthStore, Principal};
use crate::error::Reason;
use crate::state::{Command, Reply, State};

const BY_RELEASE: &str =
    "some releases of this etcd version accept its transaction, and others refuse it";
const BY_MEMBER: &str = "a range of its transaction can fail, and this etcd version then applies \
                         the writes on some members only (`etcdctl endpoint hashkv --cluster` \
                         shows one that differs, which must be replaced)";

/// What the uncommitted entries so far would change about the outcome of the next one.
pub(super) struct Uncommitted {
    auth: AuthStore,
    /// An upper bound on the compacted revision.
    compacted: i64,
}

/// Checks a committed command against the state before it.
pub(super) fn check_before(
    state: &State,
    principal: &Principal,
    command: &Command,
) -> Result<(), String> {
    let Command::Txn(txn) = command else { return Ok(()) };
    let passes = |it: &Command| state.check_alarms(it).and(state.authorize(principal, it)).is_ok();
    if passes(command) {
        return Ok(());
    }
    let early = as_checked_by_early_releases(txn);
    if passes(&Command::Txn(early.clone())) {
        return Err(BY_RELEASE.into());
    }
    let is_denied_only_a_range = passes(&Command::Txn(without_ranges(early)));
    if is_denied_only_a_range && writes(txn) { Err(BY_MEMBER.into()) } else { Ok(()) }
}

/// Checks a committed command by the result of applying it.
pub(super) fn check_after(command: &Command, result: &Result<Reply, Reason>) -> Result<(), String> {
    match (command, result) {
        (Command::Txn(txn), Err(Reason::Compacted | Reason::FutureRevision)) if writes(txn) => {
            Err(BY_MEMBER.into())
        }
        _ => Ok(()),
    }
}

impl Uncommitted {
    /// Starts after the last committed entry, which has led to `state`.
    pub(super) fn after(state: &State) -> Uncommitted {
        Uncommitted { auth: state.auth.clone(), compacted: state.mvcc.compacted().0 }
    }

    /// Checks the next uncommitted command, which other members may have applied. It is not applied
    /// here (E2), so both branches of a transaction count. `state` is left as it was.
    pub(super) fn check(
        &mut self,
        state: &mut State,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), String> {
        std::mem::swap(&mut state.auth, &mut self.auth);
        let checked = check_before(state, principal, command);
        if let Command::Auth(change) = command
            && state.check_alarms(command).and(state.authorize(principal, command)).is_ok()
        {
            let _fails_in_etcd_too = state.auth.apply(change);
        }
        std::mem::swap(&mut state.auth, &mut self.auth);
        checked?;
        let readable = self.compacted..=state.mvcc.revision().0;
        let can_fail = |request: &Request| {
            matches!(request, Request::RequestRange(range)
                if range.revision != 0 && !readable.contains(&range.revision))
        };
        match command {
            Command::Compact(compact) => self.compacted = self.compacted.max(compact.revision),
            Command::Txn(txn) if writes(txn) && has(txn, &can_fail) => return Err(BY_MEMBER.into()),
            _ => {}
        }
        Ok(())
    }
}

/// They ignore nested transactions, and the lease and `prev_kv` of a put.
fn as_checked_by_early_releases(txn: &TxnRequest) -> TxnRequest {
    let mut txn = txn.clone();
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestPut(put)) => (put.lease, put.prev_kv) = (0, false),
            Some(Request::RequestTxn(nested)) => *nested = TxnRequest::default(),
            _ => {}
        }
    }
    txn
}

fn without_ranges(mut txn: TxnRequest) -> TxnRequest {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|op| !matches!(op.request, Some(Request::RequestRange(_))));
    }
    txn
}

fn writes(txn: &TxnRequest) -> bool {
    has(txn, &|request| matches!(request, Request::RequestPut(_) | Request::RequestDeleteRange(_)))
}

/// Whether an operation of either branch, at any depth, is `wanted`.
fn has(txn: &TxnRequest, wanted: &dyn Fn(&Request) -> bool) -> bool {
    let mut requests = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    requests.any(|request| match request {
        Request::RequestTxn(nested) => has(nested, wanted),
        request => wanted(request),
    })
}
