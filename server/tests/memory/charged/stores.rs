//! What a server must hold for a method to have large responses.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_client::{Connection, Status, header_block};
use ringbolt_engine::limits::ALARMS_MAX;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthUserAddRequest, AuthUserGrantRoleRequest, LeaseGrantRequest, MemberListRequest,
    MemberListResponse, MemberUpdateRequest, PutRequest,
};
use ringbolt_proto::method::{METHODS, Name};

use crate::support::Server;

/// Just below the size from which a response is sent in chunks.
pub const MEDIUM_BYTES: usize = 50_000;
pub const LARGE_BYTES: usize = 1_000_000;
/// The keys are in the queue of this lock or election.
pub const QUEUE: &str = "q";
pub const LEASE: i64 = 1;
const CALLS_AT_ONCE: usize = 200;
const PUT_ATTEMPTS_MAX: usize = 100;

pub fn key(number: usize) -> Bytes {
    format!("{QUEUE}/{number:08}").into()
}

/// The name of a user or role, of which 25 make a list of `MEDIUM_BYTES`.
pub fn name(number: usize) -> String {
    format!("{number:02000}")
}

/// Makes calls that must all succeed.
fn call_all(server: &Server, name: Name, requests: impl Iterator<Item = impl Message>) {
    assert_eq!(first_error(server, name, requests), None, "{name:?}");
}

/// Makes the calls, but stops after a batch in which one has failed.
fn first_error(
    server: &Server,
    name: Name,
    requests: impl Iterator<Item = impl Message>,
) -> Option<Status> {
    let mut connection = Connection::over(server.connect().into(), None, "x").expect("a socket");
    let (headers, mut requests) = (header_block(METHODS[name as usize].path), requests.peekable());
    while requests.peek().is_some() {
        let (mut count, mut responses) = (0, Vec::new());
        while count < CALLS_AT_ONCE
            && connection.unsent_bytes() < LARGE_BYTES
            && let Some(request) = requests.next()
        {
            connection.call(&headers, &request.encode_to_vec());
            count += 1;
        }
        while responses.len() < count {
            connection.flush().and_then(|()| connection.receive(&mut responses)).expect("a frame");
        }
        if let Some(error) = responses.into_iter().find_map(|it| it.error) {
            return Some(error);
        }
    }
    None
}

fn noise(seed: usize, bytes: usize) -> Vec<u8> {
    let mut state = seed as u64 + 1;
    let mut out = Vec::with_capacity(bytes + 8);
    while out.len() < bytes {
        state = (state ^ (state >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        out.extend_from_slice(&state.to_le_bytes());
    }
    out
}

/// While other clients fill the budget, the server may refuse puts, and a client then repeats them.
fn put_all(server: &Server, count: usize, value: impl Fn(usize) -> Vec<u8>) {
    let put = |n| PutRequest { key: key(n), value: value(n).into(), ..PutRequest::default() };
    for _ in 0..PUT_ATTEMPTS_MAX {
        let Some(error) = first_error(server, Name::Put, (0..count).map(put)) else { return };
        assert_eq!(error.message, "etcdserver: too many requests");
        std::thread::sleep(Duration::from_millis(200));
    }
    panic!("the server keeps refusing puts");
}

/// Values that the store keeps whole.
pub fn random<const KEYS: usize, const BYTES: usize>(server: &Server) {
    put_all(server, KEYS, |number| noise(number, BYTES));
}

/// Values that the store keeps as patches, so that each response has to build them.
pub fn similar<const KEYS: usize, const BYTES: usize>(server: &Server) {
    let common = noise(0, BYTES);
    put_all(server, KEYS, |number| [&common[..], &number.to_be_bytes()].concat());
}

pub fn leases<const COUNT: i64>(server: &Server) {
    let grant = |number| LeaseGrantRequest { id: i64::MAX - number, ttl: 3600 };
    call_all(server, Name::LeaseGrant, (0..COUNT).map(grant));
}

/// `LEASE`, with keys of 1000 bytes.
pub fn leased_keys<const KEYS: usize>(server: &Server) {
    server.call::<()>(Name::LeaseGrant, &LeaseGrantRequest { id: LEASE, ttl: 3600 });
    let put =
        |n| PutRequest { key: format!("{n:01000}").into(), lease: LEASE, ..Default::default() };
    call_all(server, Name::Put, (0..KEYS).map(put));
}

/// Users and roles. The first user has every role, and the first role as many permissions.
pub fn users<const COUNT: usize>(server: &Server) {
    let user = |n| AuthUserAddRequest { name: name(n), password: "p".into(), ..Default::default() };
    call_all(server, Name::UserAdd, (0..COUNT).map(user));
    call_all(server, Name::RoleAdd, (0..COUNT).map(|n| AuthRoleAddRequest { name: name(n) }));
    let grant = |n| AuthUserGrantRoleRequest { user: name(0), role: name(n) };
    call_all(server, Name::UserGrantRole, (0..COUNT).map(grant));
    let permit = |n| AuthRoleGrantPermissionRequest {
        name: name(0),
        perm: Some(Permission { key: name(n).into(), ..Permission::default() }),
    };
    call_all(server, Name::RoleGrantPermission, (0..COUNT).map(permit));
}

/// As many alarms as there may be.
pub fn alarms(server: &Server) {
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let raise = |number| AlarmRequest { action, alarm, member_id: u64::MAX - number };
    call_all(server, Name::Alarm, (0..ALARMS_MAX as u64).map(raise));
}

/// Gives the member many long peer URLs.
pub fn peer_urls(server: &Server) {
    let list: MemberListResponse = server.call(Name::MemberList, &MemberListRequest::default());
    let peer_ur_ls = (0..MEDIUM_BYTES / 1000).map(|n| format!("unix://{n:01000}:1")).collect();
    let update = MemberUpdateRequest { id: list.members[0].id, peer_ur_ls };
    server.call::<()>(Name::MemberUpdate, &update);
}
