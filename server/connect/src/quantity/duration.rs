//! Durations with units: `1h30m`, `1.5 days`, `01:30:00`, `PT90M`.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

use crate::number::scaled;

/// Go's range of 292 years keeps sums and deadlines from overflowing.
const DURATION_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());
const FORMS: &str = "give a duration such as 500ms, 30s, 1h30m or 7d";
/// The mean lengths, which are 30.44 days and 365.25 days.
const MONTH: Duration = Duration::from_secs(2_630_016);
const YEAR: Duration = Duration::from_secs(31_557_600);

/// Reads `1h30m`, `1.5 hours`, `7d`, `01:30:00` or `PT90M`. The result is cut to 292 years.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if text.parse::<f64>().is_ok_and(|number| number.is_finite() && number > 0.0) {
        return Err(format!("which unit? Write {text}s, {text}m, {text}h or {text}d"));
    }
    Ok(unambiguous(text)?.min(DURATION_MAX))
}

/// Like [`duration`], but a bare number is seconds, and more than 292 years are refused. For the
/// connection flags and the benchmark's flags.
pub fn duration_or_seconds(text: &str) -> Result<Duration, String> {
    let duration = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => Some(unambiguous(text.trim())?),
    };
    duration.filter(|duration| *duration <= DURATION_MAX).ok_or_else(|| FORMS.into())
}

/// Refuses zero.
pub fn positive(duration: Duration) -> Result<Duration, String> {
    if duration.is_zero() { Err("give a duration above 0".into()) } else { Ok(duration) }
}

/// Formats a duration as `1m 30s`, which [`duration`] reads back.
#[must_use]
pub fn duration_text(duration: Duration) -> String {
    format!("{:#}", SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX))
}

/// Like [`with_units`], but refuses a text that people use in two meanings.
fn unambiguous(text: &str) -> Result<Duration, String> {
    if let Some((left, right)) = text.split_once(':')
        && [left, right].iter().all(|number| number.parse::<u32>().is_ok())
    {
        return Err(format!("hours or minutes? Write {left}h{right}m or {left}m{right}s"));
    }
    let duration = with_units(text).ok_or(FORMS)?;
    for (number, unit) in terms(text).into_iter().flatten() {
        if unit == "M" {
            let [minutes, months] = ["m", "months"].map(|unit| text.replacen('M', unit, 1));
            return Err(format!("minutes or months? Write {minutes} or {months}"));
        }
        if let Some((whole, fraction)) = number.split_once(',')
            && fraction.len() == 3
            && !whole.trim_start_matches('0').is_empty()
        {
            let [large, small] = ["", "."].map(|it| text.replace(number, &number.replace(',', it)));
            return Err(format!("thousands or a fraction? Write {large} or {small}"));
        }
    }
    Ok(duration)
}

/// Reads a sum of numbers with units, or else a duration in ISO 8601 or with colons.
pub(super) fn with_units(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('+').unwrap_or(text);
    if text == "0" {
        return Some(Duration::ZERO);
    }
    // jiff alone would refuse `1.5d` and `1.5h30m`, and has no length for a month.
    let Some(terms) = terms(text) else { return length(text.parse().ok()?) };
    terms.into_iter().try_fold(Duration::ZERO, |sum, (number, unit)| {
        let unit_ns = unit_length(unit)?.as_nanos().try_into().ok()?;
        let total_ns = u128::try_from(scaled(&number.replace(',', "."), unit_ns)?).ok()?;
        let fits = total_ns <= Duration::MAX.as_nanos();
        sum.checked_add(fits.then(|| Duration::from_nanos_u128(total_ns))?)
    })
}

/// Splits `1h, 30 min` into its numbers and their units.
fn terms(mut text: &str) -> Option<Vec<(&str, &str)>> {
    let mut terms = Vec::new();
    while terms.is_empty() || !text.is_empty() {
        let (number, rest) = split_while(text, |c| matches!(c, '0'..='9' | '.' | ','));
        let (unit, rest) = split_while(rest.trim_start(), char::is_alphabetic);
        if unit.is_empty() || number.replace(',', ".").parse::<f64>().is_err() {
            return None;
        }
        terms.push((number, unit));
        text = rest.strip_prefix(',').unwrap_or(rest).trim_start();
    }
    Some(terms)
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

/// Knows the names of jiff's "friendly" format in either case, and both of Go's letters for micro.
fn unit_length(unit: &str) -> Option<Duration> {
    let one: Span = format!("1{}", unit.to_lowercase().replace('μ', "u")).parse().ok()?;
    match (one.get_years(), one.get_months()) {
        (1, _) => Some(YEAR),
        (_, 1) => Some(MONTH),
        _ => length(one),
    }
}

fn length(span: Span) -> Option<Duration> {
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}
