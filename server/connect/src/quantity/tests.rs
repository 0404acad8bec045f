//! The tables have every notation that a released flag takes.

use std::time::Duration;

use jiff::tz::TimeZone;

use super::*;

#[test]
fn durations_keep_the_meaning_of_each_released_notation() {
    let go = ["1h30m", "1.5h", "+90m", ".5h60m", "5400000000μs"]; // backup run, top, connections
    let words = ["90min", "1hour 30mins", "30m 1h", "0.0625d"]; // bench, tuning, connections
    let spans = ["1h, 30m", "1,5h", "90 minutes", "PT90M", "01:30:00"]; // --keep-log, --since
    let typed = ["90 Min", "1.5H", " 1hr\u{a0}30mins\r", "5400000 millis", "0,0625 days"];
    for parse in [duration, duration_or_seconds] {
        for text in go.iter().chain(&words).chain(&spans).chain(&typed) {
            assert_eq!(parse(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        assert_eq!(["0", "1w"].map(parse), [0, 604_800].map(Duration::from_secs).map(Ok));
        for text in ["", "-1", "-1s", "1s ago", "NaN", "1e30", "18446744073709551615s 1000ms"] {
            assert!(parse(text).is_err(), "{text}");
        }
        for text in ["s", ".s", "1.2.3s", "1,000,000ms", "1h30", "P5M", &("9".repeat(30) + "s")] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
    for (text, ms, choice) in [("8", 8000, "8m"), ("0.5", 500, "0.5s")] {
        assert_eq!(duration_or_seconds(text), Ok(Duration::from_millis(ms)));
        assert!(duration(text).unwrap_err().contains(choice), "{text}");
    }
    assert_eq!(duration("999999d").map(|it| it.as_nanos()), Ok(i64::MAX as u128));
}

#[test]
fn an_ambiguous_duration_is_refused_with_spellings_that_work() {
    for (text, choices) in [
        ("1M", [("1m", 60_000), ("1months", 2_630_016_000)]),
        ("1H30M", [("1H30m", 5_400_000), ("1H30months", 78_904_080_000)]),
        ("1:30", [("1h30m", 5_400_000), ("1m30s", 90_000)]),
        ("1,500s", [("1500s", 1_500_000), ("1.500s", 1500)]),
    ] {
        for parse in [duration, duration_or_seconds] {
            let advice = format!("? Write {} or {}", choices[0].0, choices[1].0);
            assert!(parse(text).is_err_and(|error| error.ends_with(&advice)), "{text}");
            for (choice, ms) in choices {
                assert_eq!(parse(choice), Ok(Duration::from_millis(ms)), "{choice}");
            }
        }
    }
}

#[test]
fn printed_durations_are_read_back() {
    for (text, ns) in [
        ("0s", 0),
        ("1m 30s 500ms 2us 3ns", 90_500_002_003),
        ("1month 1day", 2_716_416_000_000_000),
        ("1year 2months 3days 1h", 37_080_432_000_000_000),
    ] {
        let time = Duration::from_nanos(ns);
        assert_eq!(duration(text), Ok(time), "as release 0.5.0 prints it: {text}");
        assert_eq!(duration(&duration_text(time)), Ok(time));
    }
}

#[test]
fn sizes_have_decimal_and_binary_units() {
    let decimal = [("8GB", 8_000_000_000_u64), ("8g", 8_000_000_000), ("2kB", 2000), ("5B", 5)];
    let binary = [("8Gi", 8 << 30), ("1.5 MiB", 3 << 19), ("0.1KiB", 102), ("1PiB", 1 << 50)];
    for (text, bytes) in decimal.into_iter().chain(binary).chain([("8", 8), ("0\u{a0}kB", 0)]) {
        assert_eq!(size::bytes(text), Ok(bytes), "{text}");
    }
    for text in ["", "8", "8 ", "GB", "1,5GB", "1.2.3GB", "0.5B", "-1GB", "9999999TiB", "8X"] {
        assert_eq!(size::parse(text), None, "{text}");
    }
    assert_eq!([1023, 3 << 19].map(size_text), ["1023 B", "1.50 MiB"]);
}

#[test]
fn a_time_is_an_age_or_has_a_zone() {
    let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
    let read = |text| time::time_at(text, "2027-01-15T08:10:00Z".parse().unwrap(), &berlin);
    let same = "2027-01-15T08:00:00Z|2027-01-15 09:00+01:00|10m|10 minutes ago|-10m|@1800000000|\
        2027-01-15 08:00:00 UTC|2027-01-15 03:00 -0500|Fri Jan 15 09:00:00 CET 2027|\
        Fri Jan 15 04:00:00 PM +08 2027|Fri 15 Jan 2027 08:00:00 AM UTC|\
        Fri, 15 Jan 2027 09:00:00 +0100|2027-01-15 03:00:00 -0500 EST";
    for text in same.split('|') {
        assert_eq!(read(text), Ok(1_800_000_000_000_000_000), "{text}");
    }
    assert_eq!(read("Sun Jan  3 08:00:00 UTC 2027"), read("2027-01-03T08:00Z"));
    assert_eq!(read("2026-10-25 02:30 CEST"), read("2026-10-25T00:30Z"));
    assert_eq!(read("2026-10-25 02:30 CET"), read("2026-10-25T01:30Z"));
    for (text, choice) in [
        ("2027-07-15 08:00", "2027-07-15T08:00:00+02"),
        ("08:00:00", "2027-01-15T08:00:00Z"),
        ("08:00+02:00", "its zone"),
        ("10", "10m"),
        ("10M", "10months"),
        ("+10m", "an age"),
        ("Fri, 15 Jan 2027 08:00:00 IST", "its zone"),
        ("2027-01-15T08:00+01:00 UTC", "its zone"),
    ] {
        assert!(read(text).unwrap_err().contains(choice), "{text}");
    }
    assert_eq!(read("00:10:00 ago"), read("10m"));
}
