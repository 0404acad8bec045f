//! Translates an entry of etcd's log into a command (EL3).
//!
//! The log holds requests, not results: also those that etcd refused when it applied them. Each
//! command therefore carries the principal with which it is checked as etcd checked the request.

use bytes::Bytes;
use ringbolt_proto::authpb::Permission;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{LeaseGrantRequest, TxnRequest};
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire;

use super::{ENVELOPE, login_token};
use crate::auth::{AuthChange, Principal, decode_hash};
use crate::lease::effective_ttl_s;
use crate::limits::TXN_MESSAGE_DEPTH_MAX;
use crate::protobuf::Message;
use crate::protobuf::fields::Field;
use crate::state::{Command, validate};

/// The types of a Raft entry that etcd writes.
pub(crate) const NORMAL: u64 = 0;
pub(crate) const CONF_CHANGE: u64 = 1;

/// Fields of `InternalRaftRequest`. A v2 request is another message, but only it has a field 2.
pub(crate) const V2_METHOD: u32 = 2;
pub(crate) const MEMBER_ATTRIBUTES: u32 = 1301;
const OLD_ID: u32 = 1;
pub(super) const HEADER: u32 = 100;
pub(super) const AUTHENTICATE: u32 = 1012;
pub(super) const CHANGE_PASSWORD: u32 = 1103;
pub(super) const CLUSTER_VERSION: u32 = 1300;
const DOWNGRADE: u32 = 1302;

/// What etcd took from its flags or from chance when it applied an entry.
#[derive(Clone, Copy)]
pub struct Settings {
    /// The minimum TTL of a lease. Unit: seconds.
    pub min_lease_ttl_s: i64,
    /// Hashes a password with a salt. The result must depend on nothing else. Only etcd 3.4 logs
    /// passwords that are not hashed.
    pub hash_password: fn(&[u8], [u8; 16]) -> Result<Bytes, String>,
}

/// Everything besides an entry's bytes that its command depends on.
pub(crate) struct Context {
    pub(crate) settings: Settings,
    /// The salt for hashing a password in the entry. It is the same on every member, and different
    /// for each entry.
    pub(crate) salt: [u8; 16],
    /// Whether the empty password is stored as its hash, as in 3.4, or an empty hash.
    pub(crate) hashes_empty_password: bool,
}

pub(crate) fn may_change_members(entry: Message<'_>) -> bool {
    let is_attribute = |(number, _)| number == V2_METHOD || number == MEMBER_ATTRIBUTES;
    entry.number(1) != NORMAL || entry.message(4).is_ok_and(|it| it.fields().any(is_attribute))
}

/// Translates the data of a normal entry. Returns `None` if it changes nothing but the member list.
pub(crate) fn translate(
    data: &[u8],
    context: &Context,
) -> Result<Option<(Command, Principal)>, String> {
    let request = Message::parse(data)?;
    if data.is_empty() || request.has(V2_METHOD) {
        return Ok(None);
    }
    let mut bodies =
        request.fields().filter(|(number, _)| ![OLD_ID, HEADER, ENVELOPE].contains(number));
    let (Some((number, Field::Bytes(body))), None) = (bodies.next(), bodies.next()) else {
        return Err("it does not hold exactly one request".to_owned());
    };
    let Some(command) = command(number, body, context)? else { return Ok(None) };
    validate::stored(&command)?;
    let principal = match (&command, caller(request)?) {
        // etcd checks these callers before it proposes, if at all, and proposes some by itself.
        (Command::Compact(_) | Command::LeaseGrant(_) | Command::Alarm(_), _) => Principal::Server,
        // In etcd, once it is in the log, even an anonymous revocation succeeds if the lease has no
        // keys. A principal without permissions has the same effect here.
        (Command::LeaseRevoke(_), Principal::Anonymous) => Principal::nameless(0),
        (_, caller) => caller,
    };
    Ok(Some((command, principal)))
}

/// The client that the header of a request names.
pub(super) fn caller(request: Message<'_>) -> Result<Principal, String> {
    let header = request.message(HEADER)?;
    Ok(Principal::user(String::from_utf8_lossy(header.bytes(2)).into(), header.number(3)))
}

/// Translates the requests that matter only while etcd has members in the cluster.
pub(crate) fn login_or_version(request: Message<'_>) -> Result<Option<Command>, String> {
    if request.has(CLUSTER_VERSION) {
        return Ok(Some(Command::ClusterVersion(request.message(CLUSTER_VERSION)?.text(1)?)));
    }
    if request.has(DOWNGRADE) {
        let downgrade = request.message(DOWNGRADE)?;
        let target = (downgrade.number(1) != 0).then(|| downgrade.text(2)).transpose()?;
        return Ok(Some(Command::Downgrade(target)));
    }
    // A login for a JWT has no secret, and so issues no simple token here.
    let login = request.message(AUTHENTICATE)?;
    let (Ok(user), Some(token)) = (login.text(1), login_token(login.bytes(3))) else {
        return Ok(None);
    };
    let revision = request.message(HEADER)?.number(3);
    Ok(Some(Command::Auth(AuthChange::Authenticate { user, revision, token })))
}

