//! Keeps a run from filling a server, whose other clients could then not write.
//!
//! What a server reports lags behind the writes. So each write is charged the most that it may
//! store, against a *credit*: the room as of the last reading, which a thread renews. A burst
//! therefore cannot overrun a limit between two readings, and a sender waits for a reading only if
//! it could use up the credit within two intervals. It first lets its calls be answered, because
//! no reading includes them before that.
//!
//! `quota` reads the room in the store's quota, and `fullness` that in a member's memory and on its
//! disk.

mod fullness;
mod quota;

use std::io;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError, Weak};
use std::time::Instant;

use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::client::{Target, method};
use crate::limits::{FULLNESS_AGE_MAX, GUARD_POLL_INTERVAL};
use fullness::Fullness;
use quota::Quota;

/// The share of a limit that a run may fill.
pub const FILL_SHARE_MAX: f64 = 0.9;
/// The share of a limit that the charged writes may reach. It is above `FILL_SHARE_MAX`, so that a
/// run ends there instead of pausing ever more often as the credit runs out.
const CREDIT_SHARE_MAX: f64 = 0.97;
/// A member's fullness is read again once the run has spent this share of the credit.
const SPENT_SHARE_MAX: f64 = 0.25;
/// A write may take this many times its size, because etcd's pages can be half empty.
const OVERHEAD_FACTOR: i64 = 2;
/// One database page, which is the most space that a single value can waste.
const PAGE_BYTES: i64 = 4096;
/// etcd's copy-on-write commits copy the last values, so its file is larger than its data by about
/// this many values.
const COPIED_VALUES: i64 = 8;
/// The most that a lease stores.
const LEASE_BYTES: i64 = 512;
/// What a new key takes beside its name and value, with the index and the room to delete it.
const KEY_BYTES: i64 = 128;
/// What a tombstone stores beside its key.
const TOMBSTONE_BYTES: i64 = 64;

static GUARD: Mutex<Weak<Guard>> = Mutex::new(Weak::new());

/// Guards one cluster. A comparison has a guard for each run.
struct Guard {
    limits: Vec<Limit>,
    /// The room that is kept for the tombstones that removing the run's keys will add.
    reserved_bytes: AtomicI64,
    /// The charges of all writes, and of those that have been answered.
    charged_bytes: AtomicI64,
    answered_bytes: AtomicI64,
    /// What the run would have filled, once it has stopped.
    stopped_by: OnceLock<Resource>,
}

/// A limit of the server. Its two parts have separate locks, so that no sender waits for a call.
struct Limit {
    source: Mutex<Source>,
    reading: Mutex<Reading>,
}

enum Source {
    Quota(Box<Quota>),
    Fullness(Fullness),
}

#[derive(Clone, Copy)]
struct Reading {
    room: Room,
    /// The charges that `room` already includes.
    settled_bytes: i64,
    taken: Instant,
}

/// How much of a resource is in use, in the bytes that writes are charged.
#[derive(Clone, Copy, Debug)]
struct Room {
    resource: Resource,
    used_bytes: f64,
    capacity_bytes: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Quota,
    Memory,
    Disk,
}

/// Charges the writes of one sender.
#[derive(Default)]
pub struct Meter {
    /// The charges of this sender's unanswered calls, as of its last write.
    pending_bytes: i64,
    pending_calls: i64,
}

/// Guards the servers of `target` during `work`.
pub fn guarding<T>(target: &Target, work: impl FnOnce() -> T) -> T {
    let guard = start(target);
    *lock(&GUARD) = guard.as_ref().map_or_else(Weak::new, Arc::downgrade);
    let result = work();
    *lock(&GUARD) = Weak::new();
    result
}

fn current() -> Option<Arc<Guard>> {
    lock(&GUARD).upgrade()
}

/// Starts a thread for each limit, so that a member that hangs does not delay the readings of the
/// others. The threads end when the guard is dropped.
fn start(target: &Target) -> Option<Arc<Guard>> {
    let quota = Quota::open(target, target.connect(0).ok()?);
    let quota = quota.map(|(quota, room)| Limit::new(Source::Quota(Box::new(quota)), room));
    let members = target.endpoints.iter().filter_map(|it| Fullness::open(target.only(it)));
    let members = members.map(|(member, room)| Limit::new(Source::Fullness(member), room));
    let guard = Arc::new(Guard {
        limits: quota.into_iter().chain(members).collect(),
        reserved_bytes: 0.into(),
        charged_bytes: 0.into(),
        answered_bytes: 0.into(),
        stopped_by: OnceLock::new(),
    });
    for index in 0..guard.limits.len() {
        let weak = Arc::downgrade(&guard);
        std::thread::spawn(move || {
            while let Some(guard) = weak.upgrade().filter(|it| it.stopped_by.get().is_none()) {
                guard.poll(&guard.limits[index]);
            }
        });
    }
    Some(guard).filter(|guard| !guard.limits.is_empty())
}

