//! The ledger of all requests that clients sent and all changes that they observed. Each value
//! starts with a unique *tag*, which identifies the put that wrote it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use ringbolt_proto::mvccpb::KeyValue;

/// Prefix of every key.
pub const PREFIX: &str = "cut/";
/// Range end that covers the prefix.
pub const PREFIX_END: &str = "cut0";

/// The values of all tags that end with this character have the same filler, so the server can
/// store them as patches (differences from one another).
pub const SIMILAR: char = '~';

/// A put or deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: i64,
    /// The full key, including the prefix.
    pub key: String,
    /// The tag of the new value, or `None` for a deletion.
    pub tag: Option<String>,
}

/// A change that a client observed.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The observed change.
    pub change: Change,
    /// When the client received it.
    pub at: Instant,
    /// The source, for error messages: a response, a watch or a read.
    pub by: &'static str,
}

/// The contents of the store at the last check.
#[derive(Clone, Debug, Default)]
pub struct Baseline {
    /// The store's revision.
    pub revision: i64,
    /// Mod revision and tag, by key.
    pub keys: BTreeMap<String, (i64, String)>,
}

/// The requests and observations on one disk since the last check. Shared by all clients.
#[derive(Default)]
pub struct Ledger {
    highest: AtomicI64,
    compacted: AtomicI64,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    observed: Vec<Observation>,
    /// The key for each tag that was sent. Entries are never removed.
    sent: HashMap<String, String>,
    /// Keys for which a deletion was sent.
    deletes: HashSet<String>,
    /// Number of unacknowledged deletions per key.
    pending_deletes: HashMap<String, usize>,
    failure: Option<String>,
}

impl Ledger {
    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Records a put before it is sent.
    pub fn record_put(&self, key: &str, tag: &str) {
        self.inner().sent.insert(tag.to_owned(), key.to_owned());
    }

    /// Records a deletion before it is sent.
    pub fn record_delete(&self, key: &str) {
        let mut inner = self.inner();
        inner.deletes.insert(key.to_owned());
        *inner.pending_deletes.entry(key.to_owned()).or_default() += 1;
    }

    /// Records that a deletion was acknowledged, so its effect is known.
    pub fn delete_acknowledged(&self, key: &str) {
        if let Some(count) = self.inner().pending_deletes.get_mut(key) {
            *count -= 1;
        }
    }

    /// Whether a deletion of the key was sent.
    pub fn was_deleted(&self, key: &str) -> bool {
        self.inner().deletes.contains(key)
    }

    /// Whether the key has a deletion with an unknown outcome.
    pub fn may_be_deleted(&self, key: &str) -> bool {
        self.inner().pending_deletes.get(key).is_some_and(|count| *count > 0)
    }

    /// Whether this tag was sent for this key.
    pub fn was_sent(&self, key: &str, tag: &str) -> bool {
        self.inner().sent.get(tag).is_some_and(|of| of == key)
    }

    /// Records that a client observed these changes just now.
    pub fn record_changes(&self, by: &'static str, changes: impl IntoIterator<Item = Change>) {
        let at = Instant::now();
        let observed = changes.into_iter().map(|change| Observation { change, at, by });
        self.inner().observed.extend(observed);
    }

    /// Records a failure. Only the first is kept.
    pub fn fail(&self, failure: String) {
        self.inner().failure.get_or_insert(failure);
    }

    /// The first recorded failure.
    pub fn failure(&self) -> Option<String> {
        self.inner().failure.clone()
    }

    /// The highest revision that any client observed.
    pub fn highest(&self) -> i64 {
        self.highest.load(Ordering::SeqCst)
    }

    /// Records the revision of a response. Fails if it is below `before`, the highest revision
    /// observed when the request was sent.
    pub fn observe(&self, before: i64, revision: i64) {
        if revision < before {
            self.fail(format!("a response at revision {revision} after one at {before}"));
        }
        self.highest.fetch_max(revision, Ordering::SeqCst);
    }

    /// The highest revision for which a compaction was sent.
    pub fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::SeqCst)
    }

    /// Records a compaction before it is sent.
    pub fn record_compact(&self, revision: i64) {
        self.compacted.fetch_max(revision, Ordering::SeqCst);
    }

    /// Removes and returns the observations since the last call.
    pub fn take_observed(&self) -> Vec<Observation> {
        std::mem::take(&mut self.inner().observed)
    }

    /// Forgets all deletions after a check, which has established their outcome.
    pub fn settle(&self) {
        let mut inner = self.inner();
        inner.deletes.clear();
        inner.pending_deletes.clear();
    }
}

/// Builds the value for a tag: the tag and size, followed by filler derived from the tag.
#[must_use]
pub fn value_of(tag: &str, size: usize) -> Vec<u8> {
    let mut value = format!("{tag} {size} ").into_bytes();
    let mut number = if tag.ends_with(SIMILAR) { 0 } else { u64::from(crc_of(tag)) };
    while value.len() < size {
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        value.extend(&number.to_le_bytes()[4..]);
    }
    value
}

fn crc_of(tag: &str) -> u32 {
    tag.bytes().fold(17, |sum: u32, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)))
}

/// Verifies a value and returns its tag.
///
/// # Errors
/// The value is not one that [`value_of`] produces.
pub fn tag_of(value: &[u8]) -> Result<String, String> {
    let wrong = || format!("a value that no client wrote: {:?}", &value[..value.len().min(40)]);
    let mut parts = value.splitn(3, |byte| *byte == b' ');
    let (tag, size) = (parts.next().ok_or_else(wrong)?, parts.next().ok_or_else(wrong)?);
    let tag = String::from_utf8(tag.to_vec()).map_err(|_| wrong())?;
    let size = std::str::from_utf8(size).ok().and_then(|size| size.parse().ok());
    if value_of(&tag, size.ok_or_else(wrong)?) == value { Ok(tag) } else { Err(wrong()) }
}

/// Converts a key-value from the server to a [`Change`].
///
/// # Errors
/// The value is not one that [`value_of`] produces.
pub fn change_of(pair: &KeyValue, deleted: bool) -> Result<Change, String> {
    let key = String::from_utf8_lossy(&pair.key).into_owned();
    let tag = if deleted { None } else { Some(tag_of(&pair.value)?) };
    Ok(Change { revision: pair.mod_revision, key, tag })
}
