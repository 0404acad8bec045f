//! The most common read, one key at the current revision, without a task of its own.
//!
//! Gets that need a read barrier wait for it in batches. One that turns out to be denied, large,
//! slow or cancelled continues in `kv::read_range`, which alone decides on errors.
//!
//! - GB1 A batch asks for its read barrier only after its last get has joined, so the barrier
//!   begins after all of its gets have arrived.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::RangeRequest;

use super::{Keyspace, access, kv, range, run};
use crate::codec::grpc::Status;
use crate::limits::{GETS_PER_BATCH_MAX, TASK_BYTES};
use crate::rpc::{Call, error};

/// A `KV/Range` call with its decoded request.
pub(super) struct Read {
    pub call: Call,
    pub request: RangeRequest,
    pub started: MonoTime,
}

/// The batch that gets can still join, because its task has not run yet.
#[derive(Default)]
pub(super) struct OpenBatch(RefCell<Option<Rc<RefCell<Vec<Read>>>>>);

impl Read {
    /// Responds to a valid get from the local state. `indexed` is the time at which its read
    /// barrier ended, or its start if it needed none. Returns the read instead if it is denied or
    /// its response is large, and so needs the general path.
    #[inline]
    pub fn try_respond(self, keyspace: &Keyspace, indexed: MonoTime) -> Option<Read> {
        if access::check(keyspace, &self.call, kv::may_read(&self.request)).is_err() {
            return Some(self);
        }
        let latest = range::read_latest_key(&keyspace.replica.state(), &self.request);
        match latest {
            Some((mut response, deferred)) if !range::is_large(&response, &deferred) => {
                keyspace.counts.ranges.increment();
                if self.request.limit == 1 && response.kvs.is_empty() {
                    let (client, key) = (&self.call.client, &self.request.key);
                    let revision = keyspace.replica.state().mvcc.revision();
                    keyspace.watch_clients.note_revision_read(client, key, revision);
                }
                keyspace.fill_header(&mut response.header);
                self.call.responder.mark_read(&keyspace.io, self.started, indexed);
                range::respond_small(self.call, response, deferred);
                None
            }
            _ => Some(self),
        }
    }

    /// Takes the general path. `barrier` is the outcome of the read barrier, if that is over.
    pub fn run(self, keyspace: &Rc<Keyspace>, barrier: Option<Result<(), Status>>) {
        run(keyspace, "range", kv::read_range(keyspace.clone(), self, barrier));
    }

    /// Adds a valid get to the open batch, whose gets share one read barrier.
    pub fn join_batch(self, keyspace: &Rc<Keyspace>) {
        let mut open = keyspace.gets.0.borrow_mut();
        match &*open {
            Some(batch) if batch.borrow().len() < GETS_PER_BATCH_MAX => {
                batch.borrow_mut().push(self);
            }
            _ => {
                let batch = open.insert(Rc::new(RefCell::new(vec![self]))).clone();
                keyspace.io.spawn("gets", serve_batch(keyspace.clone(), batch));
            }
        }
    }
}

async fn serve_batch(keyspace: Rc<Keyspace>, batch: Rc<RefCell<Vec<Read>>>) {
    keyspace.gets.0.borrow_mut().take_if(|open| Rc::ptr_eq(open, &batch));
    let mut reads = Rc::into_inner(batch).expect("GB1: the batch is closed").into_inner();
    let _charge = keyspace.charge(TASK_BYTES + reads.capacity() * size_of::<Read>());
    let mut barrier = pin!(keyspace.replica.read_barrier());
    let outcome = poll_fn(|context| {
        let outcome = barrier.as_mut().poll(context);
        if outcome.is_pending() {
            // Cancelled gets leave the batch early. Without a quorum the wait takes seconds, and
            // their memory is no longer charged to a connection.
            for read in reads.extract_if(.., |it| it.call.responder.poll_closed(context).is_ready())
            {
                read.run(&keyspace, Some(Err(Status::canceled())));
            }
        }
        if reads.is_empty() { Poll::Ready(Ok(())) } else { outcome }
    });
    let outcome = outcome.await.map_err(|error| error::status(&error));
    let indexed = keyspace.io.now();
    for read in reads {
        let barrier =
            outcome.clone().and_then(|()| access::check_method_again(&keyspace, &read.call));
        let is_quick =
            barrier.is_ok() && indexed.since(read.started) <= keyspace.settings.slow_read;
        if let Some(read) = if is_quick { read.try_respond(&keyspace, indexed) } else { Some(read) }
        {
            read.run(&keyspace, Some(barrier));
        }
    }
}
