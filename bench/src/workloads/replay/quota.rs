//! Estimates how much of the quota a replay needs.

use std::time::Duration;

use super::outline::Outline;
use crate::driver::whole;

/// Returns the most that the first `length` of a recording stores, if no values are shared. With
/// compactions, the history has up to two of their intervals, in recorded seconds.
pub fn stored_bytes(outline: &Outline, length: Duration, interval_s: Option<f64>) -> f64 {
    let seconds = |time_s: f64| usize::try_from(whole(time_s + 1.0)).unwrap_or(usize::MAX);
    let played = outline.timed_bytes.iter().take(seconds(length.as_secs_f64()));
    let window = interval_s.map_or(usize::MAX, |it| seconds(2.0 * it));
    let (mut total, mut compacted, mut history_max) = (0.0, 0.0, 0.0f64);
    for (second, bytes) in played.enumerate() {
        total += *bytes as f64;
        compacted += second.checked_sub(window).map_or(0, |old| outline.timed_bytes[old]) as f64;
        history_max = history_max.max(total - compacted);
    }
    (outline.fill_bytes as f64 + total).min(outline.peak_bytes as f64 + history_max)
}
