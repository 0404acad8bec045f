//! Prints the engine's log and the run's own steps, each line with its virtual time and machine.

use std::cell::RefCell;
use std::fmt::{self, Write as _};

use ringbolt_io::sim::World;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

thread_local! {
    /// The lines since the last step of the world, and whether the engine wrote them.
    static LINES: RefCell<Vec<(bool, String)>> = const { RefCell::new(Vec::new()) };
}

/// Enables the log for all later runs.
pub fn enable() {
    // An error means that it is already enabled.
    let _ = tracing::subscriber::set_global_default(Collector);
}

/// Prints the collected lines. The world cannot be asked for the time during a turn.
pub(super) fn flush(world: &World) {
    for (is_engine, line) in LINES.take() {
        let source = if is_engine { format!("m{}", world.last_turn().0) } else { "--".to_owned() };
        println!("{:11.6} {source} {line}", world.now().as_secs_f64());
    }
}

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::DEBUG
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _ = match field.name() {
                "message" => write!(line, "{value:?} "),
                name => write!(line, "{name}={value:?} "),
            };
        });
        let is_engine = event.metadata().target().starts_with("ringbolt");
        LINES.with_borrow_mut(|lines| lines.push((is_engine, line)));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
