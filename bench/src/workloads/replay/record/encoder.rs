//! Turns keys and events into the lines of a recording.
//!
//! RE1: no byte of a key, a value or a lease id reaches the file, and no hash of one. It gets only
//! counters, lengths, offsets, and the names in `resources`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use hashbrown::HashMap;
use ringbolt_proto::mvccpb::KeyValue;

use super::resources;
use crate::limits::{
    RECORD_CANDIDATES_MAX, RECORD_KEYS_BYTES_MAX, RECORD_WRITE_PARTS_MAX, RECORDING_KEYS_MAX,
    RECORDING_RESOURCES_MAX, RECORDING_WRITES_MAX,
};
use crate::workloads::replay::format::{Change, Copied, Flaw, Line, NewKey, Write, Writer};
use crate::workloads::replay::similarity::{SOURCES_MAX, Window, find_copies};

/// The memory of a live key beside its name.
const KEY_BYTES: usize = 120;
/// The default of etcd's `--max-txn-ops`.
const TXN_OPERATIONS_DEFAULT: usize = 128;

/// A recording in progress.
pub struct Encoder {
    /// The file.
    pub writer: Writer,
    /// The resources, indexed by their number.
    pub resources: Vec<Resource>,
    /// The flaws that have been noted in the file.
    pub flaws: BTreeSet<Flaw>,
    /// The number of writes with a time.
    pub writes: usize,
    root: Vec<u8>,
    resource_numbers: HashMap<Vec<u8>, usize>,
    keys: BTreeMap<Box<[u8]>, Key>,
    keys_bytes: usize,
    last_key: u32,
    /// By id, the number of each lease that has keys, and how many it has.
    leases: HashMap<i64, (u32, usize)>,
    last_lease: u32,
    window: Window,
    puts: usize,
    draft: Draft,
}

/// What the recording has of a resource.
#[derive(Default)]
pub struct Resource {
    /// The resource's name in the recording file; `None` if it is recorded without a name.
    pub name: Option<&'static str>,
    /// The number of the resource's changes that have a time.
    pub changes: usize,
    /// The size of the keys and values of the changes that `changes` counts.
    pub bytes: usize,
    /// The numbers of its last puts with the sizes of their values, the newest first.
    recent: VecDeque<(usize, usize)>,
}

#[derive(Clone, Copy)]
struct Key {
    number: u32,
    lease: i64,
}

/// The write that is being collected.
#[derive(Default)]
struct Draft {
    write: Write,
    copies: usize,
    /// The key after the one that the last change has deleted.
    successor: Option<u32>,
    /// The lease of all its keys, if it only deletes.
    lease: Option<i64>,
}

impl Encoder {
    /// Returns an encoder for a store in which Kubernetes has `etcd_prefix`.
    pub fn new(writer: Writer, etcd_prefix: &str) -> Encoder {
        Encoder {
            writer,
            resources: Vec::new(),
            flaws: BTreeSet::new(),
            writes: 0,
            // kube-apiserver adds these slashes too.
            root: format!("/{}/", etcd_prefix.trim_matches('/')).replace("//", "/").into(),
            resource_numbers: HashMap::new(),
            keys: BTreeMap::new(),
            keys_bytes: 0,
            last_key: 0,
            leases: HashMap::new(),
            last_lease: 0,
            window: Window::default(),
            puts: 0,
            draft: Draft::default(),
        }
    }

    /// Adds a put to the current write.
    pub fn put(&mut self, ms: Option<u32>, kv: &KeyValue, last_version: &[u8]) -> io::Result<()> {
        let resource = self.begin_change(ms, kv)?;
        let lease = self.attach(kv.lease);
        let (key, new) = if let Some(key) = self.keys.get_mut(&kv.key[..]) {
            let last = std::mem::replace(key, Key { lease: kv.lease, ..*key });
            self.detach(last.lease);
            (last.number, None)
        } else {
            let before = self.keys.range::<[u8], _>((Unbounded, Excluded(&kv.key[..]))).next_back();
            let after = before.map_or(0, |(_, key)| key.number);
            self.last_key += 1;
            self.keys_bytes += kv.key.len() + KEY_BYTES;
            self.keys.insert(kv.key[..].into(), Key { number: self.last_key, lease: kv.lease });
            (self.last_key, Some(NewKey { resource, after, bytes: kv.key.len() }))
        };
        let (copies, draft) = (self.describe(resource, kv, last_version), &mut self.draft);
        draft.copies += copies.len();
        (draft.successor, draft.lease, draft.write.revokes) = (None, None, 0);
        draft.write.changes.push(Change::Put { key, new, bytes: kv.value.len(), lease, copies });
        Ok(())
    }

    /// Adds a delete to the current write, unless a compaction has hidden the key's creation. A
    /// write that deletes exactly the keys of a lease counts as the end of that lease.
    pub fn delete(&mut self, ms: Option<u32>, kv: &KeyValue) -> io::Result<()> {
        let Some(Key { number, lease }) = self.keys.remove(&kv.key[..]) else { return Ok(()) };
        self.begin_change(ms, kv)?;
        self.keys_bytes -= kv.key.len() + KEY_BYTES;
        let (emptied, draft) = (self.detach(lease), &mut self.draft);
        let is_uniform = draft.write.changes.is_empty() || draft.lease == Some(lease);
        draft.lease = is_uniform.then_some(lease);
        draft.write.revokes = emptied.filter(|_| is_uniform).unwrap_or(0);
        let adjacent = draft.successor == Some(number);
        let next = self.keys.range::<[u8], _>((Excluded(&kv.key[..]), Unbounded)).next();
        draft.successor = next.map(|(_, key)| key.number);
        draft.write.changes.push(Change::Delete { key: number, adjacent });
        Ok(())
    }

