//! The process-wide logger. It writes etcd-style lines for the server's own messages and for
//! `tracing` events from the engine and I/O crates.
//!
//! Log lines are rare compared to requests, so shards share one queue under a lock. Lines below the
//! configured level are dropped before the lock is taken. The passwords of URLs are hidden here,
//! for every line.
//!
//! ```text
//! shards ──lines──► queue, up to LOG_QUEUE_BYTES_MAX ──writer thread──► outputs
//! ```
//! An output that blocks stalls only the writer thread. Lines that do not fit into the queue are
//! dropped and counted.
//!
//! Each line has an [`Audience`]. The human format leaves out the lines that are only for programs,
//! except at the level `debug`, and etcd's formats leave out those that are only for people.
//!
//! Two filters reduce repeated lines. The strict `limiter` applies to the lines that an outage
//! causes for every request, and to all warnings of the human format after the start. The other
//! lines, and all lines at the level `debug`, go through etcd's `sampler`.

mod backups;
pub mod human;
mod limiter;
pub mod line;
pub mod names;
pub mod output;
pub mod rotation;
mod sampler;

use std::collections::BTreeSet;
use std::panic::Location;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ringbolt_engine::state::MEMBER_NAMES_TARGET;
use ringbolt_io::process::wall_now;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::config::log_format::LogFormat;
use crate::config::notice::{Audience, Fields, Level, Notice};
use crate::config::number::GoDuration;
use crate::config::{LogConfig, secret};
use crate::limits::{
    LOG_FLUSH_TIME_MAX, LOG_OUTAGE_CALL_TIME, LOG_QUEUE_BYTES_MAX, LOG_REPEATS_CHECK_INTERVAL,
};
use human::{Style, Summary};
use limiter::{LeftOut, Limiter};
use line::Line;
use output::Output;
use rotation::Rotation;
use sampler::Sampler;

struct Logger {
    level: Level,
    format: LogFormat,
    style: Style,
    hides_routine_warnings: bool,
    queue: Mutex<Queue>,
    /// Signalled when lines are queued and when a batch has been written.
    changed: Condvar,
    outputs: Mutex<Vec<Output>>,
    /// Set once the writer thread runs. Without it, callers write their lines themselves.
    writer: OnceLock<()>,
}

/// Formatted lines that wait to be written.
#[derive(Default)]
struct Queue {
    sampler: Sampler,
    limiter: Limiter,
    /// Whether every warning goes through the limiter. It is set in the human format, but only
    /// after the start, because a start repeats a message for different subjects, such as each flag
    /// without effect.
    limits_all_warnings: bool,
    lines: Vec<String>,
    bytes: usize,
    /// The number of lines dropped because the queue was full.
    dropped: u64,
    /// A batch has been taken from the queue and is being written.
    is_writing: bool,
}

/// What decides whether a line is written.
#[derive(Clone, Copy)]
struct Head<'a> {
    level: Level,
    audience: Audience,
    logger: &'a str,
    message: &'a str,
    /// Gives the line a limit apart from other lines with its message. It may be empty.
    topic: &'a str,
    /// Whether an outage would cause this log line once for each request, so that it is
    /// rate-limited.
    is_of_outage: bool,
}

