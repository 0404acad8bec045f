//! The commands that write keys: put, delete, transaction and revocation. Each runs in slices.
//!
//! Between two slices the state is that of the entry before, to reads and exports alike: the
//! applied index, the rolling hash, the revision and the set of leases change with the last slice.
//! Only the sizes and the keys that are attached to a lease change earlier.

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{LeaseRevokeResponse, TxnRequest};

use super::change::{Change, Progress, ReplyUse, header};
use super::txn::{self, Branch};
use super::{Budget, Command, Reply, State};
use crate::error::Reason;
use crate::types::{LeaseId, RaftIndex};

/// A write between its first slice and its last.
#[derive(Debug)]
pub(super) struct OpenWrite {
    pub(super) index: RaftIndex,
    is_checked: bool,
    branch: Branch,
    progress: Progress,
}

pub(super) fn is_write(command: &Command) -> bool {
    use Command::{DeleteRange, LeaseRevoke, Put, Txn};
    matches!(command, Put(_) | DeleteRange(_) | Txn(_) | LeaseRevoke(_))
}

/// Whether a write that has paused revokes the lease, or may attach a key to it.
fn names_lease(command: &Command, id: LeaseId) -> bool {
    fn attaches(txn: &TxnRequest, id: LeaseId) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestPut(put)) => put.lease == id.0,
            Some(Request::RequestTxn(nested)) => attaches(nested, id),
            _ => false,
        })
    }
    match command {
        Command::Txn(txn) => attaches(txn, id),
        Command::LeaseRevoke(request) => request.id == id.0,
        _ => false,
    }
}

impl OpenWrite {
    #[inline]
    pub(super) fn new(state: &State, index: RaftIndex, reply: ReplyUse) -> OpenWrite {
        let mut progress = Progress::new(state.rolling_hash, reply);
        progress.rolling_hash.index(index);
        OpenWrite { index, is_checked: false, branch: Branch::default(), progress }
    }

    /// Runs one slice of `command`. Returns the result after the last.
    #[inline]
    pub(super) fn slice(
        &mut self,
        state: &mut State,
        command: &Command,
        mut left: Budget,
    ) -> Option<Result<Reply, Reason>> {
        let result = match self.check(state, command, &mut left)? {
            Ok(()) => {
                let Some(reply) = self.run(state, command, left) else {
                    state.leases.settle(|id| names_lease(command, id));
                    return None;
                };
                Ok(reply)
            }
            Err(reason) => Err(reason),
        };
        state.rolling_hash = self.progress.rolling_hash;
        Some(result)
    }

    fn check(
        &mut self,
        State { mvcc, leases, .. }: &State,
        command: &Command,
        left: &mut Budget,
    ) -> Option<Result<(), Reason>> {
        let checked = match command {
            _ if self.is_checked => Ok(()),
            Command::Put(request) => txn::check_put(mvcc, leases, request),
            Command::Txn(request) => {
                txn::choose(mvcc, request, &mut self.branch, left)?;
                txn::check(mvcc, leases, request, &self.branch)
            }
            Command::LeaseRevoke(request) if leases.contains(LeaseId(request.id)) => {
                self.progress.rolling_hash.revoke(LeaseId(request.id));
                Ok(())
            }
            Command::LeaseRevoke(_) => Err(Reason::LeaseNotFound),
            _ => Ok(()),
        };
        self.is_checked = true;
        Some(checked)
    }

    fn run(&mut self, state: &mut State, command: &Command, left: Budget) -> Option<Reply> {
        let mut change = Change::new(state, &mut self.progress, left);
        let mut reply = match command {
            Command::Put(request) => Reply::Put(change.put(request)),
            Command::DeleteRange(request) => Reply::DeleteRange(change.delete_range(request)?),
            Command::Txn(request) => {
                Reply::Txn(txn::apply(&mut change, request, &mut self.branch)?)
            }
            Command::LeaseRevoke(request) => {
                change.revoke(LeaseId(request.id))?;
                Reply::LeaseRevoke(LeaseRevokeResponse::default())
            }
            other => unreachable!("{other:?} is no write"),
        };
        let header = header(change.finish());
        match &mut reply {
            Reply::Txn(response) => response.header = header,
            Reply::LeaseRevoke(response) => response.header = header,
            _ => {}
        }
        Some(reply.lacking(std::mem::take(&mut self.progress.deferred)))
    }
}
