//! A row of kine's table, and the names that have a meaning of their own in it.
//!
//! The table has one row per write, and one write per revision. Source: kine 0.17 `pkg/drivers`.

use bytes::Bytes;

use super::limits::SHOWN_KEY_BYTES_MAX;

/// The apiserver's key for its compactions. In the table the name belongs to a row of kine itself,
/// whose `prev_revision` is the compacted revision.
pub const COMPACT_KEY: &str = "compact_rev_key";
/// The name under which kine stores the apiserver's [`COMPACT_KEY`].
pub const STORED_COMPACT_KEY: &str = "compact_rev_key_apiserver";

/// One write. A `NULL` is read as zero or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The revision.
    pub id: i64,
    /// The key.
    pub name: Bytes,
    /// Whether the write created the key.
    pub created: bool,
    /// Whether the row is a tombstone.
    pub deleted: bool,
    /// The id of the row that created the key; 0 in that row itself.
    pub create_revision: i64,
    /// The id of the row that this one replaces, or 0. kine's compaction removes that row.
    pub prev_revision: i64,
    /// The TTL in seconds; kine's `LeaseGrant` returns the TTL as the lease's id.
    pub lease: i64,
    /// The value.
    pub value: Bytes,
    /// The value of the replaced row, which watchers get as `prev_kv`.
    pub old_value: Bytes,
}

impl Row {
    /// The row that takes up an id without a write.
    pub fn gap(id: i64) -> Row {
        Row { id, name: format!("gap-{id}").into(), deleted: true, ..Row::default() }
    }
}

/// Whether `name` has the form of a gap row's name.
pub fn is_gap_name(name: &[u8]) -> bool {
    name.strip_prefix(b"gap-").is_some_and(|id| !id.is_empty() && id.iter().all(u8::is_ascii_digit))
}

/// Splits the stored value of [`STORED_COMPACT_KEY`] into the key's version and its value. Before
/// 0.14.4 kine stored only the version, and served the value `0`.
pub fn split_compact_value(stored: &[u8]) -> (Option<i64>, &[u8]) {
    let (version, value) = match stored.iter().position(|&byte| byte == b'|') {
        Some(at) => (&stored[..at], &stored[at + 1..]),
        None => (stored, &b"0"[..]),
    };
    (str::from_utf8(version).ok().and_then(|text| text.parse().ok()), value)
}

/// The reverse of [`split_compact_value`].
pub fn join_compact_value(version: i64, value: &[u8]) -> Bytes {
    [format!("{version}|").as_bytes(), value].concat().into()
}

/// A key for a message: quoted, escaped, and cut if it is long.
pub fn shown(key: &[u8]) -> String {
    let start = &key[..key.len().min(SHOWN_KEY_BYTES_MAX)];
    format!("\"{}\"{}", start.escape_ascii(), if start.len() < key.len() { "..." } else { "" })
}
