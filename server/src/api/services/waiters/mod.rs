//! The queue of waiters behind the Lock and Election services.
//!
//! The queue of `name` is the keys `name/<lease in hexadecimal>`, ordered by create revision, as in
//! clientv3's `concurrency` package, whose clients can share it. The oldest key holds the lock or
//! leads. Every other waiter watches only its predecessor, so a release wakes one of them.
//!
//! ```text
//! enqueue ──► read the predecessor ──► none: the waiter is first
//!                  ▲          │
//!                  └── watch it until it is deleted, or until the watch is interrupted
//! ```

mod registry;
mod store;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_io::local::until_cancelled;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{
    PutRequest, RangeRequest, ResponseHeader, WatchCreateRequest, request_op::Request,
    watch_create_request::FilterType,
};
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_proto::schema::Described;

use self::registry::KeyUse;
pub(super) use self::registry::Registry;
use self::store::first_key;
pub(super) use self::store::{Store, is_created_at, is_cut_short, is_interruption};
use super::{Keyspace, decode_request, respond, run, until_client_gone};
use crate::budget::Charge;
use crate::codec::grpc::{Code, Status};
use crate::rpc::Call;
use crate::rpc::error::status_of;

/// The key of one call in a queue.
pub(super) struct Waiter<'a> {
    store: &'a Store,
    claim: KeyUse,
    name: Bytes,
    _name_charge: Charge,
    /// The key, with the create revision that is its place in the queue.
    pub own: KeyValue,
    /// The header of the transaction that queued the key.
    pub header: Option<ResponseHeader>,
    /// No older key existed when the key was queued.
    pub is_first: bool,
}

/// How a wait ended.
pub(super) struct Turn {
    /// The header of the read that found no older key.
    pub header: Option<ResponseHeader>,
    /// Whether the waiter's own key still existed then.
    pub has_key: bool,
}

impl<'a> Waiter<'a> {
    /// Adds the key of `lease` to the queue of `name`, unless it is there already. This is not
    /// cancelled with the call, because only its result tells whether a key has to be deleted.
    pub async fn enqueue(
        store: &'a Store,
        name: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter<'a>, Status> {
        let _name_charge = store.charge_name(name)?;
        let key = queue_key(name, lease);
        let claim = store.keyspace.waiters.claim(key.clone());
        let put =
            PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        let read_oldest = Request::RequestRange(oldest(name));
        let create = [Request::RequestPut(put), read_oldest.clone()];
        let find = [Request::RequestRange(single(&key)), read_oldest];
        let response = match store.txn(vec![is_created_at(&key, 0)], create, find).await {
            Ok(response) => response,
            Err(status) => {
                // An earlier call with the same key may have left it to this call to delete the
                // key.
                claim.leave(store).await;
                return Err(status);
            }
        };
        let mut found = response.responses.iter().map(first_key);
        let (existing, oldest) = (found.next().flatten(), found.next().flatten());
        let create_revision = response.header.map_or(0, |header| header.revision);
        let own = existing.cloned();
        let own = own.unwrap_or(KeyValue { key, value, create_revision, ..KeyValue::default() });
        let is_first = oldest.is_none_or(|oldest| oldest.create_revision == own.create_revision);
        if is_first {
            claim.grant(own.create_revision);
        } else {
            claim.queue(own.create_revision);
        }
        Ok(Waiter {
            store,
            claim,
            name: name.clone(),
            _name_charge,
            own,
            header: response.header,
            is_first,
        })
    }

    /// Waits until no older key is left. If the wait fails, the call closes or the server stops,
    /// the waiter leaves the queue.
    pub async fn wait(&mut self, call: &Call) -> Result<Turn, Status> {
        let store = self.store;
        let turn = until_interrupted(&store.keyspace, call, self.wait_for_turn()).await;
        match turn {
            // The key is kept only if a client can still learn that it is first.
            Ok(turn) if !call.responder.is_closed() => {
                self.claim.grant(self.own.create_revision);
                Ok(turn)
            }
            _ => {
                self.leave().await;
                Err(turn.err().unwrap_or_else(Status::canceled))
            }
        }
    }

    /// Deletes the key, unless another call depends on it.
    pub async fn leave(&self) {
        self.claim.leave(self.store).await;
    }

    async fn wait_for_turn(&mut self) -> Result<Turn, Status> {
        loop {
            match self.wait_for_predecessor().await {
                Ok(Some(turn)) => return Ok(turn),
                Ok(None) => {}
                Err(status) if is_interruption(&status) => self.store.pause().await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Returns the `Turn` if no older key is left. Otherwise it waits until the queue may have
    /// changed, and returns `None`.
    async fn wait_for_predecessor(&mut self) -> Result<Option<Turn>, Status> {
        let predecessor = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.own.create_revision - 1,
            keys_only: true,
            ..oldest(&self.name)
        };
        let reads = [predecessor, single(&self.own.key)].map(Request::RequestRange);
        let response = self.store.txn(Vec::new(), reads, []).await?;
        let mut found = response.responses.iter().map(first_key);
        let (predecessor, own) = (found.next().flatten(), found.next().flatten());
        if let Some(own) = own.filter(|own| own.create_revision != self.own.create_revision) {
            // The key was deleted and queued again, so it has lost its place.
            self.own = own.clone();
            return Ok(None);
        }
        let Some(predecessor) = predecessor else {
            return Ok(Some(Turn { header: response.header, has_key: own.is_some() }));
        };
        let deletion = WatchCreateRequest {
            key: predecessor.key.clone(),
            start_revision: response.header.map_or(0, |header| header.revision + 1),
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.store.watch(deletion);
        // The response contains the waiter's own value, which is not charged to the memory budget,
        // so it must not be kept during the wait.
        drop(response);
        watcher.next().await?;
        Ok(None)
    }
}

/// Serves a unary call of the Lock or Election service with `handler`.
pub(super) fn serve<M: Message + Described + Default + 'static, R: Message + 'static>(
    keyspace: &Rc<Keyspace>,
    mut call: Call,
    handler: impl AsyncFnOnce(&Store, &Call, M) -> Result<R, Status> + 'static,
) {
    let request = match decode_request(&mut call) {
        Ok(request) => request,
        Err(status) => return call.responder.finish(status),
    };
    let store = Store::new(keyspace.clone(), &call);
    run(keyspace, "lock-or-election", async move {
        let result = handler(&store, &call, request).await.map_err(outer_status);
        call.responder.mark(store.marks.get());
        respond(call, result);
    });
}

/// As in etcd, the error of an inner call keeps its text but gets the code `Unknown`.
fn outer_status(status: Status) -> Status {
    if is_cut_short(&status) { status } else { Status { code: Code::Unknown, ..status } }
}

/// Awaits `future`, but drops it when the call closes or the server begins to stop.
pub(super) async fn until_interrupted<T>(
    keyspace: &Keyspace,
    call: &Call,
    future: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result =
        until_client_gone(call, until_cancelled(keyspace.waiters.stopping(), future)).await;
    result?.unwrap_or_else(|| Err(status_of(Reason::Stopped)))
}

/// The request for the oldest key in the queue of `name`.
pub(super) fn oldest(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        // `0` is the byte after `/`.
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn single(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..RangeRequest::default() }
}

/// Go's `%x` writes a negative id with a sign, not as its two's complement.
fn queue_key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}
