//! The buckets `members` and `members_removed`.

use serde_json::Value;

use super::Source;
use crate::etcd_files::buckets;
use crate::state::{Member, Members};
use crate::types::MemberId;

pub(super) fn read(source: &mut Source<'_>) -> Result<Members, String> {
    let mut members = Members::default();
    source.scan(buckets::MEMBERS, &mut |record| {
        let is_new = members.insert(parse_member(record.value)?);
        if is_new { Ok(()) } else { Err("a member that is listed twice".to_owned()) }
    })?;
    source.scan(buckets::MEMBERS_REMOVED, &mut |record| {
        let id = str::from_utf8(record.key).ok().and_then(|id| u64::from_str_radix(id, 16).ok());
        members.mark_removed(MemberId(id.ok_or("not a member id")?));
        Ok(())
    })?;
    Ok(members)
}

/// Parses a member in etcd's JSON, as the bucket `members` and the context of a `ConfChange` have
/// it. A field that is missing or null is zero, empty or false.
///
/// # Errors
/// The JSON is invalid, or a field has the wrong type.
pub fn parse_member(json: &[u8]) -> Result<Member, String> {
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
