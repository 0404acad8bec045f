//! The Activity service: which prefixes and clients load this member.
//!
//! Each open `Top` call is a *viewer* with tables of its own. Without a viewer nothing is counted.

mod table;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use ringbolt_engine::state::Command;
use ringbolt_io::{Io, MonoTime, process};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{RangeRequest, TxnRequest};
use ringbolt_proto::method::{Access, METHODS, Method, Mode, Name};
use ringbolt_proto::ringboltpb::{TopRequest, TopResponse};
use slab::Slab;

use self::table::{Figures, Table};
use super::{Keyspace, access, decode_request, until_client_gone};
use crate::codec::grpc::{Code, Status};
use crate::limits::{
    TOP_EXACT_CALLS_PER_SECOND, TOP_GROUPS_PER_STEP, TOP_INTERVALS, TOP_NAME_BYTES_MAX,
    TOP_SAMPLED_ONE_IN, TOP_SMALL_CALL_BYTES, TOP_VIEWERS_MAX,
};
use crate::rpc::{Call, ClientInfo, Meter};
use crate::version::RELEASE;

/// The viewers of one keyspace.
pub(super) struct Activity {
    io: Io,
    viewers: RefCell<Slab<Viewer>>,
    /// How many more small calls of this interval are counted exactly. The further ones are
    /// sampled.
    exact_left: Cell<u64>,
}

struct Viewer {
    depth: u32,
    prefixes: Table,
    clients: Table,
}

/// Removes a viewer, however its call ends.
struct Registration<'a>(&'a Activity, usize);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.viewers.borrow_mut().remove(self.1);
    }
}

/// Counts one call when its responder is dropped.
struct CallMeter {
    activity: Rc<Activity>,
    client: Rc<ClientInfo>,
    user: RefCell<Option<Arc<str>>>,
    key: Option<Vec<u8>>,
    written_bytes: u64,
    read_bytes: Cell<u64>,
    started: MonoTime,
    weight: u64,
}

impl Meter for CallMeter {
    fn count_sent(&self, bytes: usize) {
        self.read_bytes.update(|sum| sum + bytes as u64);
    }

    fn set_user(&self, user: &Arc<str>) {
        self.user.replace(Some(user.clone()));
    }
}

impl Drop for CallMeter {
    fn drop(&mut self) {
        let time_ns = self.activity.io.now().0.saturating_sub(self.started.0);
        let figures = [1, self.written_bytes, self.read_bytes.get(), 0, time_ns];
        let (user, figures) = (self.user.take(), figures.map(|it| it.saturating_mul(self.weight)));
        self.activity.add(self.key.as_deref(), &self.client, user.as_deref(), figures);
    }
}

/// What a request says about its keys.
#[derive(Default)]
struct Keys<'a> {
    first: Option<&'a [u8]>,
    has_range: bool,
    written_bytes: usize,
}

impl<'a> Keys<'a> {
    fn note(&mut self, key: &'a [u8], range_end: &[u8], written_bytes: usize) {
        self.first.get_or_insert(key);
        self.has_range |= !range_end.is_empty();
        self.written_bytes += written_bytes;
    }

    /// The recursion is bounded, because decoding limits the nesting depth.
    fn note_txn(&mut self, txn: &'a TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => {
                    self.note(&put.key, &[], put.key.len() + put.value.len())
                }
                Some(Request::RequestRange(range)) => self.note(&range.key, &range.range_end, 0),
                Some(Request::RequestDeleteRange(it)) => self.note(&it.key, &it.range_end, 0),
                Some(Request::RequestTxn(inner)) => self.note_txn(inner),
                None => {}
            }
        }
        txn.compare.iter().for_each(|compare| self.note(&compare.key, &compare.range_end, 0));
    }
}

impl Activity {
    pub(super) fn new(io: &Io) -> Rc<Activity> {
        Rc::new(Activity { io: io.clone(), viewers: RefCell::default(), exact_left: Cell::new(0) })
    }

