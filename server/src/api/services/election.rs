//! The Election service. The leader is the first key in a queue of `waiters`, and the key's value
//! is what it has proclaimed.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, WatchCreateRequest,
    request_op::Request, watch_create_request::FilterType,
};
use ringbolt_proto::mvccpb::{KeyValue, event::EventType};
use ringbolt_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

use super::waiters::{
    Store, Waiter, is_created_at, is_cut_short, is_interruption, oldest, until_interrupted,
};
use super::{Keyspace, decode_request, role, until_client_gone};
use crate::codec::grpc::{Code, Status};
use crate::rpc::{Call, Responder};

/// `Election/Campaign`. Unlike etcd's, it fails if the key was deleted during the wait, because the
/// next candidate then leads.
pub(super) async fn campaign(
    store: &Store,
    call: &Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let lease = store.lease_or_grant(lease).await?;
    let mut waiter = Waiter::enqueue(store, &name, lease, value.clone()).await?;
    let (key, rev) = (waiter.own.key.clone(), waiter.own.create_revision);
    let mut leader = LeaderKey { name, key, rev, lease };
    if waiter.own.value != value
        && let Err(status) = put_value(store, &leader, value).await
    {
        waiter.leave().await;
        return Err(status);
    }
    if !waiter.is_first {
        if !waiter.wait(call).await?.has_key {
            return Err(Status::new(Code::Unknown, "election: session is expired"));
        }
        leader.rev = waiter.own.create_revision;
    }
    Ok(CampaignResponse { header: waiter.header, leader: Some(leader) })
}

/// `Election/Proclaim`
pub(super) async fn proclaim(
    store: &Store,
    _: &Call,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let mut leader = request.leader.ok_or_else(missing_leader)?;
    leader.lease = store.lease_or_grant(leader.lease).await?;
    Ok(ProclaimResponse { header: put_value(store, &leader, request.value).await? })
}

/// `Election/Resign`. It succeeds, without effect, if the key is no longer the leader's.
pub(super) async fn resign(
    store: &Store,
    _: &Call,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or_else(missing_leader)?;
    let is_leader = is_created_at(&key, rev);
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() });
    Ok(ResignResponse { header: store.txn(vec![is_leader], [delete], []).await?.header })
}

/// `Election/Leader`
pub(super) async fn leader(
    store: &Store,
    call: &Call,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let _name_charge = store.charge_name(&request.name)?;
    let mut response = until_client_gone(call, store.range(&oldest(&request.name))).await??;
    let kv = response.kvs.pop().ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(LeaderResponse { header: response.header, kv: Some(kv) })
}

/// `Election/Observe`: sends the leader's key, and again whenever its value or the leader changes.
pub(super) async fn observe(keyspace: Rc<Keyspace>, mut call: Call) {
    let store = Store::new(keyspace, &call);
    let _registration = role::monitor_stream(&store.keyspace, &call);
    let request: LeaderRequest = match decode_request(&mut call) {
        Ok(request) => request,
        Err(status) => return call.responder.finish(status),
    };
    let _name_charge = match store.charge_name(&request.name) {
        Ok(charge) => charge,
        Err(status) => return call.responder.finish(status),
    };
    let queue = oldest(&request.name);
    let mut observer = Observer { store: &store, responder: &call.responder, queue, sent: None };
    let result = until_interrupted(&store.keyspace, &call, observer.run()).await;
    // As in etcd, a failed inner call, such as a denied one, ends the stream without an error.
    call.responder.finish(result.err().filter(is_cut_short).unwrap_or(Status::OK));
}

/// Follows the leaders of one election for an `Observe` call.
struct Observer<'a> {
    store: &'a Store,
    responder: &'a Responder,
    /// The request for the leader's key.
    queue: RangeRequest,
    /// The key and the modification revision of the last response.
    sent: Option<(Bytes, i64)>,
}

impl Observer<'_> {
    async fn run(&mut self) -> Result<(), Status> {
        loop {
            match self.follow_leader().await {
                Ok(()) => {}
                Err(status) if is_interruption(&status) => self.store.pause().await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Sends the values of the current or next leader. Returns when the state must be read again.
    async fn follow_leader(&mut self) -> Result<(), Status> {
        let Some((mut header, kv)) = self.find_leader().await? else { return Ok(()) };
        let mut changes = self.store.watch(WatchCreateRequest {
            key: kv.key.clone(),
            start_revision: header.revision + 1,
            ..WatchCreateRequest::default()
        });
        let charge = self.store.keyspace.charge(kv.encoded_len());
        self.send(header, kv).await?;
        drop(charge);
        while let Some(response) = changes.next().await? {
            let _charge = self.store.keyspace.charge(response.encoded_len());
            header = response.header.unwrap_or(header);
            for event in response.events {
                match (event.r#type(), event.kv) {
                    (EventType::Put, Some(kv)) => self.send(header, kv).await?,
                    _ => return Ok(()),
                }
            }
        }
        Ok(())
    }

    /// The leader's key, and a header with a revision at which the key had that value. If there is
    /// no leader, it waits for one.
    async fn find_leader(&self) -> Result<Option<(ResponseHeader, KeyValue)>, Status> {
        let mut response = self.store.range(&self.queue).await?;
        let header = response.header.unwrap_or_default();
        if let Some(kv) = response.kvs.pop() {
            return Ok(Some((header, kv)));
        }
        let mut candidates = self.store.watch(WatchCreateRequest {
            key: self.queue.key.clone(),
            range_end: self.queue.range_end.clone(),
            start_revision: header.revision + 1,
            filters: vec![FilterType::Nodelete.into()],
            ..WatchCreateRequest::default()
        });
        let Some(response) = candidates.next().await? else { return Ok(None) };
        let header = response.header.unwrap_or(header);
        let first = response.events.into_iter().find_map(|event| event.kv);
        Ok(first.map(|kv| (ResponseHeader { revision: kv.mod_revision, ..header }, kv)))
    }

    /// Sends a version of the leader's key, unless an interrupted watch has sent it already.
    async fn send(&mut self, header: ResponseHeader, kv: KeyValue) -> Result<(), Status> {
        // Copied, because a slice would keep the value alive.
        let version = (Bytes::copy_from_slice(&kv.key), kv.mod_revision);
        if self.sent.as_ref() == Some(&version) {
            return Ok(());
        }
        self.sent = Some(version);
        self.responder.ready().await.map_err(|_| Status::canceled())?;
        let message = LeaderResponse { header: Some(header), kv: Some(kv) }.encode_to_vec();
        let sent = self.responder.send_chunk(Some(message.len()), message.into());
        sent.map_err(|_| Status::canceled())
    }
}

/// Writes the leader's value, if its key has not been deleted since the campaign.
async fn put_value(
    store: &Store,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let LeaderKey { key, rev, lease, .. } = leader.clone();
    let is_leader = is_created_at(&key, rev);
    let put = Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() });
    let response = store.txn(vec![is_leader], [put], []).await?;
    if !response.succeeded {
        return Err(Status::new(Code::Unknown, "election: not leader"));
    }
    Ok(response.header)
}

fn missing_leader() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}
