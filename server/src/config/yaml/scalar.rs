//! Numbers, booleans and units in YAML scalars, read as etcd's YAML 1.1 library reads them.

use crate::config::number::{GoDuration, parse_int, parse_uint};
use crate::config::size;
use crate::config::table::{Flag, Kind};

/// What the bare number of a key counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Things; no unit may follow.
    Count,
    /// Bytes.
    Bytes,
    /// Time: the nanoseconds in one, and their name.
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
            "quota-backend-bytes" | "max-request-bytes" | "memory-budget" => Unit::Bytes,
            _ => Unit::Count,
        }
    }

    /// Converts a text with a unit, such as `8GB` or `1.5s`, if it is a whole number of this unit.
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

/// The value of an unquoted boolean.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// The value of an unquoted whole number. Templates write large ones as `5e+09`.
#[must_use]
pub fn integer(text: &str) -> Option<i128> {
    let digits = digits(text)?;
    let exact = parse_int(&digits).map(i128::from).or_else(|_| parse_uint(&digits).map(i128::from));
    exact.ok().or_else(|| float(text)?.to_string().parse().ok())
}

/// The value of an unquoted decimal number.
#[must_use]
pub fn float(text: &str) -> Option<f64> {
    digits(text)?.parse().ok().filter(|value: &f64| value.is_finite())
}

/// Whether a leading zero makes the number differ from its decimal reading: `0100` is 64.
#[must_use]
pub fn is_octal(text: &str) -> bool {
    let decimal = digits(text).and_then(|digits| digits.parse::<i128>().ok());
    decimal.is_some_and(|decimal| integer(text) != Some(decimal))
}

/// What an unquoted string becomes in a reader that resolves it to a number or boolean first.
#[must_use]
pub fn normalized(text: &str) -> Option<String> {
    let decimal = digits(text).and_then(|digits| digits.parse::<i128>().ok());
    // Only hexadecimal, octal and binary numbers are no floats.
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