impl<'a> Head<'a> {
    fn new(level: Level, audience: Audience, message: &'a str) -> Head<'a> {
        Head { level, audience, logger: "", message, topic: "", is_of_outage: false }
    }
}

/// A call that a warning is about.
#[derive(Clone, Copy, Debug)]
pub struct SlowCall {
    /// The name of its method.
    pub method: &'static str,
    /// How long it took.
    pub took: Duration,
    /// Whether it ended with an error, or was abandoned.
    pub has_failed: bool,
}

static LOGGER: OnceLock<Logger> = OnceLock::new();

/// Opens the outputs and starts the writer thread. Only the first successful call takes effect.
///
/// # Errors
/// A message for the user if an output cannot be opened or the rotation settings are invalid.
pub fn open(config: &LogConfig) -> Result<(), String> {
    let mut warnings = Vec::new();
    let rotation = config.rotation.as_deref().map(|text| Rotation::parse(text, &mut warnings));
    let rotation = rotation.transpose()?;
    // A list from a configuration file may contain duplicates.
    let names: BTreeSet<&String> = config.outputs.iter().collect();
    let outputs: Result<Vec<Output>, String> = names
        .into_iter()
        .map(|name| Output::open(name, rotation.as_ref(), &mut warnings))
        .collect();
    let outputs = outputs?;
    let log = Logger {
        level: config.level,
        format: config.format.unwrap_or_default(),
        style: Style::new(outputs.iter().all(Output::is_terminal)),
        hides_routine_warnings: config.hides_routine_warnings,
        queue: Mutex::default(),
        changed: Condvar::new(),
        outputs: Mutex::new(outputs),
        writer: OnceLock::new(),
    };
    if LOGGER.set(log).is_ok() {
        let _the_first_subscriber_stays =
            tracing::subscriber::set_global_default(TracingSubscriber);
        let log = LOGGER.get().expect("it was set in the line above");
        let thread = std::thread::Builder::new().name("log".to_owned());
        if thread.spawn(|| log.run_writer()).is_ok() {
            let _only_here = log.writer.set(());
        }
    }
    for warning in &warnings {
        write(warning);
    }
    Ok(())
}

/// Waits until all queued lines are written, for at most `LOG_FLUSH_TIME_MAX`. Lines that are still
/// queued when the process exits are lost.
pub fn flush() {
    let Some(log) = LOGGER.get() else { return };
    log.report_left_out(Limiter::end_all);
    let busy = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
    let waited = log.changed.wait_timeout_while(log.queue(), LOG_FLUSH_TIME_MAX, busy);
    drop(waited.unwrap_or_else(PoisonError::into_inner));
}

impl Logger {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // Poisoning is harmless, because the queue only ever holds complete lines.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn format(&self, line: &Line<'_>) -> String {
        match self.format {
            LogFormat::Json => line.json(),
            LogFormat::Console => line.console(),
            LogFormat::Human => self.style.line(line),
        }
    }

    fn shows(&self, level: Level, audience: Audience) -> bool {
        let is_for_format = match audience {
            Audience::Programs if self.hides_routine_warnings && level >= Level::Warn => false,
            Audience::Programs => self.format != LogFormat::Human || self.level == Level::Debug,
            Audience::People => self.format == LogFormat::Human,
            Audience::Everyone => true,
        };
        is_for_format && level >= self.level
    }

    fn push(&self, text: String) {
        let mut queue = self.queue();
        if queue.bytes + text.len() > LOG_QUEUE_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.bytes += text.len();
        queue.lines.push(text);
        drop(queue);
        match self.writer.get() {
            Some(()) => self.changed.notify_all(),
            None => self.write_queued(),
        }
    }

    /// The writer thread's loop. Never returns.
    fn run_writer(&self) {
        let idle = |queue: &mut Queue| queue.lines.is_empty();
        loop {
            let queue = self.queue();
            // An idle limiter needs no timeout: the first line of a new period is always written,
            // and so wakes this thread.
            if queue.limiter.is_idle() {
                drop(self.changed.wait_while(queue, idle));
            } else {
                drop(self.changed.wait_timeout_while(queue, LOG_REPEATS_CHECK_INTERVAL, idle));
            }
            self.report_left_out(|limiter| limiter.end_due(wall_now()));
            self.write_queued();
        }
    }

    /// Ends periods of the limiter by calling `end`. For each that has suppressed lines, it queues
    /// a line that says how many.
    fn report_left_out(&self, end: impl FnOnce(&mut Limiter) -> Vec<LeftOut>) {
        let ended = end(&mut self.queue().limiter);
        for left_out in ended {
            self.push(self.format_own(left_out.level, LeftOut::MESSAGE, &left_out.fields()));
        }
    }

    /// Formats a line about the log itself.
    fn format_own(&self, level: Level, message: &str, fields: &Fields) -> String {
        let (caller, module) = (&short_caller(file!(), line!()), module_path!());
        self.format(&Line { level, time: wall_now(), logger: "", caller, module, message, fields })
    }