    /// Whether a viewer is open.
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        !self.viewers.borrow().is_empty()
    }

    /// Counts a call that names no key, for its client. It skips KV calls and bidirectional
    /// streams, which their handlers count, and calls that may wait indefinitely.
    #[cold]
    pub(super) fn meter_keyless(self: &Rc<Self>, call: &mut Call) {
        use Name::{ActivityTop, ElectionCampaign, ElectionObserve, HealthWatch, Lock};
        let Method { name, access, mode, .. } = *call.method;
        let has_keys =
            access == Access::Keys && call.method.service == METHODS[Name::Range as usize].service;
        let waits =
            matches!(name, ActivityTop | ElectionCampaign | ElectionObserve | HealthWatch | Lock);
        if !has_keys && !waits && mode != Mode::Bidi {
            self.meter(call, None, mode != Mode::Unary, 0);
        }
    }

    /// Counts a read when it ends.
    #[inline]
    pub(super) fn meter_read(self: &Rc<Self>, call: &mut Call, range: &RangeRequest) {
        if self.is_on() {
            self.meter(call, Some(&range.key), !range.range_end.is_empty(), 0);
        }
    }

    /// Counts a put, a delete or a transaction when it ends, for its first key.
    #[inline]
    pub(super) fn meter_command(self: &Rc<Self>, call: &mut Call, command: &Command) {
        if !self.is_on() {
            return;
        }
        let mut keys = Keys::default();
        match command {
            Command::Put(put) => keys.note(&put.key, &[], put.key.len() + put.value.len()),
            Command::DeleteRange(delete) => keys.note(&delete.key, &delete.range_end, 0),
            Command::Txn(txn) => keys.note_txn(txn),
            _ => return,
        }
        self.meter(call, keys.first, keys.has_range, keys.written_bytes);
    }

    /// Attaches a meter that counts the call when it ends. Small calls may be sampled, but a call
    /// for a range of keys is always counted.
    #[cold]
    fn meter(
        self: &Rc<Self>,
        call: &mut Call,
        key: Option<&[u8]>,
        is_range: bool,
        written_bytes: usize,
    ) {
        let Some(weight) = self.weight(!is_range && written_bytes < TOP_SMALL_CALL_BYTES) else {
            return;
        };
        call.responder.set_meter(Box::new(CallMeter {
            activity: self.clone(),
            client: call.client.clone(),
            user: RefCell::default(),
            key: key.map(|key| key[..key.len().min(TOP_NAME_BYTES_MAX)].to_vec()),
            written_bytes: written_bytes as u64,
            read_bytes: Cell::new(0),
            started: self.io.now(),
            weight,
        }));
    }

    /// Counts the events that a watcher of the range from `key` has been sent.
    #[cold]
    pub(super) fn count_events(
        &self,
        key: &[u8],
        client: &ClientInfo,
        user: Option<&str>,
        bytes: usize,
    ) {
        if let Some(weight) = self.weight(bytes < TOP_SMALL_CALL_BYTES) {
            self.add(Some(key), client, user, [0, 0, weight * bytes as u64, 0, 0]);
        }
    }

    /// Counts one request of a stream.
    #[cold]
    pub(super) fn count_request(&self, client: &ClientInfo, user: Option<&str>) {
        if let Some(weight) = self.weight(true) {
            self.add(None, client, user, [weight, 0, 0, 0, 0]);
        }
    }

    /// The number of calls that this call stands for in the counts: 1, or the sampling factor.
    /// `None` if sampling skips it.
    fn weight(&self, is_small: bool) -> Option<u64> {
        if !is_small || self.exact_left.replace(self.exact_left.get().saturating_sub(1)) > 0 {
            return Some(1);
        }
        self.io.random_u64().is_multiple_of(TOP_SAMPLED_ONE_IN).then_some(TOP_SAMPLED_ONE_IN)
    }

    fn add(&self, key: Option<&[u8]>, client: &ClientInfo, user: Option<&str>, figures: Figures) {
        let (host, user) = (client.host(), user_of(client, user));
        for (_, viewer) in self.viewers.borrow_mut().iter_mut() {
            if let Some(key) = key {
                viewer.prefixes.add(prefix_of(key, viewer.depth), "", figures);
            }
            viewer.clients.add(host.as_bytes(), user, figures);
        }
    }
}

/// The user name under which a call is counted. Without an authenticated user, the name in the
/// client's certificate still tells who it is.
fn user_of<'a>(client: &'a ClientInfo, user: Option<&'a str>) -> &'a str {
    let user = client.user_or_name(user).unwrap_or_default();
    &user[..user.floor_char_boundary(TOP_NAME_BYTES_MAX)]
}

/// The first `depth` parts of the key that end with a slash, or the whole key if it has none.
fn prefix_of(key: &[u8], depth: u32) -> &[u8] {
    let key = &key[..key.len().min(TOP_NAME_BYTES_MAX)];
    if depth == TopRequest::WHOLE_KEYS {
        return key;
    }
    let ends = (1..key.len()).filter(|at| key[*at] == b'/');
    ends.take(depth as usize).last().map_or(key, |end| &key[..=end])
}

/// `Activity/Top`
pub(super) async fn top(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = match decode_request(&mut call) {
        Ok(request) => report(&keyspace, request, &mut call).await,
        Err(status) => Err(status),
    };
    call.responder.finish(result.err().unwrap_or(Status::OK));
}

