//! Keeps this member's clients from writing faster than etcd's members can apply.
//!
//! Raft waits until a member has stored an entry, but not until it has applied the entry. A client
//! of etcd also waits for etcd to apply its write, and so slows down by itself. A client of
//! Ringbolt would leave etcd further and further behind. So each proposal uses up a part of a
//! *window*, and writes wait while the window is used up. To refill it, this module asks etcd's
//! voters whether they have caught up. It does nothing else outside its own fields.
//!
//! The window also refills after `ETCD_APPLY_WAIT_MAX`, so a stalled etcd slows down a bulk import
//! but blocks no write for good. A load of less than one window in that time never waits.
//!
//! Invariant MF1: a refill gives back only the work that was proposed before etcd was asked.

use std::cell::Cell;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;
use ringbolt_proto::etcdserverpb::TxnRequest;
use ringbolt_proto::etcdserverpb::request_op::Request;

use super::requests::await_applied;
use super::roster::Roster;
use crate::limits::{ETCD_APPLY_STEP_BYTES, ETCD_APPLY_WAIT_MAX, ETCD_APPLY_WINDOW_STEPS};
use crate::peer::{Network, Protocol};
use crate::state::Command;

/// The work that this member has proposed, and that etcd is not known to have done.
#[derive(Default)]
pub(in crate::replica) struct Window {
    steps: Cell<usize>,
    refill_due: Notify,
}

impl Window {
    #[inline]
    pub(in crate::replica) fn has_room(&self) -> bool {
        self.steps.get() < ETCD_APPLY_WINDOW_STEPS
    }

    /// Counts a proposal with this encoded size.
    pub(super) fn spend(&self, command: &Command, bytes: usize) {
        let operations = if let Command::Txn(txn) = command { operations(txn) } else { 1 };
        self.steps.update(|steps| steps + 1 + operations + bytes / ETCD_APPLY_STEP_BYTES);
        if self.is_refill_due() {
            self.refill_due.notify();
        }
    }

    /// Waits until a refill is due and etcd has caught up, and then refills the window.
    pub(super) async fn refill(&self, io: &Io, network: &Network, roster: impl Fn() -> Roster) {
        while !self.is_refill_due() {
            self.refill_due.notified().await;
        }
        let steps = self.steps.get();
        let voters = roster().ids(|it| it.is_voter && it.protocol == Protocol::Etcd);
        let caught_up = async {
            for id in voters.into_iter().filter(|id| network.active_since(*id).is_some()) {
                await_applied(network, id).await;
            }
        };
        io.timeout(ETCD_APPLY_WAIT_MAX, caught_up).await;
        self.steps.update(|spent| spent.checked_sub(steps).expect("MF1: one refill at a time"));
    }

    fn is_refill_due(&self) -> bool {
        self.steps.get() >= ETCD_APPLY_WINDOW_STEPS / 4
    }
}

/// The number of operations in the longer branch, including those of nested transactions.
fn operations(txn: &TxnRequest) -> usize {
    let count = |request: &Request| match request {
        Request::RequestTxn(nested) => operations(nested),
        _ => 1,
    };
    let branches = [&txn.success, &txn.failure].into_iter();
    branches.map(|ops| ops.iter().flat_map(|op| &op.request).map(count).sum()).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::RequestOp;

    use super::*;

    #[test]
    fn operations_and_bytes_fill_the_window() {
        let txn = |request, count| {
            let op = RequestOp { request: Some(request) };
            TxnRequest { success: vec![op.clone()], failure: vec![op; count], compare: vec![] }
        };
        let puts = |count| txn(Request::RequestPut(Default::default()), count);
        let steps = ETCD_APPLY_WINDOW_STEPS;
        // The transaction, its size, and whether there is room and a refill is due after it.
        let rows = [
            (puts(1), 0, (true, false)),
            (puts(steps / 4), 0, (true, true)),
            (puts(steps - 2), 0, (true, true)),
            (puts(steps - 2), ETCD_APPLY_STEP_BYTES, (false, true)),
            (txn(Request::RequestTxn(puts(steps / 2)), 2), 0, (false, true)),
        ];
        for (row, (txn, bytes, expected)) in rows.into_iter().enumerate() {
            let window = Window::default();
            window.spend(&Command::Txn(txn), bytes);
            assert_eq!((window.has_room(), window.is_refill_due()), expected, "row {row}");
        }
    }
}
