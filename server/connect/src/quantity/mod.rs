//! Durations, sizes and times, as all programs read them. The error for an ambiguous text names
//! the choices. etcd's own flags follow Go's narrower rules, which are in [`crate::number`].

pub mod size;
#[cfg(test)]
mod tests;
mod time;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

use crate::number::GoDuration;
pub use time::{age_or_time, time};

/// Go's range of 292 years keeps sums and deadlines from overflowing.
const DURATION_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
const DURATION_FORMS: &str = "give a duration such as 500ms, 30s, 1h30m or 7d";

/// Reads `1h30m`, `1.5 hours`, `7d`, `01:30:00` or `PT90M`. The result is cut to 292 years.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if text.parse::<f64>().is_ok_and(|number| number.is_finite() && number > 0.0) {
        return Err(format!("which unit? Write {text}s, {text}m, {text}h or {text}d"));
    }
    let duration = with_units(text).ok_or(DURATION_FORMS)?;
    if let Some([minutes, months]) = minutes_or_months(text) {
        return Err(format!("minutes or months? Write {minutes} or {months}"));
    }
    Ok(duration.min(DURATION_MAX))
}

/// Like [`duration`], but a bare number is seconds, and `M` is months, with a warning on stderr.
/// For the connection flags and the benchmark's flags, where scripts may rely on both.
pub fn duration_or_seconds(text: &str) -> Result<Duration, String> {
    let seconds = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    // Each warning is printed only once, although a command line may be parsed several times.
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let duration = with_units(text.trim()).or_else(seconds);
    let duration = duration.filter(|duration| *duration <= DURATION_MAX).ok_or(DURATION_FORMS)?;
    if let Some(warning) = months_warning(text.trim())
        && WARNED.lock().is_ok_and(|mut warned| warned.insert(warning.clone()))
    {
        eprintln!("warning: {warning}");
    }
    Ok(duration)
}

/// Refuses zero.
pub fn positive(duration: Duration) -> Result<Duration, String> {
    if duration.is_zero() { Err("give a duration above 0".into()) } else { Ok(duration) }
}

fn months_warning(text: &str) -> Option<String> {
    let [minutes, _] = minutes_or_months(text)?;
    Some(format!("the M in {text:?} means months; for minutes, write {minutes:?}"))
}

/// Returns both readings of a duration with the unit `M`. ISO 8601, as in `PT5M`, is unambiguous.
fn minutes_or_months(text: &str) -> Option<[String; 2]> {
    let is_ambiguous = text.contains('M') && !text.contains(['P', 'p']);
    is_ambiguous.then(|| ["m", "months"].map(|unit| text.replace('M', unit)))
}

/// Parses a duration with units in Go's, jiff's or humantime's notation. The three agree where they
/// overlap, so their order does not matter.
fn with_units(text: &str) -> Option<Duration> {
    let go = GoDuration::parse(text).ok().filter(|time| time.0 >= 0).map(GoDuration::to_std);
    let span = || {
        let span: Span = text.parse().ok()?;
        span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
    };
    // humantime panics at 2^64 seconds, which a few short numbers cannot reach.
    let is_short = text.len() < 256
        && text.split(|c: char| c.is_alphabetic() || c == '.').all(|it| it.trim().len() <= 10);
    go.or_else(span).or_else(|| is_short.then(|| humantime::parse_duration(text).ok())?)
}
