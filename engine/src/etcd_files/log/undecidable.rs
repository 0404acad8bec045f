//! Refuses the transactions whose outcome in etcd 3.4 to 3.7 cannot be told from its files (EL4).
//!
//! * Patch releases have added checks (`Dialect`), and a directory does not record which ran.
//! * Before 3.7, only the member whose client waits for a transaction checks its ranges. If one
//!   fails, that member writes nothing, and the others write (etcd issue 18667). So does a
//!   restarted one.

use ringbolt_proto::etcdserverpb::TxnRequest;
use ringbolt_proto::etcdserverpb::request_op::Request;

use crate::auth::{AuthStore, Principal};
use crate::error::Reason;
use crate::state::etcd::{Dialect, without_ranges};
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

/// Checks a committed command against the state before it. `earliest` is the dialect of the first
/// release of the directory's version.
pub(super) fn check_before(
    earliest: Dialect,
    state: &State,
    principal: &Principal,
    command: &Command,
) -> Result<(), String> {
    let Command::Txn(txn) = command else { return Ok(()) };
    let passes = |dialect, it: &Command| state.check_as(dialect, principal, it).is_ok();
    if passes(Dialect::default(), command) {
        return Ok(());
    }
    if passes(earliest, command) {
        return if writes(txn) { Err(BY_RELEASE.into()) } else { Ok(()) };
    }
    let is_denied_only_a_range =
        earliest.skips_ranges() && passes(earliest, &Command::Txn(without_ranges(txn.clone())));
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
    /// here (EL2), so both branches of a transaction count. `state` is left as it was.
    pub(super) fn check(
        &mut self,
        state: &mut State,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), String> {
        std::mem::swap(&mut state.auth, &mut self.auth);
        let checked = check_before(Dialect::of(6, 0), state, principal, command);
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