/// Fails if keys and values of this size may not fit into the quota. The room in the memory and on
/// the disk is only a lower bound, which is too rough to refuse a run in advance.
pub fn require(bytes: f64) -> io::Result<()> {
    let Some(guard) = current() else { return Ok(()) };
    let is_quota = |limit: &&Limit| matches!(*lock(&limit.source), Source::Quota(_));
    let Some(quota) = guard.limits.iter().find(is_quota) else { return Ok(()) };
    guard.renew(quota);
    let needed = OVERHEAD_FACTOR as f64 * bytes;
    let free = guard.free_bytes(quota.reading().room, FILL_SHARE_MAX);
    if needed <= free {
        return Ok(());
    }
    let [needed, free] = [needed / 1e6, free.max(0.0) / 1e6];
    let problem = format!(
        "the store has other keys, and the run may need {needed:.1} MB where its quota leaves \
         {free:.1} MB"
    );
    Err(error(&problem, Resource::Quota))
}

/// Keeps room to remove `count` more keys like this one, or fewer if it is negative.
pub fn reserve_removal(key: &[u8], count: i64) {
    if let Some(guard) = current() {
        let bytes = OVERHEAD_FACTOR * (key.len() as i64 + TOMBSTONE_BYTES);
        guard.reserved_bytes.fetch_add(count * bytes, Relaxed);
    }
}

/// Returns true once the run must not write any more.
pub fn has_stopped() -> bool {
    current().is_some_and(|guard| guard.stopped_by.get().is_some())
}

/// Like [`has_stopped`], as an error.
pub(super) fn check() -> io::Result<()> {
    let Some(resource) = current().and_then(|it| it.stopped_by.get().copied()) else {
        return Ok(());
    };
    let problem = format!(
        "the run has stopped before it fills the {} of the server, whose other clients could then \
         not write",
        resource.name()
    );
    Err(error(&problem, resource))
}

impl Meter {
    /// Charges a call that is sent while `calls` others are unanswered. Returns false, and charges
    /// nothing, if it has to wait for their answers. Stops the run if one more such call would not
    /// fit, and fails if even this one does not.
    pub fn charge(&mut self, path: &str, message: &[u8], calls: usize) -> io::Result<bool> {
        let Some(guard) = current() else { return Ok(true) };
        let records = if path == method::TXN { count_operations(message) } else { 1 };
        let size = message.len() as i64 + records * KEY_BYTES;
        let bytes = match path {
            method::LEASE_GRANT => LEASE_BYTES,
            method::PUT => (OVERHEAD_FACTOR * size).min(size + PAGE_BYTES),
            method::TXN => OVERHEAD_FACTOR * size,
            _ => return Ok(true),
        };
        check()?;
        let after_next = guard.charged_bytes.load(Relaxed) + 2 * bytes;
        if calls > 0 && guard.limits.iter().any(|it| guard.must_pause(it, after_next, size)) {
            return Ok(false);
        }
        let mean_bytes = self.pending_bytes / self.pending_calls.max(1);
        self.pending_bytes = self.pending_bytes.min(mean_bytes * calls as i64) + bytes;
        self.pending_calls = calls as i64 + 1;
        let charged = guard.charged_bytes.fetch_add(bytes, Relaxed) + bytes;
        guard.answered_bytes.store(charged - self.pending_bytes, Relaxed);
        let admits = |limit| guard.admits(limit, charged, size, bytes);
        if guard.limits.iter().all(admits) { Ok(true) } else { check().map(|()| true) }
    }
}

/// The number of operations in the longer branch of an encoded transaction, and at least 1.
fn count_operations(mut message: &[u8]) -> i64 {
    let (mut success, mut failure) = (0, 0);
    while let Ok((field, kind)) = decode_key(&mut message)
        && skip_field(kind, field, &mut message, DecodeContext::default()).is_ok()
    {
        success += i64::from(field == 2);
        failure += i64::from(field == 3);
    }
    success.max(failure).max(1)
}

