//! The queue of sampled calls, and the thread that exports them in batches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{Thread, park_timeout};
use std::time::{Duration, Instant};

use ringbolt_io::{WarningLimiter, threads};

use super::collector::{Collector, Failure};
use super::limits::{
    BATCH_CALLS_MAX, FLUSH_TIME_MAX, QUEUE_CALLS_MAX, RETRY_INTERVAL, WARNING_INTERVAL,
};
use super::record::{Record, shortened};
use super::spans;
use crate::config::trace::TraceConfig;
use crate::log;

/// What has become of the spans of this process.
pub static COUNTS: Counts = Counts {
    exported: AtomicU64::new(0),
    overflowed: AtomicU64::new(0),
    failed: AtomicU64::new(0),
};

/// Numbers of spans.
pub struct Counts {
    /// The collector has accepted them.
    pub exported: AtomicU64,
    /// The queue was full.
    pub overflowed: AtomicU64,
    /// The collector has rejected them, or has not responded in time.
    pub failed: AtomicU64,
}

/// The coordinator's handle to the thread.
pub struct Exporter {
    pub(super) queue: Arc<Queue>,
    /// Closing it stops the thread.
    stop: SyncSender<()>,
    /// Closes when the thread has ended.
    ended: Receiver<()>,
}

/// The shards' end of the queue.
#[derive(Debug)]
pub(super) struct Queue {
    records: SyncSender<Record>,
    pushed: AtomicUsize,
    thread: Thread,
}

/// The state of the thread.
struct Worker {
    config: TraceConfig,
    collector: Collector,
    records: Receiver<Record>,
    stop: Receiver<()>,
    warnings: WarningLimiter<Instant>,
}

impl Exporter {
    /// Spawns the thread, which connects only when it has spans.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(config: &TraceConfig) -> io::Result<Exporter> {
        let (sender, records) = sync_channel(QUEUE_CALLS_MAX);
        let ((stop, stopped), (alive, ended)) = (sync_channel(0), sync_channel(0));
        let collector = Collector::new(config);
        let worker = Worker {
            config: config.clone(),
            collector,
            records,
            stop: stopped,
            warnings: WarningLimiter::new(),
        };
        let handle = threads::spawn("trace-export", move || {
            worker.run();
            drop(alive);
        })?;
        let (pushed, thread) = (AtomicUsize::new(0), handle.thread().clone());
        Ok(Exporter { queue: Arc::new(Queue { records: sender, pushed, thread }), stop, ended })
    }

    /// Exports what is queued, for at most `FLUSH_TIME_MAX`.
    pub fn stop(self) {
        drop(self.stop);
        self.queue.thread.unpark();
        if self.ended.recv_timeout(FLUSH_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
            log::warn("the last spans are dropped: the trace collector is too slow", vec![]);
        }
    }
}

impl Queue {
    /// Waking the thread takes a system call, so that happens once per batch.
    pub(super) fn push(&self, record: Record) {
        let count = record.span_count();
        if self.records.try_send(record).is_err() {
            COUNTS.overflowed.fetch_add(count, Relaxed);
        } else if self.pushed.fetch_add(1, Relaxed) % BATCH_CALLS_MAX == BATCH_CALLS_MAX - 1 {
            self.thread.unpark();
        }
    }
}

impl Worker {
    fn run(mut self) {
        loop {
            // Read before the queue, so that no call from before the stop is left in it.
            let is_stopping = self.stops_within(Duration::ZERO);
            let batch = Vec::from_iter(self.records.try_iter().take(BATCH_CALLS_MAX));
            let needs_pause = batch.len() < BATCH_CALLS_MAX;
            let has_failed = !batch.is_empty() && !self.export(&batch);
            if is_stopping && (needs_pause || has_failed) {
                return;
            }
            // The wait before a retry may have consumed the wakeup of the stop.
            if needs_pause && !self.stops_within(Duration::ZERO) {
                park_timeout(self.config.interval);
            }
        }
    }

    fn stops_within(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) == Err(RecvTimeoutError::Disconnected)
    }

    /// Returns false if the whole batch is lost.
    fn export(&mut self, batch: &[Record]) -> bool {
        let request = spans::encode(&self.config.resource, batch);
        let count = batch.iter().map(Record::span_count).sum();
        let deadline = Instant::now() + self.config.timeout;
        let (lost, cause) = loop {
            match self.collector.export(&request, deadline) {
                Ok(()) => break (0, String::new()),
                Err(Failure::Partial(rejected, cause)) => break (rejected.min(count), cause),
                Err(Failure::Transient(_))
                    if Instant::now() + 2 * RETRY_INTERVAL < deadline
                        && !self.stops_within(RETRY_INTERVAL) => {}
                Err(Failure::Transient(cause) | Failure::Permanent(cause)) => break (count, cause),
            }
        };
        if lost > 0 && self.warnings.admits("lost spans", Instant::now(), WARNING_INTERVAL) {
            let address = self.config.collector.to_string();
            let cause = self.config.without_secrets(cause);
            let fields = vec![("address", address.into()), ("error", shortened(&cause).into())];
            log::warn("failed to export spans; check the trace collector", fields);
        }
        COUNTS.exported.fetch_add(count - lost, Relaxed);
        COUNTS.failed.fetch_add(lost, Relaxed);
        lost < count
    }
}
