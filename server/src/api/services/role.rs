//! The rules that depend on this member's Raft role: a learner serves few methods, and a call with
//! the metadata `hasleader` fails instead of waiting for a leader. A follower that has freed its
//! keys, to make room for the leader's snapshot, makes calls wait.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use ringbolt_engine::Reason;
use ringbolt_engine::replica::Replica;
use ringbolt_proto::method::Name;

use super::{Dispatcher, Keyspace, until_client_gone};
use crate::codec::grpc::{Code, Status};
use crate::limits::LEADERLESS_CHECKS_MAX;
use crate::rpc::error::{status, status_of};
use crate::rpc::timing::Awaited;
use crate::rpc::{AbortHandle, Call, Service};

/// Why a learner or a member without a leader rejects `call`, if it does.
#[cold]
pub(super) fn rejection(replica: &Replica, call: &Call) -> Option<Status> {
    // `kv::range` rejects a linearizable Range when it has decoded the request.
    let suits_learner = matches!(
        call.method.name,
        Name::Range
            | Name::Status
            | Name::Snapshot
            | Name::BackupFull
            | Name::BackupLog
            | Name::ActivityTop
    );
    if replica.status().is_directory_gone {
        // Without its data directory, the member lets calls through: each handler that needs the
        // log refuses by itself, and a login must still work.
        return call.metadata.requires_leader().then(|| status_of(Reason::DirectoryGone));
    }
    if replica.is_learner() && !suits_learner {
        return Some(not_for_learner());
    }
    // During a failover, calls are not rejected for lack of a leader. Clients are then resuming the
    // streams that they had on the dead leader, and would give them up at this error.
    let lacks_leader = call.metadata.requires_leader() && !replica.has_leader();
    (lacks_leader && !replica.status().is_failing_over).then(|| status_of(Reason::NoLeader))
}

/// The status with which a learner rejects a call. clientv3 then tries another endpoint.
pub(super) fn not_for_learner() -> Status {
    Status::new(Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
}

/// Whether the response to `call` may depend on this member's keys.
pub(super) fn needs_keys(call: &Call) -> bool {
    use Name::{
        ActivityTop, HealthCheck, HealthList, HealthWatch, LeaseKeepAlive, MemberList, Status,
    };
    !matches!(
        call.method.name,
        Status | MemberList | LeaseKeepAlive | ActivityTop | HealthCheck | HealthList | HealthWatch
    )
}

/// Dispatches `call` again when this member has caught up.
pub(super) async fn await_keys(dispatcher: Rc<Dispatcher>, call: Call) {
    let wait = dispatcher.keyspace.time_wait(&call.responder, Awaited::ReadIndex);
    let caught_up = until_client_gone(&call, dispatcher.keyspace.replica.read_barrier()).await;
    drop(wait);
    match caught_up.and_then(|result| result.map_err(|error| status(&error))) {
        Ok(()) => dispatcher.call(call),
        Err(status) => call.responder.finish(status),
    }
}

/// The open streams that require a leader. One task checks for all of them, and only while there
/// are any, so that an idle member has no timer.
#[derive(Default)]
pub(super) struct LeaderStreams {
    streams: RefCell<BTreeMap<u64, AbortHandle>>,
    next_key: Cell<u64>,
    is_monitored: Cell<bool>,
}

/// Keeps a stream in [`LeaderStreams`] until it is dropped.
pub(super) struct Registration {
    keyspace: Rc<Keyspace>,
    key: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.keyspace.leader_streams.streams.borrow_mut().remove(&self.key);
    }
}

/// If the stream requires a leader, it is ended when this member has had none for some time.
pub(super) fn end_without_leader(keyspace: &Rc<Keyspace>, call: &Call) -> Option<Registration> {
    if !call.metadata.requires_leader() {
        return None;
    }
    let open = &keyspace.leader_streams;
    let key = open.next_key.replace(open.next_key.get() + 1);
    open.streams.borrow_mut().insert(key, call.responder.abort_handle());
    if !open.is_monitored.replace(true) {
        keyspace.io.spawn("leader-monitor", monitor(Rc::downgrade(keyspace)));
    }
    Some(Registration { keyspace: keyspace.clone(), key })
}

/// Checks for a leader once per election timeout, until no stream is left.
async fn monitor(keyspace: Weak<Keyspace>) {
    let Some((io, interval)) = keyspace
        .upgrade()
        .map(|keyspace| (keyspace.io.clone(), keyspace.replica.config().election_timeout()))
    else {
        return;
    };
    let mut leaderless_checks = 0;
    loop {
        io.sleep(interval).await;
        let Some(keyspace) = keyspace.upgrade() else { return };
        let open = &keyspace.leader_streams;
        leaderless_checks = if keyspace.replica.has_leader() { 0 } else { leaderless_checks + 1 };
        if leaderless_checks >= LEADERLESS_CHECKS_MAX {
            for stream in open.streams.take().into_values() {
                stream.abort(status_of(Reason::NoLeader));
            }
        }
        if open.streams.borrow().is_empty() {
            return open.is_monitored.set(false);
        }
    }
}