impl Guard {
    /// Whether a write of `size` fits, which has cost `cost` and brought the charges to `charged`.
    fn admits(&self, limit: &Limit, charged: i64, size: i64, cost: i64) -> bool {
        if self.must_pause(limit, charged + cost, size) {
            self.renew(limit);
        }
        let reading = limit.reading();
        if self.is_full(reading) || !self.fits(reading, charged + cost, size) {
            self.stopped_by.get_or_init(|| reading.room.resource);
        }
        self.fits(reading, charged, size)
    }

    /// Whether the credit lacks the room for `charged`, but a new reading may have it.
    fn must_pause(&self, limit: &Limit, charged: i64, size: i64) -> bool {
        static WARNING: Once = Once::new();
        let reading = limit.reading();
        if self.is_full(reading) || self.fits(reading, charged, size) {
            return false;
        }
        WARNING.call_once(|| {
            let name = reading.room.resource.name();
            eprintln!(
                "warning: the run pauses to stay within the {name}, which distorts its results"
            );
        });
        true
    }

    fn is_full(&self, reading: Reading) -> bool {
        self.free_bytes(reading.room, FILL_SHARE_MAX) < 0.0
    }

    /// Whether the credit covers `charged`, if the last write has `size`.
    fn fits(&self, Reading { room, settled_bytes, .. }: Reading, charged: i64, size: i64) -> bool {
        let copied = if room.resource == Resource::Quota { COPIED_VALUES * size } else { 0 };
        (charged + copied - settled_bytes) as f64 <= self.free_bytes(room, CREDIT_SHARE_MAX)
    }

    /// Renews a credit if that is due. Reporting its fullness is real work for a member, and would
    /// show in the measured latencies. So a run that is far from the limit seldom asks for it.
    fn poll(&self, limit: &Limit) {
        let Reading { room, settled_bytes, taken } = limit.reading();
        let spent = (self.charged_bytes.load(Relaxed) - settled_bytes) as f64;
        let is_due = matches!(*lock(&limit.source), Source::Quota(_))
            || spent > SPENT_SHARE_MAX * self.free_bytes(room, CREDIT_SHARE_MAX)
            || taken.elapsed() > FULLNESS_AGE_MAX;
        if is_due { self.renew(limit) } else { std::thread::sleep(GUARD_POLL_INTERVAL / 4) }
    }

    /// Waits until the server's figures include the writes that it has answered, and reads them.
    fn renew(&self, limit: &Limit) {
        let settled_bytes = self.answered_bytes.load(Relaxed);
        std::thread::sleep(GUARD_POLL_INTERVAL);
        let mut source = lock(&limit.source);
        let room = match &mut *source {
            Source::Quota(quota) => quota.read(),
            // A member that has failed must not end a run on the others.
            Source::Fullness(member) => member.read().or(Some(limit.reading().room)),
        };
        let Some(room) = room else { return };
        let mut reading = lock(&limit.reading);
        let settled_bytes = settled_bytes.max(reading.settled_bytes);
        *reading = Reading { room, settled_bytes, taken: Instant::now() };
    }

    /// The room below this share of the capacity. A member's own figures for its memory and its
    /// disk already include the removal of all keys.
    fn free_bytes(&self, room: Room, share: f64) -> f64 {
        let is_quota = room.resource == Resource::Quota;
        let reserved = if is_quota { self.reserved_bytes.load(Relaxed) } else { 0 };
        share * room.capacity_bytes - room.used_bytes - reserved as f64
    }
}

impl Limit {
    fn new(source: Source, room: Room) -> Limit {
        let reading = Reading { room, settled_bytes: 0, taken: Instant::now() };
        Limit { source: Mutex::new(source), reading: Mutex::new(reading) }
    }

    fn reading(&self) -> Reading {
        *lock(&self.reading)
    }
}

impl Resource {
    const ALL: [Resource; 3] = [Resource::Quota, Resource::Memory, Resource::Disk];

    /// The name in messages, and in the server's reports.
    fn name(self) -> &'static str {
        match self {
            Resource::Quota => "quota",
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn error(problem: &str, resource: Resource) -> io::Error {
    let remedy = match resource {
        Resource::Quota => "use an empty test server or raise --quota-backend-bytes",
        Resource::Memory => "write less, or give the server more memory",
        Resource::Disk => "write less, or give the server more disk space",
    };
    io::Error::other(format!(
        "{problem}; {remedy}. The space of a run stays in use until its keys are deleted and the \
         store is compacted, which removes the history of all keys"
    ))
}
