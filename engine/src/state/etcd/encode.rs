//! Encodes a command as an entry of etcd's log. Source of the numbers: etcd `raft_internal.proto`.
//!
//! etcd has no principal for the server, whose own commands therefore run as `root` with the
//! highest auth revision.

use bytes::Bytes;
use prost::Message;
use ringbolt_consensus::EntryKind;
use serde_json::json;

use super::request::{AUTHENTICATE, CLUSTER_VERSION, HEADER, MEMBER_ATTRIBUTES};
use super::{ENVELOPE, header};
use crate::auth::{AuthChange, Principal, ROOT, TokenDigest, encode_hash};
use crate::error::Reason;
use crate::protobuf::Builder;
use crate::state::{Command, Envelope, MemberChange, Members};

/// The bits of a request id below those of the member.
const REQUEST_BITS: u32 = 48;

/// What a login carries in place of a digest while the cluster is mixed: etcd needs the secret
/// itself. `None` if it is empty or too long.
#[must_use]
pub fn login_token(secret: &[u8]) -> Option<TokenDigest> {
    let mut token = TokenDigest::default();
    token.get_mut(..secret.len()).filter(|_| !secret.is_empty())?.copy_from_slice(secret);
    Some(token)
}

/// The stored entry that makes etcd's members and this one run `command`.
///
/// # Errors
/// `Mixed` if etcd has no such command.
pub(crate) fn encode(
    command: &Command,
    envelope: &Envelope,
    members: &Members,
) -> Result<Bytes, Reason> {
    // etcd finds its waiting caller by this id alone, so it must not collide with the ids of
    // another member.
    let id = (envelope.origin.0 << REQUEST_BITS) | (envelope.request & ((1 << REQUEST_BITS) - 1));
    let entry = if let Command::MemberChange(change) = command {
        conf_change(Builder::after(header(EntryKind::Membership).into()), id, change, members)
    } else {
        let (number, body) = request(command)?;
        let (user, auth_revision) = match (command, &envelope.principal) {
            (Command::Auth(AuthChange::Authenticate { revision, .. }), _) => ("", *revision),
            (_, Principal::Anonymous) => ("", 0),
            (_, Principal::User { name, revision }) => (&**name, *revision),
            (_, Principal::Server) => (ROOT, u64::MAX),
        };
        let caller = Builder::default().number(1, id).bytes(2, user).number(3, auth_revision);
        let entry = Builder::after(header(EntryKind::Command).into());
        entry.message(number, body).message(HEADER, caller)
    };
    Ok(entry.bytes(ENVELOPE, envelope.fixed_fields()).finish().into())
}

/// The field of `InternalRaftRequest` for `command`, and its contents.
fn request(command: &Command) -> Result<(u32, Vec<u8>), Reason> {
    Ok(match command {
        Command::Nothing => return request(&Command::placeholder()),
        Command::Put(put) => (4, put.encode_to_vec()),
        Command::DeleteRange(delete) => (5, delete.encode_to_vec()),
        Command::Txn(txn) => (6, txn.encode_to_vec()),
        Command::Compact(compact) => (7, compact.encode_to_vec()),
        Command::LeaseGrant(grant) => (8, grant.encode_to_vec()),
        Command::LeaseRevoke(revoke) => (9, revoke.encode_to_vec()),
        Command::Alarm(alarm) => (10, alarm.encode_to_vec()),
        // etcd's lease checkpoint, without a remaining time, which clears the stored one.
        Command::LeaseRenewed(id) => {
            let checkpoint = Builder::default().number(1, id.0.cast_unsigned());
            (11, Builder::default().message(1, checkpoint).finish())
        }
        Command::Auth(change) => {
            let (number, body) = auth_request(change);
            (number, body.finish())
        }
        Command::MemberAttributes { member, name, client_urls } => {
            let named = Builder::default().bytes(1, name);
            let attributes = client_urls.iter().fold(named, |it, url| it.message(2, url));
            let body = Builder::default().number(1, member.0).message(2, attributes);
            (MEMBER_ATTRIBUTES, body.finish())
        }
        Command::ClusterVersion(version) => {
            (CLUSTER_VERSION, Builder::default().bytes(1, version).finish())
        }
        _ => return Err(Reason::Mixed),
    })
}

fn auth_request(change: &AuthChange) -> (u32, Builder) {
    let named = |name: &str| Builder::default().bytes(1, name);
    match change {
        AuthChange::Enable => (1000, Builder::default()),
        AuthChange::Disable => (1011, Builder::default()),
        AuthChange::Authenticate { user, token, .. } => {
            let secret = token.split(|byte| *byte == 0).next().unwrap_or_default();
            (AUTHENTICATE, named(user).bytes(3, secret))
        }
        AuthChange::UserAdd { user, password_hash } => {
            let options = Builder::default().number(1, password_hash.is_none().into());
            let hash = encode_hash(password_hash.as_deref().unwrap_or_default());
            (1100, named(user).message(3, options).bytes(4, hash))
        }
        AuthChange::UserDelete { user } => (1101, named(user)),
        AuthChange::UserChangePassword { user, password_hash } => {
            (1103, named(user).bytes(3, encode_hash(password_hash)))
        }
        AuthChange::UserGrantRole { user, role } => (1104, named(user).bytes(2, role)),
        AuthChange::UserRevokeRole { user, role } => (1105, named(user).bytes(2, role)),
        AuthChange::RoleAdd { role } => (1200, named(role)),
        AuthChange::RoleDelete { role } => (1201, named(role)),
        AuthChange::RoleGrantPermission { role, permission } => {
            (1203, named(role).message(2, permission.encode_to_vec()))
        }
        AuthChange::RoleRevokePermission { role, key, range_end } => {
            (1204, named(role).bytes(2, key).bytes(3, range_end))
        }
    }
}

/// A `ConfChange` is {1 request id, 2 type, 3 member id, 4 the member as JSON}.
fn conf_change(entry: Builder, request: u64, change: &MemberChange, members: &Members) -> Builder {
    let (kind, id, member) = match change {
        MemberChange::Add { id, peer_urls, is_learner } => {
            let member = json!({"id": id.0, "peerURLs": peer_urls, "isLearner": is_learner});
            (if *is_learner { 3 } else { 0 }, id, member.to_string())
        }
        MemberChange::Remove(id) => (1, id, String::new()),
        MemberChange::Promote(id) => (0, id, json!({"id": id.0, "isPromote": true}).to_string()),
        MemberChange::Update { id, peer_urls } => {
            // etcd stores this flag with the URLs.
            let is_learner = members.get(*id).is_some_and(|member| member.is_learner);
            (2, id, json!({"id": id.0, "peerURLs": peer_urls, "isLearner": is_learner}).to_string())
        }
    };
    entry.number(1, request).number(2, kind).number(3, id.0).bytes(4, member)
}