    fn write_queued(&self) {
        let (mut lines, dropped) = {
            let mut queue = self.queue();
            (queue.bytes, queue.is_writing) = (0, true);
            (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped))
        };
        if dropped > 0 {
            let fields = vec![("lines", dropped.into())];
            let message = "log lines were lost: an output could not keep up";
            lines.push(self.format_own(Level::Warn, message, &fields));
        }
        let mut outputs = self.outputs.lock().unwrap_or_else(PoisonError::into_inner);
        for line in &lines {
            outputs.iter_mut().for_each(|output| output.write(line));
        }
        drop(outputs);
        self.queue().is_writing = false;
        self.changed.notify_all();
    }
}

/// Logs a notice, with the call site as its `caller`.
#[track_caller]
pub fn write(notice: &Notice) {
    write_with(Head::new(notice.level, notice.audience, &notice.message), || notice.fields.clone());
}

#[track_caller]
fn write_with(head: Head<'_>, fields: impl FnOnce() -> Fields) {
    let caller = Location::caller();
    let describe = || (short_caller(caller.file(), caller.line()), fields());
    enqueue(head, "ringbolt_server", describe);
}

/// Logs at `info` level.
#[track_caller]
pub fn info(message: &str, fields: Fields) {
    write(&Notice::info(message, fields));
}

/// Logs at `info` level, in the human format too.
#[track_caller]
pub fn notable(message: &str, fields: Fields) {
    write(&Notice::info(message, fields).to(Audience::Everyone));
}

/// Logs an event at `info` level, only in the human format. After an event, such as a reload or a
/// new leader, a warning that was left out as a repeat is shown again.
#[track_caller]
pub fn tell(event: &str) {
    if let Some(log) = LOGGER.get().filter(|_| is_human()) {
        log.report_left_out(Limiter::end_all);
    }
    write_with(Head::new(Level::Info, Audience::People, event), Vec::new);
}

/// Whether the lines of [`tell`] are written.
#[must_use]
pub fn tells_people() -> bool {
    LOGGER.get().is_some_and(|log| log.shows(Level::Info, Audience::People))
}

/// Lets the next line of [`tell`] overwrite the `^C` that a terminal has echoed.
pub fn overwrite_echo() {
    if let Some(log) = LOGGER.get().filter(|log| log.style.is_terminal && tells_people()) {
        log.push("\r".to_owned());
    }
}

/// Ends the start. From here on, the human format leaves out a warning that keeps repeating.
pub fn limit_repeats() {
    if let Some(log) = LOGGER.get() {
        log.queue().limits_all_warnings = is_human();
    }
}

/// Whether the log has the human format.
#[must_use]
pub fn is_human() -> bool {
    LOGGER.get().is_some_and(|log| log.format == LogFormat::Human)
}

/// Writes the summary of the start, if the lines of [`tell`] are written.
pub fn summarize(summary: impl FnOnce() -> Summary) {
    if let Some(log) = LOGGER.get().filter(|_| tells_people()) {
        log.push(log.style.summary(&summary()));
    }
}

/// Logs at `warn` level.
#[track_caller]
pub fn warn(message: &str, fields: Fields) {
    write(&Notice::warn(message, fields));
}

/// Warns of a slow call. Most lines of a burst are left out, and making their `fields` would stall
/// the shard.
#[track_caller]
pub fn warn_of_call(message: &str, call: SlowCall, fields: impl FnOnce() -> Fields) {
    let is_of_outage = call.has_failed || call.took >= LOG_OUTAGE_CALL_TIME;
    let head = Head::new(Level::Warn, Audience::Everyone, message);
    write_with(Head { topic: call.method, is_of_outage, ..head }, fields);
}

/// Logs a failure that each request has during an outage.
#[track_caller]
pub fn repeated_in_outage(level: Level, message: &str, fields: Fields) {
    let head = Head::new(level, Audience::Everyone, message);
    write_with(Head { is_of_outage: true, ..head }, || fields);
}

/// Logs at `error` level.
#[track_caller]
pub fn error(message: &str, fields: Fields) {
    write(&Notice::new(Level::Error, message, fields));
}

