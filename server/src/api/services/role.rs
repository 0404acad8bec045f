//! The rules that depend on this member's Raft role: a learner serves few methods, and a call with
//! the metadata `hasleader` fails instead of waiting for a leader. A follower that has freed its
//! keys, to make room for the leader's snapshot, makes calls wait. A member that has fallen out
//! ends and refuses the calls that wait for changes, which it would never report.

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

/// Why a learner, a member without a leader or one that has fallen out rejects `call`, if it does.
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
    let lacks_leader = call.metadata.requires_leader() && !replica.has_leader();
    match replica.fallen_out() {
        Some(reason) if lacks_leader || awaits_changes(call) => return Some(status_of(reason)),
        // Without its data directory, the member lets calls through: each handler that needs the
        // log refuses by itself, and a login must still work.
        Some(Reason::DirectoryGone) => return None,
        _ => {}
    }
    if replica.is_learner() && !suits_learner {
        return Some(not_for_learner());
    }
    // During a failover, calls are not rejected for lack of a leader. Clients are then resuming the
    // streams that they had on the dead leader, and would give them up at this error.
    (lacks_leader && !replica.status().is_failing_over).then(|| status_of(Reason::NoLeader))
}

/// Whether `call` waits for changes of the store. The Lock and Election services wait in a watch of
/// their own, so they end with it.
fn awaits_changes(call: &Call) -> bool {
    use Name::{ElectionCampaign, ElectionObserve, Lock, Watch};
    matches!(call.method.name, Watch | ElectionObserve | Lock | ElectionCampaign)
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

/// The open streams that require a leader or wait for changes. One task checks for all of them, and
/// only while there are any, so that an idle member has no timer.
#[derive(Default)]
pub(super) struct MonitoredStreams {
    streams: RefCell<BTreeMap<u64, Stream>>,
    next_key: Cell<u64>,
    is_monitored: Cell<bool>,
}

struct Stream {
    handle: AbortHandle,
    requires_leader: bool,
    awaits_changes: bool,
}

/// Keeps a stream in [`MonitoredStreams`] until it is dropped.
pub(super) struct Registration {
    keyspace: Rc<Keyspace>,
    key: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.keyspace.streams.streams.borrow_mut().remove(&self.key);
    }
}

/// Has the stream ended when this member can no longer serve it: if it requires a leader and there
/// has been none for some time, or if it waits for changes and the member has fallen out.
pub(super) fn monitor_stream(keyspace: &Rc<Keyspace>, call: &Call) -> Option<Registration> {
    let (requires_leader, awaits_changes) = (call.metadata.requires_leader(), awaits_changes(call));
    if !requires_leader && !awaits_changes {
        return None;
    }
    let open = &keyspace.streams;
    let key = open.next_key.replace(open.next_key.get() + 1);
    let handle = call.responder.abort_handle();
    open.streams.borrow_mut().insert(key, Stream { handle, requires_leader, awaits_changes });
    if !open.is_monitored.replace(true) {
        keyspace.io.spawn("stream-monitor", monitor(Rc::downgrade(keyspace)));
    }
    Some(Registration { keyspace: keyspace.clone(), key })
}

impl MonitoredStreams {
    fn end(&self, reason: Reason, is_affected: impl Fn(&Stream) -> bool) {
        let ended: Vec<_> =
            self.streams.borrow_mut().extract_if(.., |_, stream| is_affected(stream)).collect();
        ended.into_iter().for_each(|(_, stream)| stream.handle.abort(status_of(reason)));
    }
}

/// Checks the member once per election timeout, until no stream is left.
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
        let open = &keyspace.streams;
        leaderless_checks = if keyspace.replica.has_leader() { 0 } else { leaderless_checks + 1 };
        match (keyspace.replica.fallen_out(), leaderless_checks >= LEADERLESS_CHECKS_MAX) {
            (Some(reason), true) => open.end(reason, |_| true),
            (Some(reason), false) => open.end(reason, |stream| stream.awaits_changes),
            (None, true) => open.end(Reason::NoLeader, |stream| stream.requires_leader),
            (None, false) => {}
        }
        if open.streams.borrow().is_empty() {
            return open.is_monitored.set(false);
        }
    }
}
