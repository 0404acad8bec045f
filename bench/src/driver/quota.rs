//! Keeps a run from filling a store that has other keys, whose clients could then not write.
//!
//! The size that the server reports lags behind the writes. So each write is charged the most that
//! it may store, against a *credit*: the free quota as of the last status, which a thread polls. A
//! burst therefore cannot overrun the quota between two polls, and a sender waits for a poll only
//! if it could fill the store within two intervals.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, Mutex, Once, PoisonError, Weak};

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use super::messages::{PREFIX, PREFIX_END};
use super::whole;
use crate::client::{Connection, Target, method};
use crate::limits::{METRICS_TIME_MAX, QUOTA_POLL_INTERVAL};

/// The share of the quota, and of the available memory, that a run may fill.
pub const FILL_SHARE_MAX: f64 = 0.9;
/// The share of the quota that the charged writes may reach. It is above `FILL_SHARE_MAX`, so that
/// a run ends there instead of pausing ever more often as the credit runs out.
const CREDIT_SHARE_MAX: f64 = 0.97;
/// A write may take this many times its size, because etcd's pages can be half empty.
const OVERHEAD_FACTOR: i64 = 2;
/// One database page, which is the most space that a single value can waste.
const PAGE_BYTES: i64 = 4096;
/// etcd's copy-on-write commits copy the last values, so its file is larger than its data by about
/// this many values.
const COPIED_VALUES: i64 = 8;
/// The most that a lease stores.
const LEASE_BYTES: i64 = 512;
/// What a version or a tombstone stores beside its key and value.
const RECORD_BYTES: i64 = 64;

static GUARD: Mutex<Weak<Guard>> = Mutex::new(Weak::new());

/// Guards one store. A comparison has a guard for each run.
struct Guard {
    target: Target,
    quota_bytes: i64,
    /// The connection for the status, and the last size of the server's file.
    poll: Mutex<(Option<Connection>, i64)>,
    used_bytes: AtomicI64,
    /// The room that is kept for the tombstones that removing the run's keys will add.
    reserved_bytes: AtomicI64,
    /// The charges of all writes. The next two fields count those of the answered writes, and those
    /// that `used_bytes` already includes.
    charged_bytes: AtomicI64,
    answered_bytes: AtomicI64,
    settled_bytes: AtomicI64,
    has_stopped: AtomicBool,
}

/// Charges the writes of one sender.
#[derive(Default)]
pub struct Meter {
    /// The charges of this sender's unanswered calls, as of its last write.
    pending_bytes: i64,
    pending_calls: i64,
}

/// Guards the store of the first endpoint during `work`, if it has a quota and other keys.
pub fn guarding<T>(target: &Target, work: impl FnOnce() -> T) -> T {
    let set = |guard| *GUARD.lock().unwrap_or_else(PoisonError::into_inner) = guard;
    let guard = start(target);
    set(guard.as_ref().map_or_else(Weak::new, Arc::downgrade));
    let result = work();
    set(Weak::new());
    result
}

fn current() -> Option<Arc<Guard>> {
    GUARD.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
}

/// Starts the thread that renews the credit. It ends when the guard is dropped.
fn start(target: &Target) -> Option<Arc<Guard>> {
    let mut connection = target.connect(0).ok()?;
    let is_empty = |(key, end): (&'static str, &'static str)| {
        let (key, range_end) = (key.into(), end.into());
        let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        connection.request::<RangeResponse>(method::RANGE, &count).is_ok_and(|it| it.count == 0)
    };
    if [("\0", PREFIX), (PREFIX_END, "\0")].into_iter().all(is_empty) {
        return None;
    }
    let Some((quota_bytes, status)) = quota(target) else {
        eprintln!("warning: the server does not tell its quota, so the run may fill it");
        return None;
    };
    let guard = Arc::new(Guard {
        target: target.clone(),
        quota_bytes,
        poll: Mutex::new((Some(connection), status.db_size)),
        used_bytes: status.db_size_in_use.into(),
        reserved_bytes: 0.into(),
        charged_bytes: 0.into(),
        settled_bytes: 0.into(),
        answered_bytes: 0.into(),
        has_stopped: false.into(),
    });
    let weak = Arc::downgrade(&guard);
    std::thread::spawn(move || {
        while let Some(guard) = weak.upgrade().filter(|guard| !guard.has_stopped.load(Relaxed)) {
            guard.renew();
        }
    });
    Some(guard)
}

/// Fails if keys and values of this size may not fit.
pub fn require(bytes: f64) -> io::Result<()> {
    let Some(guard) = current() else { return Ok(()) };
    guard.renew();
    let (needed, free) = (OVERHEAD_FACTOR as f64 * bytes, guard.free_bytes(FILL_SHARE_MAX));
    if needed <= free {
        return Ok(());
    }
    let [needed, free] = [needed / 1e6, free.max(0.0) / 1e6];
    Err(error(&format!("may need {needed:.1} MB where its quota leaves {free:.1} MB")))
}