async fn report(keyspace: &Keyspace, request: TopRequest, call: &mut Call) -> Result<(), Status> {
    let (activity, interval) =
        (&*keyspace.activity, Duration::from_millis(request.interval_ms.into()));
    if !TOP_INTERVALS.contains(&interval) || request.depth == 0 {
        let text = format!("ringbolt: give an interval in {TOP_INTERVALS:?}, and a depth above 0");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    if activity.viewers.borrow().len() == TOP_VIEWERS_MAX {
        let text =
            format!("ringbolt: {TOP_VIEWERS_MAX} viewers are open on this member; close one");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    let (depth, prefixes, clients) = (request.depth, Table::default(), Table::default());
    let slot = activity.viewers.borrow_mut().insert(Viewer { depth, prefixes, clients });
    let _registration = Registration(activity, slot);
    let disk = || (keyspace.counts.disk_writes.get(), keyspace.counts.disk_ns.get());
    let (mut since, mut disk_before) = (keyspace.io.now(), disk());
    loop {
        // The caller may have lost its role, or auth may have been enabled.
        access::check_method_again(keyspace, call)?;
        let (now, status) = (keyspace.io.now(), keyspace.replica.status());
        let tables = |viewer: &mut Viewer| (viewer.prefixes.take(), viewer.clients.take());
        let (prefixes, clients) = tables(&mut activity.viewers.borrow_mut()[slot]);
        let fullest = keyspace.replica.fullness().max_by(|one, other| one.1.total_cmp(&other.1));
        let response = TopResponse {
            release: RELEASE.to_owned(),
            elapsed_ns: now.0 - since.0,
            prefixes,
            clients,
            resident_bytes: process::anonymous_memory_bytes(),
            stored_bytes: status.stored_bytes,
            disk_writes: disk().0 - disk_before.0,
            disk_ns: disk().1 - disk_before.1,
            disk_stall_ns: u64::try_from(status.disk_stall.as_nanos()).unwrap_or(u64::MAX),
            is_mixed: status.mixed.is_some(),
            etcd_members: status.mixed.map_or(0, |it| it.etcd_members.try_into().unwrap_or(0)),
            differing_members: status
                .mixed
                .map_or(0, |it| it.differing_members.try_into().unwrap_or(0)),
            equal_revision: status.mixed.map_or(0, |it| it.equal_revision.0),
            fullest_resource: fullest.map_or("", |(resource, _)| resource.as_str()).to_owned(),
            fullness_millionths: fullest.map_or(0, |(_, ratio)| millionths(ratio)),
        };
        (since, disk_before) = (now, disk());
        activity.exact_left.set(TOP_EXACT_CALLS_PER_SECOND * u64::from(request.interval_ms) / 1000);
        call.responder
            .send(response.encode_to_vec().into())
            .await
            .map_err(|_| Status::canceled())?;
        until_client_gone(call, keyspace.io.sleep(interval)).await?;
        count_watchers(keyspace, slot).await;
    }
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small ratio")]
fn millionths(ratio: f64) -> u64 {
    (ratio * 1e6) as u64
}

async fn count_watchers(keyspace: &Keyspace, slot: usize) {
    let figures = |watchers: usize| [0, 0, 0, watchers as u64, 0];
    let viewers = &keyspace.activity.viewers;
    keyspace.watch_clients.for_each(|client, user, watchers| {
        let (host, user) = (client.host(), user_of(client, user));
        viewers.borrow_mut()[slot].clients.add(host.as_bytes(), user, figures(watchers));
    });
    for first in (0..).step_by(TOP_GROUPS_PER_STEP) {
        let has_more = keyspace.hub.borrow().visit_groups(
            first..first + TOP_GROUPS_PER_STEP,
            |spec, watchers| {
                let viewer = &mut viewers.borrow_mut()[slot];
                viewer.prefixes.add(
                    prefix_of(&spec.range.start, viewer.depth),
                    "",
                    figures(watchers),
                );
            },
        );
        if !has_more {
            return;
        }
        keyspace.io.yield_background().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_with_a_slash() {
        for (key, depth, prefix) in [
            ("/registry/pods/default/web", 2, "/registry/pods/"),
            ("/registry/pods/default/web", 9, "/registry/pods/default/"),
            ("/registry/pods/default/web", TopRequest::WHOLE_KEYS, "/registry/pods/default/web"),
            ("/registry/pods/", 2, "/registry/pods/"),
            ("service/a/b", 1, "service/"),
            ("/flat", 2, "/flat"),
            ("", 2, ""),
        ] {
            assert_eq!(prefix_of(key.as_bytes(), depth), prefix.as_bytes());
        }
        assert_eq!(prefix_of(&[b'k'; 5000], 2).len(), TOP_NAME_BYTES_MAX);
    }
}
