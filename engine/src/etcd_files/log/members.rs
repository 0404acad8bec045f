//! Follows the member list through the log: membership changes, and published attributes.

use super::message::Message;
use super::request::{CONF_CHANGE, MEMBER_ATTRIBUTES, NORMAL, V2_METHOD};
use crate::error::Reason;
use crate::etcd_files::import::parse_member;
use crate::state::{MemberChange, Members};
use crate::types::MemberId;

/// What an entry has done.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// It is a membership change. `None` if it is invalid: etcd logs those too, and skips them.
    Change(Option<MemberChange>),
    Attributes {
        member: MemberId,
        name: String,
        client_urls: Vec<String>,
    },
    /// It writes a key through the v2 API.
    V2Write,
}

/// Applies an entry to `members`. `max_learners` is etcd's `--max-learners`.
pub(super) fn apply(
    members: &mut Members,
    entry: Message<'_>,
    max_learners: usize,
) -> Result<Effect, String> {
    let data = entry.message(4)?;
    let effect = match entry.number(1) {
        NORMAL if data.has(V2_METHOD) => v2_request(data)?,
        NORMAL if data.has(MEMBER_ATTRIBUTES) => {
            let request = data.message(MEMBER_ATTRIBUTES)?;
            let (member, attributes) = (MemberId(request.number(1)), request.message(2)?);
            let (name, client_urls) = (attributes.text(1)?, attributes.texts(2)?);
            Effect::Attributes { member, name, client_urls }
        }
        NORMAL => Effect::None,
        CONF_CHANGE => Effect::Change(change(members, data, max_learners)?),
        other => return Err(format!("it has type {other}, which etcd does not write")),
    };
    if let Effect::Attributes { member, name, client_urls } = &effect {
        members.set_attributes(*member, name, client_urls);
    }
    Ok(effect)
}

/// A v2 request is {2 method, 3 path, 4 value}. Users' keys are below `/1`.
fn v2_request(request: Message<'_>) -> Result<Effect, String> {
    let (method, path) = (request.bytes(V2_METHOD), String::from_utf8_lossy(request.bytes(3)));
    let id = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    Ok(match (method, id.and_then(parse_id)) {
        (b"PUT", Some(member)) => {
            let attributes = parse_member(request.bytes(4))?;
            Effect::Attributes {
                member,
                name: attributes.name,
                client_urls: attributes.client_urls,
            }
        }
        (b"PUT" | b"POST", None) if path.starts_with("/1") => Effect::V2Write,
        _ => Effect::None,
    })
}

pub(super) fn parse_id(hex: &str) -> Option<MemberId> {
    u64::from_str_radix(hex, 16).ok().map(MemberId)
}

/// Makes a `ConfChange` {2 type, 3 member id, 4 the member as JSON}, if etcd would.
fn change(
    members: &mut Members,
    request: Message<'_>,
    max_learners: usize,
) -> Result<Option<MemberChange>, String> {
    let (id, json) = (MemberId(request.number(3)), request.bytes(4));
    let is_promotion = || {
        serde_json::from_slice::<serde_json::Value>(json).is_ok_and(|it| it["isPromote"] == true)
    };
    let mut name = String::new();
    let change = match request.number(2) {
        0 | 3 if is_promotion() => MemberChange::Promote(id),
        kind @ (0 | 3) => {
            let member = parse_member(json)?;
            name = member.name;
            MemberChange::Add { id, peer_urls: member.peer_urls, is_learner: kind == 3 }
        }
        1 => MemberChange::Remove(id),
        2 => MemberChange::Update { id, peer_urls: parse_member(json)?.peer_urls },
        other => return Err(format!("it is a membership change of the unknown type {other}")),
    };
    let learners = members.len() - members.voters().count();
    if matches!(change, MemberChange::Add { is_learner: true, .. }) && learners >= max_learners {
        return Ok(None);
    }
    match members.change(&change) {
        Ok(()) => {}
        // etcd makes these two changes.
        Err(Reason::Unhealthy) => return Err("it adds too many members".to_owned()),
        Err(Reason::NotEnoughStartedMembers) => return Err("it removes the last voter".to_owned()),
        Err(_) => return Ok(None),
    }
    // The founders of a cluster have their names from the start.
    if !name.is_empty() {
        members.set_attributes(id, &name, &[]);
    }
    Ok(Some(change))
}
