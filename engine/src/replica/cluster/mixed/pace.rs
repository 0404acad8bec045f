//! Keeps this member's clients from writing faster than etcd's members apply.
//!
//! Raft waits for a member's log, not for its state. A client of etcd waits for that state too, and
//! so slows down by itself. Here a window does that: it refills when etcd has caught up.
//!
//! A member that does not catch up in time is passed over, so a stalled etcd slows an import but
//! stops no write. A load below one window in that time never waits.

use std::cell::Cell;
use std::rc::Rc;

use ringbolt_io::local::Notify;
use ringbolt_proto::etcdserverpb::TxnRequest;
use ringbolt_proto::etcdserverpb::request_op::Request;

use super::calls::await_applied;
use crate::limits::{ETCD_APPLY_STEP_BYTES, ETCD_APPLY_WAIT_MAX, ETCD_APPLY_WINDOW_STEPS};
use crate::replica::Replica;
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

    fn is_refill_due(&self) -> bool {
        self.steps.get() >= ETCD_APPLY_WINDOW_STEPS / 4
    }
}

/// The operations of the longer branch, at any depth.
fn operations(txn: &TxnRequest) -> usize {
    let count = |request: &Request| match request {
        Request::RequestTxn(nested) => operations(nested),
        _ => 1,
    };
    let branches = [&txn.success, &txn.failure].into_iter();
    branches.map(|ops| ops.iter().flat_map(|op| &op.request).map(count).sum()).max().unwrap_or(0)
}

/// The task that refills the window.
pub(super) async fn refill(replica: Rc<Replica>) {
    let (window, network) = (&replica.cluster.mixed.window, &replica.cluster.network);
    loop {
        while !window.is_refill_due() {
            window.refill_due.notified().await;
        }
        let (steps, mut voters) = (window.steps.get(), replica.etcd_members());
        voters.retain(|id| replica.members().voters().any(|voter| voter.id == *id));
        let caught_up = async {
            for id in voters.into_iter().filter(|id| network.active_since(*id).is_some()) {
                await_applied(network, id).await;
            }
        };
        replica.io.timeout(ETCD_APPLY_WAIT_MAX, caught_up).await;
        window.steps.update(|spent| spent - steps);
        replica.signals.room.notify();
    }
}
