//! The second pass over a recording: turns its writes into operations with keys and values.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use super::format::{Change, Line, Reader, Write};
use super::outline::{Key, Outline, Place};
use super::similarity::Window;
use crate::kube::requests::Registry;
use crate::limits::{RECORDING_KEYS_MAX, REQUEST_BYTES_MAX};

/// The writes of a recording, in their order.
pub struct Script<'a> {
    outline: &'a Outline,
    registry: Registry,
    reader: Reader,
    window: Window,
    /// The values of the live keys.
    values: HashMap<Place, Bytes>,
    /// By lease, the keys that have ever had it.
    leased: HashMap<u32, HashSet<Place>>,
}

/// A recorded write. It lacks only what the server decides: revisions and the ids of leases.
#[derive(Default)]
pub struct Request {
    /// The operations of the write's transaction, unless the write is a lease revocation.
    pub operations: Vec<Operation>,
    /// The lease that the write revokes, or 0.
    pub revokes: u32,
    /// The keys that the write changes, and whether each exists afterwards. There is at least one.
    pub changed: Vec<(Place, bool)>,
    /// The changed keys, and all others that it could change if it were sent out of order. None is
    /// there twice.
    pub reach: Vec<Place>,
    /// The size of the changed keys and their new values.
    pub bytes: usize,
}

/// A part of a transaction.
pub enum Operation {
    /// A put, with the recorded number of its lease.
    Put { key: Bytes, value: Bytes, lease: u32 },
    /// A delete. The end is empty for a single key.
    Delete { key: Bytes, range_end: Bytes },
}

/// Adjacent deleted keys: the first and the last of each resource.
type Ranges = BTreeMap<u8, (Key, Key)>;

impl<'a> Script<'a> {
    /// Opens the file again.
    pub fn open(outline: &'a Outline, registry: Registry) -> io::Result<Script<'a>> {
        let reader = Reader::open(&outline.path, None)?;
        let (window, values, leased) = Default::default();
        Ok(Script { outline, registry, reader, window, values, leased })
    }

    /// Returns the next of the writes that the outline has counted.
    pub fn next(&mut self) -> io::Result<Request> {
        let request = loop {
            match self.reader.next()? {
                Some(Line::Write(write)) => break self.request(&write),
                Some(_) => {}
                None => break None,
            }
        };
        request.ok_or_else(|| self.reader.damaged("it does not fit the lines that were checked"))
    }

    /// Returns the number of live keys after the writes so far.
    pub fn live_keys(&self) -> usize {
        self.values.len()
    }

    fn request(&mut self, write: &Write) -> Option<Request> {
        let mut request = Request { revokes: write.revokes, ..Request::default() };
        let mut ranges = Ranges::new();
        for change in &write.changes {
            let (Change::Put { key, .. } | Change::Delete { key, .. }) = *change;
            let key = *self.outline.keys.get(key as usize)?;
            if !matches!(change, Change::Delete { adjacent: true, .. }) {
                self.delete(std::mem::take(&mut ranges), &mut request)?;
            }
            let (name, last_version) = (self.name(key), self.values.remove(&key.place));
            request.bytes += name.len();
            request.reach.push(key.place);
            request.changed.push((key.place, matches!(change, Change::Put { .. })));
            let Change::Put { bytes, lease, ref copies, .. } = *change else {
                ranges.entry(key.place.connection).or_insert((key, key)).1 = key;
                continue;
            };
            request.bytes =
                request.bytes.checked_add(bytes).filter(|it| *it <= REQUEST_BYTES_MAX)?;
            let value = self.window.generate(bytes, copies, &last_version.unwrap_or_default());
            self.values.insert(key.place, value.clone());
            if lease != 0 {
                self.leased.entry(lease).or_default().insert(key.place);
            }
            request.operations.push(Operation::Put { key: name, value, lease });
        }
        self.delete(ranges, &mut request)?;
        request.reach.extend(self.leased.remove(&write.revokes).unwrap_or_default());
        request.reach.sort_unstable();
        request.reach.dedup();
        Some(request).filter(|request| !request.changed.is_empty())
    }

    /// Returns `None` for ranges that overlap so much that they would fill the memory.
    fn delete(&self, ranges: Ranges, request: &mut Request) -> Option<()> {
        for (connection, (first, last)) in ranges {
            let ranks = first.place.rank..last.place.rank;
            let end = (!ranks.is_empty()).then(|| [&self.name(last)[..], b"\0"].concat());
            let range_end = end.unwrap_or_default().into();
            request.operations.push(Operation::Delete { key: self.name(first), range_end });
            request.reach.extend(ranks.map(|rank| Place { connection, rank }));
        }
        (request.reach.len() <= 2 * RECORDING_KEYS_MAX as usize).then_some(())
    }

    fn name(&self, Key { place, bytes, .. }: Key) -> Bytes {
        let mut name = self.registry.recorded_key(place.connection.into(), place.rank).into_bytes();
        name.resize(name.len().max(bytes as usize), b'-');
        name.into()
    }
}
