//! The load generator: connections, pacing, measurement, the search for a limit, and the run's own
//! keys. One thread sends, receives and records.

mod bracket;
mod estimate;
pub mod guard;
mod interrupt;
mod keys;
pub mod messages;
mod pacer;
pub mod pacing;
mod pool;
pub mod progress;
mod recorder;
mod scheduling;
mod stages;
mod usage;
pub mod watch;

pub use bracket::Bracket;
pub use estimate::Estimate;
pub use interrupt::{INTERRUPTED, catch_interrupts, check_interrupt, interrupted, pause};
pub use keys::{KeyOptions, Keys, delete_prefix, prefix_end};
pub use pacer::Pacer;
pub use pool::{Pool, PreciseTimers, Reply, Stream, call_all};
pub use recorder::{Length, Recorder, STORE_FULL};
pub use scheduling::set_scheduling;
pub use stages::version;

/// Converts a count, exactly up to 2^53.
pub fn float(count: u64) -> f64 {
    count as f64
}

/// Rounds down to a count.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub fn whole(value: f64) -> u64 {
    value as u64
}
