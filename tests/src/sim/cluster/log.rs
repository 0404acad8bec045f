//! Prints the engine's log and the run's own steps, each line with its virtual time and machine.

use std::cell::RefCell;
use std::fmt::{self, Write as _};

use ringbolt_io::sim::World;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};

thread_local! {
    /// The lines since the last step of the world.
    static LINES: RefCell<Vec<Line>> = const { RefCell::new(Vec::new()) };
}

struct Line {
    is_engine: bool,
    level: Level,
    text: String,
}

/// Enables the log for all later runs.
pub fn enable() {
    // An error means that it is already enabled.
    let _ = tracing::subscriber::set_global_default(Collector(Level::DEBUG));
}

/// Makes `flush` report the engine's warnings on this thread, also if the log is not enabled.
pub(crate) fn collect_warnings() -> Option<DefaultGuard> {
    LINES.take();
    let is_collected = tracing::enabled!(Level::WARN);
    (!is_collected).then(|| tracing::subscriber::set_default(Collector(Level::WARN)))
}

/// Prints the collected lines if the log is enabled. Lines are printed only here, because the
/// world's time cannot be read while a shard runs. Returns the engine's last warning or error among
/// them.
pub(crate) fn flush(world: &World) -> Option<String> {
    let mut warning = None;
    for Line { is_engine, level, text } in LINES.take() {
        if tracing::enabled!(Level::INFO) {
            let source = if is_engine { format!("m{}", world.last_turn().0) } else { "--".into() };
            println!("{:11.6} {source} {text}", world.now().as_secs_f64());
        }
        if is_engine && level <= Level::WARN {
            warning = Some(text);
        }
    }
    warning
}

/// Collects the lines up to a level.
struct Collector(Level);

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.0
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?} "),
                name => write!(line, "{name}={value:?} "),
            };
        });
        let level = *event.metadata().level();
        let is_engine = event.metadata().target().starts_with("ringbolt");
        LINES.with_borrow_mut(|lines| lines.push(Line { is_engine, level, text: line }));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