/// Logs a failure that the fatal line will repeat. People get only that line.
#[track_caller]
pub fn error_before_fatal(message: &str, error: String) {
    let fields = vec![("error", error.into())];
    write(&Notice::new(Level::Error, message, fields).to(Audience::Programs));
}

/// Logs at `fatal` level. The caller must then end the process.
#[track_caller]
pub fn fatal(message: &str, fields: Fields) {
    write(&Notice::fatal(message, fields));
}

/// Returns the `took` and `expected-duration` fields for a warning about a slow operation.
#[must_use]
pub fn slow_fields(took: Duration, expected: Duration) -> Fields {
    let text = |time| GoDuration::from_std(time).to_string().into();
    vec![("took", text(took)), ("expected-duration", text(expected))]
}

/// Queues a line, unless it is filtered out. `describe` returns the caller and the fields, and runs
/// only for a line that is written.
fn enqueue(head: Head<'_>, module: &str, describe: impl FnOnce() -> (String, Fields)) {
    let Head { level, audience, logger, .. } = head;
    let Some(log) = LOGGER.get().filter(|log| log.shows(level, audience)) else { return };
    let (time, message) = (wall_now(), &*secret::hide_in_urls(head.message));
    let is_admitted = {
        let mut queue = log.queue();
        let is_limited = head.is_of_outage || (queue.limits_all_warnings && level == Level::Warn);
        if is_limited && log.level > Level::Debug {
            queue.limiter.admits(time, level, message, head.topic)
        } else {
            queue.sampler.admits(time, level, message)
        }
    };
    if !is_admitted {
        return;
    }
    let (caller, fields) = &describe();
    let fields = &fields.iter().map(|(name, value)| (*name, secret::of_json(value))).collect();
    log.push(log.format(&Line { level, time, logger, caller, module, message, fields }));
}

/// Formats a source location as zap does: last directory, file and line.
fn short_caller(file: &str, line: u32) -> String {
    let mut parts = file.rsplit('/');
    let name = parts.next().unwrap_or(file);
    match parts.next() {
        Some(directory) => format!("{directory}/{name}:{line}"),
        None => format!("{name}:{line}"),
    }
}

/// Forwards `tracing` events from Ringbolt's crates and the `raft` target. Spans are ignored.
struct TracingSubscriber;

impl Subscriber for TracingSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let known = metadata.target().starts_with("ringbolt") || metadata.target() == "raft";
        let is_shown = known && LOGGER.get().is_some_and(|log| level_of(metadata) >= log.level);
        is_shown || metadata.target() == MEMBER_NAMES_TARGET
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let mut visitor = EventFields::default();
        event.record(&mut visitor);
        if metadata.target() == MEMBER_NAMES_TARGET {
            if let [(_, Value::String(id)), (_, Value::String(name))] = &visitor.fields[..] {
                // A member that has not started yet is named by its peer URLs.
                names::name_member(id.clone(), &secret::hide_in_urls(name));
            }
            return;
        }
        let logger = if metadata.target() == "raft" { "raft" } else { "" };
        let caller = short_caller(metadata.file().unwrap_or("?"), metadata.line().unwrap_or(0));
        let module = metadata.module_path().unwrap_or("ringbolt");
        let (level, describe) = (level_of(metadata), || (caller, visitor.fields));
        let head = Head { logger, ..Head::new(level, Audience::of(level), &visitor.message) };
        enqueue(head, module, describe);
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

fn level_of(metadata: &Metadata<'_>) -> Level {
    match *metadata.level() {
        tracing::Level::ERROR => Level::Error,
        tracing::Level::WARN => Level::Warn,
        tracing::Level::INFO => Level::Info,
        _ => Level::Debug,
    }
}

/// Collects the message and fields of a `tracing` event.
#[derive(Default)]
struct EventFields {
    message: String,
    fields: Fields,
}

impl EventFields {
    fn add(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            (name, value) => self.fields.push((name, value)),
        }
    }
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.add(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// zap keeps the last directory of a path.
    #[test]
    fn callers() {
        assert_eq!(short_caller("server/src/start/mod.rs", 7), "start/mod.rs:7");
        assert_eq!(short_caller("main.rs", 7), "main.rs:7");
    }
}
