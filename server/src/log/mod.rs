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

mod backups;
pub mod human;
pub mod line;
pub mod output;
pub mod rotation;
mod sampler;

use std::collections::BTreeSet;
use std::panic::Location;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ringbolt_io::process::wall_now;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::config::log_format::LogFormat;
use crate::config::notice::{Audience, Fields, Level, Notice};
use crate::config::number::GoDuration;
use crate::config::{LogConfig, secret};
use crate::limits::{LOG_FLUSH_TIME_MAX, LOG_QUEUE_BYTES_MAX};
use human::{Style, Summary};
use line::Line;
use output::Output;
use rotation::Rotation;
use sampler::{Sampler, Verdict};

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
    /// Limits the warnings for people, but only after the start. A start repeats a message for
    /// different subjects, such as each flag without effect.
    people_sampler: Option<Sampler>,
    lines: Vec<String>,
    bytes: usize,
    /// The number of lines dropped because the queue was full.
    dropped: u64,
    /// A batch has been taken from the queue and is being written.
    is_writing: bool,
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
            let woken = self.changed.wait_while(self.queue(), idle);
            drop(woken.unwrap_or_else(PoisonError::into_inner));
            self.write_queued();
        }
    }

    fn write_queued(&self) {
        let (mut lines, dropped) = {
            let mut queue = self.queue();
            (queue.bytes, queue.is_writing) = (0, true);
            (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped))
        };
        if dropped > 0 {
            let fields = vec![("lines", dropped.into())];
            lines.push(self.format(&Line {
                level: Level::Warn,
                time: wall_now(),
                logger: "",
                caller: &short_caller(file!(), line!()),
                module: module_path!(),
                message: "log lines were lost: an output could not keep up",
                fields: &fields,
            }));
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
    write_with(notice.level, notice.audience, "", &notice.message, || notice.fields.clone());
}

#[track_caller]
fn write_with(
    level: Level,
    audience: Audience,
    logger: &str,
    message: &str,
    fields: impl FnOnce() -> Fields,
) {
    let caller = Location::caller();
    let describe = || (short_caller(caller.file(), caller.line()), fields());
    enqueue(level, audience, logger, "ringbolt_server", message, describe);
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
    if let Some(log) = LOGGER.get() {
        log.queue().people_sampler.iter_mut().for_each(|sampler| *sampler = Sampler::default());
    }
    write_with(Level::Info, Audience::People, "", event, Vec::new);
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
    let is_limited = |log: &&Logger| log.format == LogFormat::Human && log.level > Level::Debug;
    if let Some(log) = LOGGER.get().filter(is_limited) {
        log.queue().people_sampler = Some(Sampler::default());
    }
}

/// Whether the log has the human format.
#[must_use]
pub fn is_human() -> bool {
    LOGGER.get().is_some_and(|log| log.format == LogFormat::Human)
}

/// Writes a summary where [`tell`] would write.
pub fn summarize(summary: impl FnOnce() -> Summary) {
    if let Some(log) = LOGGER.get().filter(|_| tells_people()) {
        log.push(log.style.summary(&summary()));
    }
}

/// Logs a consensus message at `info` level under the logger name `raft`, as etcd does.
#[track_caller]
pub fn raft(message: &str) {
    write_with(Level::Info, Audience::Programs, "raft", message, Vec::new);
}

/// Logs at `warn` level.
#[track_caller]
pub fn warn(message: &str, fields: Fields) {
    write(&Notice::warn(message, fields));
}

/// As [`warn`], for a line that can come once per request. Most lines of a burst are sampled out,
/// and making their fields would stall the shard.
#[track_caller]
pub fn warn_with(message: &str, fields: impl FnOnce() -> Fields) {
    write_with(Level::Warn, Audience::Everyone, "", message, fields);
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

/// `describe` returns the caller and the fields. It runs only for a line that is not sampled out.
fn enqueue(
    level: Level,
    audience: Audience,
    logger: &str,
    module: &str,
    message: &str,
    describe: impl FnOnce() -> (String, Fields),
) {
    let Some(log) = LOGGER.get().filter(|log| log.shows(level, audience)) else { return };
    let (time, message) = (wall_now(), &*secret::hide_in_urls(message));
    let verdict = match &mut *log.queue() {
        Queue { people_sampler: Some(sampler), .. } if level == Level::Warn => {
            sampler.for_people(time, level, message)
        }
        queue => queue.sampler.for_programs(time, level, message),
    };
    if verdict == Verdict::Drop {
        return;
    }
    let (caller, fields) = &describe();
    let fields = &fields.iter().map(|(name, value)| (*name, secret::of_json(value))).collect();
    let line = Line { level, time, logger, caller, module, message, fields };
    log.push(log.format(&line));
    if verdict == Verdict::WriteAsLast {
        let message = "further warnings like that one are left out for up to a minute";
        log.push(log.format(&Line { level: Level::Info, message, fields: &Vec::new(), ..line }));
    }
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
        known && LOGGER.get().is_some_and(|log| level_of(metadata) >= log.level)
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
        let logger = if metadata.target() == "raft" { "raft" } else { "" };
        let caller = short_caller(metadata.file().unwrap_or("?"), metadata.line().unwrap_or(0));
        let module = metadata.module_path().unwrap_or("ringbolt");
        let (level, describe) = (level_of(metadata), || (caller, visitor.fields));
        enqueue(level, Audience::of(level), logger, module, &visitor.message, describe);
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
