//! The first pass over a recording. It checks every line, since the file is untrusted, and gives
//! each key a rank that sorts as its original name did.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::format::{Change, Flaw, Line, NewKey, Reader, Write};
use crate::kube::apiservers::EVENTS;
use crate::kube::objects::Resource;
use crate::kube::requests::directory;
use crate::limits::{
    RECORDING_KEYS_MAX, RECORDING_NAME_BYTES_MAX, RECORDING_RESOURCES_MAX, RECORDING_WRITES_MAX,
    REQUEST_BYTES_MAX,
};

/// The memory that a replay needs for a live key or a lease, beside the bytes of key and value.
const ENTRY_BYTES: usize = 150;
/// The memory in which it notes that a key has had a lease.
const ATTACHMENT_BYTES: usize = 20;
/// A request exists as values, as a message, in frames and as events.
const REQUEST_COPIES: usize = 4;
const TOO_LARGE: &str = "a write is larger than any request";

/// What a replay must know in advance.
#[derive(Debug, Default)]
pub struct Outline {
    /// The file.
    pub path: PathBuf,
    /// By number. Key 0 does not exist, and sorts first.
    pub keys: Vec<Key>,
    /// The number of keys that are pods.
    pub pods: u32,
    /// The number of writes without a time.
    pub fill_writes: usize,
    /// The size of what they put.
    pub fill_bytes: usize,
    /// The size of what the other writes put, in each second.
    pub timed_bytes: Vec<usize>,
    /// The times of the writes that have one. There is at least one.
    pub times_ms: Vec<u32>,
    /// The length of the recording.
    pub length_ms: u32,
    /// True if the last line is missing.
    pub is_cut: bool,
    /// What the recorder has noted.
    pub flaws: BTreeSet<Flaw>,
    /// The memory that a replay needs at its peak.
    pub peak_bytes: usize,
    live_bytes: usize,
    leases: u32,
    /// By resource, the apiserver's connection for it.
    connections: Vec<u8>,
}

/// A recorded key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Key {
    /// Where a replay stores it.
    pub place: Place,
    /// The length of the key.
    pub bytes: u32,
    /// The key that sorts after it, or 0.
    next: u32,
    lease: u32,
    /// What it adds to `live_bytes`, which is 0 unless it is live.
    live_bytes: u32,
}

/// The name of a key in a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// The apiserver's connection for the key's resource.
    pub connection: u8,
    /// The key's position, in key order, among all recorded keys with the same `connection`.
    pub rank: u32,
}

impl Outline {
    /// Reads the whole file.
    pub fn read(path: &Path) -> io::Result<Outline> {
        let mut reader = Reader::open(path, Some("checking the recording"))?;
        let (path, keys) = (path.to_owned(), vec![Key::default()]);
        let mut outline = Outline { path, keys, is_cut: true, ..Outline::default() };
        while let Some(line) = reader.next()? {
            outline.add(line).map_err(|cause| reader.damaged(cause))?;
        }
        if outline.times_ms.is_empty() {
            return Err(io::Error::other(if outline.is_cut {
                "the file is cut before its first write; copy or record it again"
            } else {
                "the recording ends before its first write; record for longer, while clients write"
            }));
        }
        let (mut counts, mut next) = ([0; EVENTS + 1], outline.keys[0].next);
        while next != 0 {
            let key = &mut outline.keys[next as usize];
            let count = &mut counts[usize::from(key.place.connection)];
            (key.place.rank, next) = (*count, key.next);
            *count += 1;
        }
        Ok(Outline { pods: counts[Resource::Pod as usize], ..outline })
    }