/// Keeps room to remove `count` more keys like this one, or fewer if it is negative.
pub fn reserve_removal(key: &[u8], count: i64) {
    if let Some(guard) = current() {
        let bytes = OVERHEAD_FACTOR * (key.len() as i64 + RECORD_BYTES);
        guard.reserved_bytes.fetch_add(count * bytes, Relaxed);
    }
}

/// Returns true once the run must not write any more.
pub fn has_stopped() -> bool {
    current().is_some_and(|guard| guard.has_stopped.load(Relaxed))
}

/// Like [`has_stopped`], as an error.
pub(super) fn check() -> io::Result<()> {
    let Some(guard) = current().filter(|_| has_stopped()) else { return Ok(()) };
    let quota = guard.quota_bytes as f64 / 1e6;
    Err(error(&format!("has stopped before it fills the quota of {quota:.1} MB")))
}

impl Meter {
    /// Charges a call that is sent while `calls` others are unanswered. Stops the run if one more
    /// such call would not fit, and fails if even this one does not.
    pub fn charge(&mut self, path: &str, message_bytes: usize, calls: usize) -> io::Result<()> {
        static WARNING: Once = Once::new();
        let Some(guard) = current() else { return Ok(()) };
        let size = message_bytes as i64 + RECORD_BYTES;
        let bytes = match path {
            method::LEASE_GRANT => LEASE_BYTES,
            method::PUT => (OVERHEAD_FACTOR * size).min(size + PAGE_BYTES),
            method::TXN => OVERHEAD_FACTOR * size,
            _ => return Ok(()),
        };
        check()?;
        let mean_bytes = self.pending_bytes / self.pending_calls.max(1);
        self.pending_bytes = self.pending_bytes.min(mean_bytes * calls as i64) + bytes;
        self.pending_calls = calls as i64 + 1;
        let charged = guard.charged_bytes.fetch_add(bytes, Relaxed) + bytes;
        guard.answered_bytes.store(charged - self.pending_bytes, Relaxed);
        let is_full = || guard.free_bytes(FILL_SHARE_MAX) < 0.0;
        let unsettled = || charged + COPIED_VALUES * size - guard.settled_bytes.load(Relaxed);
        let fits = |more| (unsettled() + more) as f64 <= guard.free_bytes(CREDIT_SHARE_MAX);
        if !is_full() && fits(bytes) {
            return Ok(());
        }
        if !is_full() {
            let text = "the run pauses to stay within the quota, which distorts its results";
            WARNING.call_once(|| eprintln!("warning: {text}"));
            guard.renew();
        }
        guard.has_stopped.fetch_or(is_full() || !fits(bytes), Relaxed);
        if fits(0) { Ok(()) } else { check() }
    }
}

impl Guard {
    /// Waits until the server's size includes the writes that it has answered, and reads it.
    fn renew(&self) {
        let answered_bytes = self.answered_bytes.load(Relaxed);
        std::thread::sleep(QUOTA_POLL_INTERVAL);
        let (kept, file_bytes) = &mut *self.poll.lock().unwrap_or_else(PoisonError::into_inner);
        let ask = |mut connection: Connection| {
            let status = connection.request::<StatusResponse>(method::STATUS, &StatusRequest {});
            Some((status.ok()?, connection))
        };
        // If the kept connection fails, try a new one, which also has the current auth token.
        let answer = kept.take().and_then(ask).or_else(|| ask(self.target.connect(0).ok()?));
        let Some((status, connection)) = answer else { return };
        // etcd's quota limits the size of its file. If the file has grown, etcd could not use its
        // free pages, so they do not count as room.
        let has_grown = status.db_size > *file_bytes;
        let used_bytes = if has_grown { status.db_size } else { status.db_size_in_use };
        self.settled_bytes.fetch_max(answered_bytes, Relaxed);
        self.used_bytes.store(used_bytes, Relaxed);
        (*kept, *file_bytes) = (Some(connection), status.db_size);
    }

    fn free_bytes(&self, share: f64) -> f64 {
        let taken = self.used_bytes.load(Relaxed).saturating_add(self.reserved_bytes.load(Relaxed));
        share * self.quota_bytes as f64 - taken as f64
    }
}

fn error(problem: &str) -> io::Error {
    io::Error::other(format!(
        "the store has other keys, and the run {problem}; use an empty test server or raise \
         --quota-backend-bytes. The space of a run stays in use until its keys are deleted and the \
         store is compacted, which removes the history of all keys"
    ))
}

/// Returns the quota in bytes, and the server's status. etcd before 3.6 has its quota only in its
/// metrics.
fn quota(target: &Target) -> Option<(i64, StatusResponse)> {
    let status = target.status(0).ok()?;
    let of_metrics = || {
        let text = target.metrics(target.endpoint(0), METRICS_TIME_MAX).ok()?;
        let value = text.lines().find_map(|it| it.strip_prefix("etcd_server_quota_backend_bytes "));
        i64::try_from(whole(value?.parse().ok()?)).ok()
    };
    let bytes = Some(status.db_size_quota).filter(|bytes| *bytes != 0).or_else(of_metrics)?;
    // A negative quota is none.
    Some((if bytes > 0 { bytes } else { i64::MAX }, status))
}
