//! Points in time, as nanoseconds since 1970.

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::fmt::strtime;
use jiff::tz::TimeZone;

use super::duration::{duration, with_units};

const FORMS: &str = "give an age such as 10m, or a time with its zone such as \
                     2027-01-15T09:00:00+01:00 or '2027-01-15 08:00:00 UTC'";
/// The output of `date` without its zone, in the C locale and in English ones.
const DATE_FORMATS: [&str; 5] = [
    "%a %b %e %T %Y",
    "%a %b %e %I:%M:%S %p %Y",
    "%a %e %b %T %Y",
    "%a %e %b %Y %T",
    "%a %e %b %Y %I:%M:%S %p",
];

/// Reads an age (`10m`, `10m ago`, `now`) or a time with its zone: RFC 3339, RFC 2822, `@SECONDS`,
/// `2027-01-15 08:00:00 UTC` or the output of `date`. Returns nanoseconds since 1970.
pub fn time(text: &str) -> Result<u64, String> {
    time_at(text.trim(), Timestamp::now(), &TimeZone::system())
}

pub(super) fn time_at(text: &str, now: Timestamp, local: &TimeZone) -> Result<u64, String> {
    let age = text.strip_suffix("ago").or(text.strip_prefix('-'));
    if let Some(age) = age.or((text == "now").then_some("0")) {
        return before(now, age);
    }
    if text.parse::<u64>().is_ok() {
        return Err(format!("an age or a Unix time? Write {text}s, {text}m, {text}h or @{text}"));
    }
    let unix = || Timestamp::from_second(text.strip_prefix('@')?.parse().ok()?).ok();
    if let Some(time) = text.parse().ok().or_else(unix).or_else(|| with_zone(text, local)) {
        return u64::try_from(time.as_nanosecond()).map_err(|_| FORMS.into());
    }
    let today = || Some(local.to_datetime(now).date().to_datetime(text.parse::<Time>().ok()?));
    if let Some(civil) = civil(text).or_else(|| today().filter(|_| !text.contains(['+', '-']))) {
        let offset = local.to_offset(local.to_timestamp(civil).unwrap_or(now));
        return Err(format!(
            "which date and zone? Write {civil}Z for UTC, or {civil}{offset} for this machine's \
             zone, or an age such as 10m"
        ));
    }
    let is_age = !text.contains(['+', ':']) && with_units(text).is_some();
    if is_age { before(now, text) } else { Err(FORMS.into()) }
}

fn before(now: Timestamp, age: &str) -> Result<u64, String> {
    Ok(u64::try_from(now.as_nanosecond() - duration(age)?.as_nanos().cast_signed()).unwrap_or(0))
}

fn civil(text: &str) -> Option<DateTime> {
    let of_date = |format| strtime::parse(format, text).ok()?.to_datetime().ok();
    // Skip a text with a UTC offset, which the parser of `DateTime` would silently ignore.
    let iso = text.parse().ok().filter(|_| text.parse::<Timestamp>().is_err());
    iso.or_else(|| DATE_FORMATS.into_iter().find_map(of_date))
}

/// Reads a time of which one word is the zone.
fn with_zone(text: &str, local: &TimeZone) -> Option<Timestamp> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    // Go prints both the offset and its abbreviation.
    if matches!(words[..], [_, _, offset, _] if offset.starts_with(['+', '-'])) {
        words.pop();
    }
    (1..words.len()).rev().take(2).find_map(|at| {
        let (zone, rest) = (words[at], [&words[..at], &words[at + 1..]].concat().join(" "));
        let civil = civil(&rest.replace(", ", " "))?;
        if ["UTC", "GMT", "Z"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
            return TimeZone::UTC.to_timestamp(civil).ok();
        }
        if zone.starts_with(['+', '-']) {
            return format!("{civil}{zone}").parse().ok();
        }
        // An abbreviation such as CST stands for several zones, so only this machine's counts.
        let shown = || local.to_ambiguous_timestamp(civil);
        [shown().earlier(), shown().later()].into_iter().flatten().find(|time| {
            local.to_offset_info(*time).abbreviation() == zone && local.to_datetime(*time) == civil
        })
    })
}
