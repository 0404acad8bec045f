//! Lets deletes through when the disk is too full for a checkpoint.
//!
//! Normally a checkpoint frees WAL space. If the store has grown so large that no checkpoint fits,
//! only deletes and a compaction can shrink it, but they need WAL space too. So the WAL borrows
//! segments from the space that is reserved for the next checkpoint, which is too small to be
//! useful anyway.
//!
//! The deletes have to win back the space of every borrowed segment. A delete that frees less space
//! than it takes in the WAL may therefore use only the first borrowed segment. A compaction of the
//! deleted keys makes up for that segment.

use std::cell::Cell;
use std::ops::ControlFlow;

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, RequestOp};

use crate::limits::DELETE_WORTHWHILE_BYTES;
use crate::mvcc::{KeyRange, Mvcc, VersionRef};
use crate::state::quota::frees_space;
use crate::state::{Command, State};
use crate::types::LeaseId;
use crate::wal::Wal;

/// The segments that the WAL has borrowed from the checkpoint reserve.
#[derive(Default)]
pub(in crate::replica) struct Loan {
    /// The number of borrowed segments. `None` while a checkpoint fits on the disk.
    segments: Cell<Option<u32>>,
    /// The size of an entry that waits for another segment.
    wanted_bytes: Cell<Option<usize>>,
}

impl Loan {
    /// The number of borrowed segments; `None` unless a checkpoint waits for disk space.
    #[inline]
    pub(in crate::replica) fn segments(&self) -> Option<u32> {
        self.segments.get()
    }

    /// Asks for a segment that holds an entry of `bytes`, in case no checkpoint fits.
    pub(in crate::replica) fn request(&self, bytes: usize) {
        self.wanted_bytes.set(Some(bytes));
    }

    /// Lends the WAL a segment, if one was requested. The caller has found that no checkpoint fits,
    /// and none is being written.
    pub(in crate::replica) async fn grant(&self, wal: &Wal) {
        let before = self.segments().unwrap_or(0);
        self.segments.set(Some(before));
        if let Some(bytes) = self.wanted_bytes.take()
            && wal.borrow_segment(bytes).await
        {
            self.segments.set(Some(before + 1));
            // Drop the request that the same entry may have repeated during the wait.
            self.wanted_bytes.set(None);
        }
    }

    /// Resets the count on a follower. It has no choice in what it stores, so its borrowed segments
    /// must not count against it when it leads later.
    pub(in crate::replica) fn forgive(&self) {
        self.segments.update(|segments| segments.map(|_| 0));
    }

    /// Ends the loan, because a checkpoint fits again.
    pub(in crate::replica) fn end(&self) {
        self.segments.set(None);
    }
}

/// Whether `command` deletes keys, but too few to make up for its own space in the WAL.
pub(in crate::replica) fn frees_little(state: &State, command: &Command) -> bool {
    let mut freed = Freed { mvcc: &state.mvcc, bytes: 0 };
    let counted = match command {
        Command::DeleteRange(delete) => freed.range(delete),
        Command::Txn(txn) if !frees_space(command) => freed.ops(&txn.success),
        Command::LeaseRevoke(revoke) => freed.lease(state, LeaseId(revoke.id)),
        _ => return false,
    };
    counted.is_continue()
}

/// Adds up the stored size of keys, and breaks off at `DELETE_WORTHWHILE_BYTES`.
struct Freed<'a> {
    mvcc: &'a Mvcc,
    bytes: usize,
}

impl Freed<'_> {
    fn add(&mut self, version: VersionRef<'_>) -> ControlFlow<()> {
        self.bytes += version.key.len() + version.value.stored_len();
        self.is_enough()
    }

    fn is_enough(&self) -> ControlFlow<()> {
        match self.bytes >= DELETE_WORTHWHILE_BYTES {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    fn range(&mut self, delete: &DeleteRangeRequest) -> ControlFlow<()> {
        let (mvcc, range) = (self.mvcc, KeyRange::from_wire(&delete.key, &delete.range_end));
        mvcc.visit(&range, mvcc.revision(), &mut |version| self.add(version));
        self.is_enough()
    }

    fn ops(&mut self, ops: &[RequestOp]) -> ControlFlow<()> {
        ops.iter().try_for_each(|op| match &op.request {
            Some(Request::RequestDeleteRange(delete)) => self.range(delete),
            Some(Request::RequestTxn(nested)) => self.ops(&nested.success),
            _ => ControlFlow::Continue(()),
        })
    }

    fn lease(&mut self, state: &State, id: LeaseId) -> ControlFlow<()> {
        let mvcc = self.mvcc;
        let keys = state.leases.get(id).into_iter().flat_map(|lease| lease.keys().iter());
        keys.filter_map(|key| mvcc.version(key, mvcc.revision())).try_for_each(|it| self.add(it))
    }
}
