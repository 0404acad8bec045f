//! How the releases of etcd 3.6 and 3.7 differ when they apply a transaction.
//!
//! How etcd applies an entry depends on its release, which the log does not name. So an entry whose
//! effect can differ is *marked* with the *dialect* of the etcd that it came from, before it is
//! stored. Every replay and every backup then has the same result. Without a mark, the cluster
//! version decides.
//!
//! A mark is the field `ENVELOPE` as a number, ahead of etcd's bytes. Any reader can skip it.

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{RequestOp, TxnRequest};

use crate::auth::Principal;
use crate::error::Reason;
use crate::state::format::COMMAND_HEADER_SIZE;
use crate::state::{Command, Form, LogEntry, State};

/// The protobuf key of a mark. One byte with these flags follows.
const MARK_KEY: [u8; 2] = [0x80, 0x7d];
/// Only the member that received a transaction from the client runs its outermost ranges. The
/// others skip them, and so miss their errors.
const SKIPS_RANGES: u8 = 1;
/// A nested transaction needs no permission.
const TRUSTS_NESTED: u8 = 2;
/// A put needs no permission for its `lease` and `prev_kv`.
const TRUSTS_PUT_OPTIONS: u8 = 4;
/// A nested put is applied despite the alarm NOSPACE.
const NESTED_IS_FREE: u8 = 8;

/// The checks that a release of etcd lacks. The default lacks none, as this engine does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dialect(u8);

impl Dialect {
    /// The dialect of the etcd release `version`.
    ///
    /// # Errors
    /// That release cannot be in one cluster with this engine. The text has the next step.
    pub fn of_release(version: &str) -> Result<Dialect, String> {
        let mut parts = version.split(['.', '-', '+']).map(|part| part.parse::<u32>().ok());
        let mut next = || parts.next().flatten();
        if let (Some(3), Some(minor @ (6 | 7)), Some(patch)) = (next(), next(), next()) {
            return Ok(Dialect::of(minor, patch));
        }
        Err(format!(
            "it runs etcd {:.32}, and only 3.6 and 3.7 can be in one cluster with Ringbolt; run \
             one of those there, or stop etcd on every member and start Ringbolt on each",
            version.escape_debug().to_string()
        ))
    }

    /// The dialect of etcd 3.`minor`.`patch`. The suite `mixed` checks this table.
    pub(crate) fn of(minor: u32, patch: u32) -> Dialect {
        Dialect(match (minor, patch) {
            (..=6, ..=8) => SKIPS_RANGES | NESTED_IS_FREE | TRUSTS_PUT_OPTIONS | TRUSTS_NESTED,
            (..=6, ..=10) => SKIPS_RANGES | NESTED_IS_FREE | TRUSTS_PUT_OPTIONS,
            (..=6, ..=13) => SKIPS_RANGES | NESTED_IS_FREE,
            (..=6, _) => SKIPS_RANGES,
            (7, 0) => NESTED_IS_FREE,
            _ => 0,
        })
    }

    /// The dialect of an entry without a mark. Members of 3.6 report 3.5 during a downgrade.
    pub(super) fn of_cluster(version: &str) -> Dialect {
        let is_old = ["3.4.", "3.5.", "3.6."].iter().any(|minor| version.starts_with(minor));
        Dialect(if is_old { SKIPS_RANGES } else { 0 })
    }

    pub(crate) fn skips_ranges(self) -> bool {
        self.has(SKIPS_RANGES)
    }

    fn has(self, flags: u8) -> bool {
        self.0 & flags != 0
    }

    /// Marks a stored entry of etcd's log, if it needs a mark and has none.
    #[must_use]
    pub fn mark(self, stored: Bytes) -> Bytes {
        match LogEntry::decode(stored.clone()) {
            Ok(LogEntry { principal, form: Form::Etcd(entry) }) => {
                self.mark_decoded(stored, &principal, &entry.command)
            }
            _ => stored,
        }
    }

    /// Like `mark`, for an entry that is known to hold `command`.
    pub(crate) fn mark_decoded(
        self,
        stored: Bytes,
        caller: &Principal,
        command: &Command,
    ) -> Bytes {
        let (header, body) = stored.split_at(COMMAND_HEADER_SIZE);
        match command {
            Command::Txn(txn) if can_differ(caller, txn) && split_mark(body).0.is_none() => {
                [header, &MARK_KEY, &[self.0], body].concat().into()
            }
            _ => stored,
        }
    }

    /// Removes from `txn` the parts for which this dialect checks no permission.
    fn keep_checked(self, txn: &mut TxnRequest) {
        for branch in [&mut txn.success, &mut txn.failure] {
            branch.retain(|op| !(self.has(TRUSTS_NESTED) && is_nested(op)));
            for request in branch.iter_mut().flat_map(|op| &mut op.request) {
                match request {
                    Request::RequestPut(put) => (put.lease, put.prev_kv) = (0, false),
                    Request::RequestTxn(nested) => self.keep_checked(nested),
                    _ => {}
                }
            }
        }
    }
}

/// Splits the body of a stored entry into its mark and etcd's bytes.
#[inline]
pub(super) fn split_mark(body: &[u8]) -> (Option<Dialect>, &[u8]) {
    match body.strip_prefix(&MARK_KEY) {
        Some([flags @ ..0x80, data @ ..]) => (Some(Dialect(*flags)), data),
        _ => (None, body),
    }
}

/// Whether etcd's releases may apply `txn` differently. False for all that Kubernetes sends.
fn can_differ(caller: &Principal, txn: &TxnRequest) -> bool {
    let is_user = matches!(caller, Principal::User { .. });
    txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).any(|it| match it {
        Request::RequestTxn(_) => true,
        Request::RequestRange(range) => is_user || range.revision != 0,
        Request::RequestPut(put) => is_user && (put.lease != 0 || put.prev_kv),
        Request::RequestDeleteRange(_) => false,
    })
}

fn is_nested(op: &RequestOp) -> bool {
    matches!(op.request, Some(Request::RequestTxn(_)))
}

impl State {
    /// Checks the alarms and the permissions as an etcd of `dialect` does at apply.
    pub(crate) fn check_as(
        &self,
        dialect: Dialect,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Reason> {
        let (alarms, rights) = (self.check_alarms(command), self.authorize(principal, command));
        let Command::Txn(txn) = command else { return alarms.and(rights) };
        let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
        let is_free = alarms == Err(Reason::NoSpace)
            && dialect.has(NESTED_IS_FREE)
            && !txn.success.iter().chain(&txn.failure).any(is_put);
        if !is_free {
            alarms?;
        }
        if rights.is_ok() || !dialect.has(TRUSTS_PUT_OPTIONS) {
            return rights;
        }
        let mut checked = txn.clone();
        dialect.keep_checked(&mut checked);
        if checked == TxnRequest::default() {
            Ok(())
        } else {
            self.authorize_txn(principal, &checked)
        }
    }
}