    fn add(&mut self, line: Line) -> Result<(), &'static str> {
        require(self.is_cut, "it follows the last line")?;
        match line {
            Line::Resource(name) => self.add_resource(&name.unwrap_or_default())?,
            Line::Write(write) => self.add_write(&write)?,
            Line::Flaw(flaw) => drop(self.flaws.insert(flaw)),
            Line::End { ms } => (self.length_ms, self.is_cut) = (self.length_ms.max(ms), false),
        }
        Ok(())
    }

    /// Resources that the model lacks share its spare watches. Their names reach no key or report.
    fn add_resource(&mut self, name: &str) -> Result<(), &'static str> {
        let is_word = name.bytes().all(|byte| byte.is_ascii_graphic());
        require(is_word && name.len() <= RECORDING_NAME_BYTES_MAX, "a resource has a bad name")?;
        require(self.connections.len() < RECORDING_RESOURCES_MAX, "there are too many resources")?;
        let modelled = Resource::WATCHED.len();
        let connection = match Resource::WATCHED.iter().position(|it| directory(*it) == name) {
            Some(index) => index,
            None if name == directory(Resource::Event) => EVENTS,
            None => modelled + self.connections.len() % (EVENTS - modelled),
        };
        self.connections.push(u8::try_from(connection).expect("an apiserver has 72 connections"));
        Ok(())
    }

    fn add_write(&mut self, write: &Write) -> Result<(), &'static str> {
        require(!write.changes.is_empty(), "a write changes nothing")?;
        require(write.ms >= self.times_ms.last().copied(), "the time goes backwards")?;
        require(self.times_ms.len() < RECORDING_WRITES_MAX, "there are too many writes")?;
        require(write.revokes <= self.leases, "a lease does not exist")?;
        self.times_ms.extend(write.ms);
        self.fill_writes += usize::from(write.ms.is_none());
        self.length_ms = write.ms.unwrap_or(0);
        let mut request_bytes = 0;
        for change in &write.changes {
            let (Change::Put { key: number, .. } | Change::Delete { key: number, .. }) = *change;
            if let Change::Put { new: Some(new), .. } = change {
                self.add_key(number, *new)?;
            }
            let key = self.keys.get_mut(number as usize).filter(|key| key.live_bytes > 0);
            let key = key.ok_or("a key does not exist")?;
            self.live_bytes -= std::mem::take(&mut key.live_bytes) as usize;
            let Change::Put { bytes, lease, .. } = *change else { continue };
            require(write.revokes == 0, "the end of a lease puts a key")?;
            require(lease.saturating_sub(1) <= self.leases, "a lease is out of order")?;
            let bytes = bytes.saturating_add(key.bytes as usize + ENTRY_BYTES);
            key.live_bytes = u32::try_from(bytes).map_err(|_| TOO_LARGE)?;
            request_bytes += bytes;
            self.live_bytes += bytes + usize::from(lease > self.leases) * ENTRY_BYTES;
            let has_new_lease = std::mem::replace(&mut key.lease, lease) != lease;
            self.live_bytes += usize::from(has_new_lease) * ATTACHMENT_BYTES;
            self.leases = self.leases.max(lease);
        }
        self.timed_bytes.resize(write.ms.map_or(0, |ms| ms as usize / 1000 + 1), 0);
        let sum = self.timed_bytes.last_mut().unwrap_or(&mut self.fill_bytes);
        *sum = sum.saturating_add(request_bytes);
        self.peak_bytes = self.peak_bytes.max(self.live_bytes + REQUEST_COPIES * request_bytes);
        require(request_bytes <= REQUEST_BYTES_MAX, TOO_LARGE)
    }

    fn add_key(&mut self, number: u32, new: NewKey) -> Result<(), &'static str> {
        require(number as usize == self.keys.len() && new.after < number, "a key is out of order")?;
        require(number <= RECORDING_KEYS_MAX, "there are too many keys")?;
        let connection = *self.connections.get(new.resource).ok_or("a resource does not exist")?;
        let bytes = u32::try_from(new.bytes).map_err(|_| TOO_LARGE)?;
        let next = std::mem::replace(&mut self.keys[new.after as usize].next, number);
        // The key is live from here on, so it gets a nonzero placeholder size, which its put
        // replaces.
        let place = Place { connection, rank: 0 };
        self.keys.push(Key { place, bytes, next, lease: 0, live_bytes: 1 });
        self.live_bytes += 1;
        Ok(())
    }
}

fn require(condition: bool, cause: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(cause) }
}
