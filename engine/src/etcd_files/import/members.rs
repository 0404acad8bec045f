//! The buckets `members` and `members_removed`.

use super::Source;
use crate::etcd_files::buckets;
use crate::state::Members;
use crate::state::etcd::members::parse_member;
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
