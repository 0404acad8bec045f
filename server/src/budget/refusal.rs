//! Counts and logs what the server refuses in order to protect itself. Like the log, the counts
//! belong to the process, so they include the ports that have a budget of their own.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use ringbolt_io::WarningLimiter;

use crate::config::notice::Fields;
use crate::limits::REFUSAL_LOG_INTERVAL;
use crate::log;

/// The advice that the log gives for any shortage of the budget.
pub const ADVICE: &str = "give the member more memory, or raise --memory-budget if it is set";

/// The kinds with their metric label values.
pub const REFUSALS: [(Refusal, &str); 9] = [
    (Refusal::Connection, "connection"),
    (Refusal::OpenFiles, "open-files"),
    (Refusal::Call, "call"),
    (Refusal::Watcher, "watcher"),
    (Refusal::Result, "result"),
    (Refusal::Upload, "upload"),
    (Refusal::Shed, "shed"),
    (Refusal::Evicted, "evicted"),
    (Refusal::Protocol, "protocol"),
];

static RECORDS: [Mutex<Record>; REFUSALS.len()] =
    [const { Mutex::new(Record { count: 0, warnings: WarningLimiter::new() }) }; REFUSALS.len()];

/// A kind of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A new connection was closed, because the budget is exhausted.
    Connection,
    /// A new connection was closed, because the keyspace is at its connection limit.
    OpenFiles,
    /// A call ended for overload, of the budget or of any queue.
    Call,
    /// A watcher was not created.
    Watcher,
    /// A call was refused, because its result would not fit even in an empty budget.
    Result,
    /// A client stopped sending its large requests, while more large requests of the same
    /// connection waited for memory.
    Upload,
    /// A client that holds much or has stalled lost calls.
    Shed,
    /// A client lost its connection or its watchers, because the process is short of memory.
    Evicted,
    /// A client exceeded a limit of one HTTP/2 connection.
    Protocol,
}

struct Record {
    count: u64,
    warnings: WarningLimiter<Instant>,
}

impl Refusal {
    /// Counts one refusal, and logs it unless one of its kind was logged recently. `client` is the
    /// client's address, if it is known.
    #[cold]
    pub fn record<'a>(self, client: impl Into<Option<&'a String>>) {
        self.record_with(client.into(), Vec::new);
    }

    /// Like `record`, with further fields for the log.
    pub fn record_with(self, client: Option<&String>, more: impl FnOnce() -> Fields) {
        let mut record = self.lock();
        record.count += 1;
        if !record.warnings.admits("refused", Instant::now(), REFUSAL_LOG_INTERVAL) {
            return;
        }
        let mut fields = vec![("total", record.count.into())];
        drop(record);
        fields.extend(client.map(|name| ("remote-addr", name.as_str().into())));
        fields.extend(more());
        log::warn(&self.message(), fields);
    }

    /// How many there have been since the start.
    #[must_use]
    pub fn count(self) -> u64 {
        self.lock().count
    }

    fn lock(self) -> MutexGuard<'static, Record> {
        RECORDS[self as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn message(self) -> String {
        let (cause, advice) = match self {
            Refusal::Connection => ("the memory budget is full; closing a new connection", ADVICE),
            Refusal::OpenFiles => {
                ("connection limit reached", "raise the limit of open files to accept more")
            }
            Refusal::Call => (
                "the memory budget or a queue is full; refusing a call",
                "send fewer or smaller calls at a time",
            ),
            Refusal::Watcher => ("the memory budget is full; refusing a watcher", ADVICE),
            Refusal::Result => ("a result is too large for the free memory", "ask for fewer keys"),
            Refusal::Upload => (
                "large requests have stalled while others of their connection wait for memory",
                ADVICE,
            ),
            Refusal::Shed => ("the memory budget is full; shedding a client", ADVICE),
            Refusal::Evicted => (
                "clients hold more memory than the stores leave free; evicting a client",
                "give the member more memory, or delete keys and compact",
            ),
            Refusal::Protocol => (
                "a client exceeds the limits of an HTTP/2 connection",
                "make it send fewer pings, resets, headers or requests",
            ),
        };
        format!("{cause}; {advice}")
    }
}