/// Whether a request is a known change of users or roles.
pub(super) fn changes_auth(request: Message<'_>) -> bool {
    request.fields().any(|(number, _)| matches!(number, 1100..=1105 | 1200..=1204))
}

/// Whether a request adds a user or a role, or has a password in clear text.
pub(super) fn adds_to_auth(request: Message<'_>) -> bool {
    let has_password =
        request.message(CHANGE_PASSWORD).is_ok_and(|change| !change.bytes(2).is_empty());
    request.has(1100) || request.has(1200) || has_password
}

/// Source of the numbers: etcd `raft_internal.proto`.
fn command(number: u32, body: &[u8], context: &Context) -> Result<Option<Command>, String> {
    Ok(Some(match number {
        4 => Command::Put(decode(body)?),
        5 => Command::DeleteRange(decode(body)?),
        6 => {
            let mut txn = decode(body)?;
            clear_sort_options(&mut txn);
            Command::Txn(txn)
        }
        7 => Command::Compact(decode(body)?),
        8 => {
            let LeaseGrantRequest { id, ttl } = decode(body)?;
            let ttl = effective_ttl_s(ttl, context.settings.min_lease_ttl_s.max(1));
            Command::LeaseGrant(LeaseGrantRequest { id, ttl })
        }
        9 => Command::LeaseRevoke(decode(body)?),
        10 => Command::Alarm(decode(body)?),
        // Reads, logins, the remaining TTLs of leases, versions, attributes, and a test's no-op.
        3 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => return Ok(None),
        _ => return Ok(auth_change(number, Message::parse(body)?, context)?.map(Command::Auth)),
    }))
}

/// Returns `None` for a request that etcd refuses whatever its state.
fn auth_change(
    number: u32,
    body: Message<'_>,
    context: &Context,
) -> Result<Option<AuthChange>, String> {
    let name = || body.text(1);
    let hash = || (context.settings.hash_password)(body.bytes(2), context.salt);
    Ok(match number {
        1000 => Some(AuthChange::Enable),
        1011 => Some(AuthChange::Disable),
        1100 => {
            let has_no_password = body.message(3)?.number(1) != 0;
            let password_hash = match body.bytes(4) {
                _ if has_no_password => Some(None),
                [] if context.hashes_empty_password || !body.bytes(2).is_empty() => {
                    Some(Some(hash()?))
                }
                given => decode_hash(given).map(Some),
            };
            let user = name()?;
            password_hash.map(|password_hash| AuthChange::UserAdd { user, password_hash })
        }
        1101 => Some(AuthChange::UserDelete { user: name()? }),
        CHANGE_PASSWORD => {
            let password_hash = match body.bytes(3) {
                [] if context.hashes_empty_password || !body.bytes(2).is_empty() => Some(hash()?),
                given => decode_hash(given),
            };
            let user = name()?;
            password_hash
                .map(|password_hash| AuthChange::UserChangePassword { user, password_hash })
        }
        1104 => Some(AuthChange::UserGrantRole { user: name()?, role: body.text(2)? }),
        1105 => Some(AuthChange::UserRevokeRole { user: name()?, role: body.text(2)? }),
        1200 => Some(AuthChange::RoleAdd { role: name()? }),
        1201 => Some(AuthChange::RoleDelete { role: name()? }),
        1203 if !body.has(2) => None,
        1203 => {
            let permission: Permission = decode(body.bytes(2))?;
            Some(AuthChange::RoleGrantPermission { role: name()?, permission })
        }
        1204 => Some(AuthChange::RoleRevokePermission {
            role: name()?,
            key: Bytes::copy_from_slice(body.bytes(2)),
            range_end: Bytes::copy_from_slice(body.bytes(3)),
        }),
        _ => return Err(format!("its request has type {number}, which etcd 3.7 does not have")),
    })
}

fn decode<M: prost::Message + Described + Default>(body: &[u8]) -> Result<M, String> {
    let body = wire::sanitize(Bytes::copy_from_slice(body), M::SCHEMA, TXN_MESSAGE_DEPTH_MAX);
    let body = body.map_err(|error| format!("its request is malformed ({error:?})"))?;
    M::decode(body).map_err(|error| error.to_string())
}

/// Older releases log sort options that are invalid. They affect only the response.
fn clear_sort_options(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestRange(range))
                if SortOrder::try_from(range.sort_order).is_err()
                    || SortTarget::try_from(range.sort_target).is_err() =>
            {
                (range.sort_order, range.sort_target) = (0, 0);
            }
            Some(Request::RequestTxn(nested)) => clear_sort_options(nested),
            _ => {}
        }
    }
}