    /// Ends the write of a watched revision. If it has more separate deletes of one lease's keys
    /// than a transaction can hold, it must be the end of that lease. Keys that the lease seems to
    /// have left are then deleted too, because a compaction has hidden their deletes.
    pub fn end_revision(&mut self) -> io::Result<()> {
        let Draft { write: Write { ms, ref changes, .. }, lease, .. } = self.draft;
        let ranges =
            changes.iter().filter(|it| matches!(it, Change::Delete { adjacent: false, .. }));
        if let Some(lease) = lease.filter(|lease| self.leases.contains_key(lease))
            && [Flaw::Stale, Flaw::Gap].iter().any(|flaw| self.flaws.contains(flaw))
            && ranges.count() > TXN_OPERATIONS_DEFAULT
        {
            let left = self.keys.iter().filter(|(_, key)| key.lease == lease);
            for key in Vec::from_iter(left.map(|(name, _)| Bytes::copy_from_slice(name))) {
                self.delete(ms, &KeyValue { key, ..KeyValue::default() })?;
            }
        }
        self.end_write()
    }

    /// Returns the prefix of the Kubernetes resource that `key` is in.
    pub fn resource_prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        Some(resources::prefix_of(key, &self.root)).filter(|prefix| prefix.starts_with(&self.root))
    }

    /// Appends the current write to the file, if it has changes.
    pub fn end_write(&mut self) -> io::Result<()> {
        let Draft { write, .. } = std::mem::take(&mut self.draft);
        if write.changes.is_empty() {
            return Ok(());
        }
        self.writes += usize::from(write.ms.is_some());
        self.writer.append(&Line::Write(write))
    }

    /// Notes a flaw in the file.
    pub fn note(&mut self, flaw: Flaw) -> io::Result<()> {
        if self.flaws.insert(flaw) { self.writer.append(&Line::Flaw(flaw)) } else { Ok(()) }
    }

    /// Checks the limits, counts the change, and returns its resource.
    fn begin_change(&mut self, ms: Option<u32>, kv: &KeyValue) -> io::Result<usize> {
        if self.draft.write.changes.len() + self.draft.copies >= RECORD_WRITE_PARTS_MAX {
            self.end_write()?;
        }
        let is_full = self.last_key >= RECORDING_KEYS_MAX || self.writes >= RECORDING_WRITES_MAX;
        if is_full || self.keys_bytes > RECORD_KEYS_BYTES_MAX {
            let text = "a recording holds no more keys or writes; record only a --prefix";
            return Err(io::Error::other(text));
        }
        self.draft.write.ms = ms;
        let number = self.resource_of(&kv.key)?;
        if ms.is_some() {
            self.resources[number].changes += 1;
            self.resources[number].bytes += kv.key.len() + kv.value.len();
        }
        Ok(number)
    }

    fn resource_of(&mut self, key: &[u8]) -> io::Result<usize> {
        let prefix = resources::prefix_of(key, &self.root);
        if let Some(number) = self.resource_numbers.get(prefix) {
            return Ok(*number);
        }
        let (name, number) = (resources::name_of(prefix, &self.root), self.resources.len());
        // This leaves room for the named resources, and for the one that takes all further keys.
        if number >= RECORDING_RESOURCES_MAX / 2 && name.is_none() && !prefix.is_empty() {
            return self.resource_of(b"");
        }
        self.writer.append(&Line::Resource(name.map(str::to_owned)))?;
        self.resources.push(Resource { name, ..Resource::default() });
        self.resource_numbers.insert(prefix.to_vec(), number);
        Ok(number)
    }

    /// Compares a value with its last version, with the resource's newest value, and with those of
    /// the nearest sizes: objects from one template have nearly the same size in the same state.
    /// A Secret is compared only with its last version.
    fn describe(&mut self, resource: usize, kv: &KeyValue, last_version: &[u8]) -> Vec<Copied> {
        let (value, is_secret) = (&kv.value[..], resources::is_secret(&kv.key));
        let recent = &mut self.resources[resource].recent;
        let mut candidates: Vec<_> = recent.iter().copied().filter(|_| !is_secret).collect();
        if let Some(older) = candidates.get_mut(1..) {
            older.sort_by_key(|(_, bytes)| bytes.abs_diff(value.len()));
        }
        let sources = [0].into_iter().chain(candidates.iter().map(|(put, _)| self.puts - put));
        let sources = sources.map(|source| (source, self.window.source(source, last_version)));
        let copies = find_copies(value, &sources.take(SOURCES_MAX).collect::<Vec<_>>());
        if !is_secret {
            recent.truncate(RECORD_CANDIDATES_MAX - 1);
            recent.push_front((self.puts, value.len()));
        }
        // A slice would keep its whole response in memory.
        self.window.push(Bytes::copy_from_slice(value));
        self.puts += 1;
        copies
    }

    /// Counts a key of a lease, and returns the lease's number.
    fn attach(&mut self, lease: i64) -> u32 {
        if lease == 0 {
            return 0;
        }
        let (number, keys) = self.leases.entry(lease).or_insert_with(|| {
            self.last_lease = self.last_lease.saturating_add(1);
            (self.last_lease, 0)
        });
        *keys += 1;
        *number
    }

    /// Returns the lease's number if this was its last key.
    fn detach(&mut self, lease: i64) -> Option<u32> {
        let (_, keys) = self.leases.get_mut(&lease)?;
        *keys -= 1;
        if *keys == 0 { self.leases.remove(&lease).map(|(number, _)| number) } else { None }
    }
}
