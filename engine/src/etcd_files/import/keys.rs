//! The bucket `key`: one record per version or tombstone, in revision order.

use crate::etcd_files::bbolt::read::Record;
use crate::mvcc::{Change, Kind};
use crate::protobuf::fields::{self, Field};
use crate::types::{LeaseId, Revision};

/// Parses a record's key, or a compaction revision of the bucket `meta`.
pub(super) fn parse_position(key: &[u8]) -> Result<(Revision, u32, Kind), String> {
    let parse = || {
        let (main, rest) = key.split_first_chunk()?;
        let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let kind = match mark {
            b"" => Kind::Put,
            b"t" => Kind::Delete,
            _ => return None,
        };
        let sub = u32::try_from(u64::from_be_bytes(*sub)).ok()?;
        Some((Revision(i64::from_be_bytes(*main)), sub, kind))
    };
    parse().ok_or_else(|| "not a revision".to_owned())
}

/// Decodes a record without copying. One without a value gives a change with an empty key.
pub(super) fn decode(record: Record<'_>) -> Result<Change<'_>, String> {
    let (main, sub, kind) = parse_position(record.key)?;
    let (create, lease) = (Revision(0), LeaseId(0));
    let mut change = Change { main, sub, kind, create, version: 0, lease, key: &[], value: &[] };
    let mut modified = Revision(0);
    fields::for_each(record.value, |number, field| {
        match (number, field) {
            (1, Field::Bytes(key)) => change.key = key,
            (2, Field::Number(create)) => change.create = Revision(create),
            (3, Field::Number(revision)) => modified = Revision(revision),
            (4, Field::Number(version)) => change.version = version,
            (5, Field::Bytes(value)) => change.value = value,
            (6, Field::Number(lease)) => change.lease = LeaseId(lease),
            _ => return fields::unknown(number),
        }
        Ok(())
    })?;
    if kind == Kind::Put && !record.value.is_empty() && modified != main {
        return Err(format!("mod_revision {modified} at revision {main}"));
    }
    Ok(change)
}
