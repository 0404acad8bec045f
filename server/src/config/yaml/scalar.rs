//! Numbers, booleans and units in YAML scalars, parsed as by etcd's YAML 1.1 library.

use crate::config::number::{GoDuration, parse_int, parse_uint};
use crate::config::size;
use crate::config::table::{Flag, Kind};

/// The unit of a key's value when it is written as a bare number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain count, which accepts no unit suffix.
    Count,
    /// Bytes.
    Bytes,
    /// A time unit: its length in nanoseconds, and its name.
    Time(i64, &'static str),
}

impl Unit {
    /// The unit of a numeric flag.
    #[must_use]
    pub fn of(flag: &Flag) -> Unit {
        match flag.name {
            _ if flag.kind == Kind::Duration => Unit::Time(1, "nanoseconds"),
            "spin-us" => Unit::Time(1_000, "microseconds"),
            "heartbeat-interval" | "election-timeout" => Unit::Time(1_000_000, "milliseconds"),
            "auth-token-ttl" => Unit::Time(1_000_000_000, "seconds"),
            _ if flag.is_size() => Unit::Bytes,
            _ => Unit::Count,
        }
    }

    /// Converts text with a suffix, such as `8GB` or `1.5s`, to this unit. Returns `None` unless
    /// the result is a whole number.
    #[must_use]
    pub fn convert(self, text: &str) -> Option<i64> {
        match self {
            Unit::Count => None,
            Unit::Bytes => size::parse(text),
            Unit::Time(scale, _) => {
                let GoDuration(nanos) = GoDuration::parse(text).ok()?;
                (nanos % scale == 0).then_some(nanos / scale)
            }
        }
    }
}

/// Parses an unquoted YAML 1.1 boolean.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// Parses an unquoted integer. Exponents are accepted, because templates write `5e+09`.
#[must_use]
pub fn integer(text: &str) -> Option<i128> {
    let digits = digits(text)?;
    let exact = parse_int(&digits).map(i128::from).or_else(|_| parse_uint(&digits).map(i128::from));
    exact.ok().or_else(|| float(text)?.to_string().parse().ok())
}

/// Parses an unquoted, finite decimal number.
#[must_use]
pub fn float(text: &str) -> Option<f64> {
    digits(text)?.parse().ok().filter(|value: &f64| value.is_finite())
}

/// Returns true if a leading zero changes the number's value: `0100` is 64.
#[must_use]
pub fn is_octal(text: &str) -> bool {
    let decimal = digits(text).and_then(|digits| digits.parse::<i128>().ok());
    decimal.is_some_and(|decimal| integer(text) != Some(decimal))
}

/// Returns the string that results if `text` is first resolved to a number or a boolean, as in
/// release 0.1.0. Returns `None` if that does not change it.
#[must_use]
pub fn normalized(text: &str) -> Option<String> {
    let decimal = digits(text).and_then(|digits| digits.parse::<i128>().ok());
    // Only hexadecimal, octal and binary integers fail to parse as floats.
    let whole = decimal.or_else(|| integer(text).filter(|_| float(text).is_none()));
    let whole = whole.filter(|&value| i64::try_from(value).is_ok() || u64::try_from(value).is_ok());
    let number = whole.map(|value| value.to_string()).or_else(|| {
        let json = serde_json::Number::from_f64(float(text)?)?.to_string();
        Some(json.strip_suffix(".0").unwrap_or(&json).to_owned())
    });
    number.or_else(|| boolean(text).map(|value| value.to_string())).filter(|other| other != text)
}

fn digits(text: &str) -> Option<String> {
    let is_numeric = text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c));
    is_numeric.then(|| text.replace('_', ""))
}
