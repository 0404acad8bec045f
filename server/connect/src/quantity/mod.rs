//! Durations, sizes and times, as all programs read them. The error for an ambiguous text names
//! the choices. etcd's own flags follow Go's narrower rules, which are in [`crate::number`].

mod duration;
pub mod size;
#[cfg(test)]
mod tests;
mod time;

pub use duration::{duration, duration_or_seconds, duration_text, positive};
pub use size::size_text;
pub use time::time;
