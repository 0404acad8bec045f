//! Follows the member list through the log: membership changes, and published attributes.

use serde_json::Value;

use super::request::{CONF_CHANGE, MEMBER_ATTRIBUTES, NORMAL, V2_METHOD};
use crate::error::Reason;
use crate::protobuf::Message;
use crate::state::{Member, MemberChange, Members};
use crate::types::MemberId;

/// What an entry has done.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    /// The entry is a membership change. `None` if the change is invalid: etcd's Raft log holds
    /// invalid changes too, and etcd skips them.
    Change(Option<MemberChange>),
    Attributes {
        member: MemberId,
        name: String,
        client_urls: Vec<String>,
    },
    /// The entry writes a key through the v2 API.
    V2Write,
}

/// Applies an entry to `members`. `max_learners` is etcd's `--max-learners`.
pub(crate) fn apply(
    members: &mut Members,
    entry: Message<'_>,
    max_learners: usize,
) -> Result<Effect, String> {
    let data = entry.message(4)?;
    let effect = match entry.number(1) {
        NORMAL => publish(data)?,
        CONF_CHANGE => {
            let (change, name) = decode_change(data)?;
            Effect::Change(make(members, &change, &name, max_learners)?.then_some(change))
        }
        other => return Err(format!("it has type {other}, which etcd does not write")),
    };
    if let Effect::Attributes { member, name, client_urls } = &effect {
        members.set_attributes(*member, name, client_urls);
    }
    Ok(effect)
}

/// Decodes the member attributes that the request of a normal entry publishes, if any.
pub(super) fn publish(request: Message<'_>) -> Result<Effect, String> {
    if request.has(V2_METHOD) {
        return v2_request(request);
    }
    if !request.has(MEMBER_ATTRIBUTES) {
        return Ok(Effect::None);
    }
    let request = request.message(MEMBER_ATTRIBUTES)?;
    let (member, attributes) = (MemberId(request.number(1)), request.message(2)?);
    Ok(Effect::Attributes { member, name: attributes.text(1)?, client_urls: attributes.texts(2)? })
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

pub(crate) fn parse_id(hex: &str) -> Option<MemberId> {
    u64::from_str_radix(hex, 16).ok().map(MemberId)
}

/// Decodes a `ConfChange` {2 type, 3 member id, 4 the member as JSON}, and the name of a founder.
pub(super) fn decode_change(request: Message<'_>) -> Result<(MemberChange, String), String> {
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
    Ok((change, name))
}

/// Makes a change if etcd would, and returns whether it did.
pub(super) fn make(
    members: &mut Members,
    change: &MemberChange,
    name: &str,
    max_learners: usize,
) -> Result<bool, String> {
    let learners = members.len() - members.voters().count();
    if matches!(change, MemberChange::Add { is_learner: true, .. }) && learners >= max_learners {
        return Ok(false);
    }
    match members.change(change) {
        Ok(()) => {}
        // etcd would make these two changes, but this member list cannot hold the result.
        Err(Reason::Unhealthy) => return Err("it adds too many members".to_owned()),
        Err(Reason::NotEnoughStartedMembers) => return Err("it removes the last voter".to_owned()),
        Err(_) => return Ok(false),
    }
    // The founders of a cluster have their names from the start.
    if let MemberChange::Add { id, .. } = change {
        members.set_attributes(*id, name, &[]);
    }
    Ok(true)
}

/// Parses a member in etcd's JSON, as the bucket `members` and the context of a `ConfChange` have
/// it. A field that is missing or null is zero, empty or false.
///
/// # Errors
/// The JSON is invalid, or a field has the wrong type.
pub(crate) fn parse_member(json: &[u8]) -> Result<Member, String> {
    let json: Value =
        serde_json::from_slice(json).map_err(|error| format!("a member's JSON: {error}"))?;
    if !json.is_object() {
        return Err("a member's JSON is not an object".to_owned());
    }
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let texts = |value: &Value| value.as_array()?.iter().map(text).collect::<Option<Vec<_>>>();
    let id = MemberId(field(&json, "id", Value::as_u64)?);
    Ok(Member {
        name: field(&json, "name", text)?,
        client_urls: field(&json, "clientURLs", texts)?,
        is_learner: field(&json, "isLearner", Value::as_bool)?,
        ..Member::new(id, field(&json, "peerURLs", texts)?)
    })
}

fn field<T: Default>(
    json: &Value,
    name: &str,
    convert: impl Fn(&Value) -> Option<T>,
) -> Result<T, String> {
    match &json[name] {
        Value::Null => Ok(T::default()),
        value => convert(value).ok_or_else(|| format!("a member's {name} has the wrong type")),
    }
}
