//! Numbers, latencies and foreign names as text for a reader.

pub use ringbolt_connect::text::printable;

/// The unit of latencies. A value in this unit is shown in µs, ms or s, whichever fits.
pub const MICROSECONDS: &str = "µs";
/// Stands for a value that does not exist.
pub const NONE: &str = "-";

/// Replaces the symbols in the names of measures and units with ASCII.
pub fn ascii_symbols(text: &str) -> String {
    text.replace('µ', "u").replace('×', "x").replace('÷', "/").replace('±', "+/-")
}

/// Formats a whole number exactly, and any other with at least three significant digits.
pub fn number(value: f64) -> String {
    if value.fract() == 0.0 { format!("{value:.0}") } else { significant(value) }
}

/// Formats a number with at least three significant digits.
pub fn significant(value: f64) -> String {
    if !value.is_finite() {
        return NONE.to_owned();
    }
    if value == 0.0 {
        return "0".to_owned();
    }
    let bounds = [99.95, 9.995, 0.9995, 0.099_95, 0.009_995, 0.000_999_5];
    match bounds.iter().position(|bound| value.abs() >= *bound) {
        Some(decimals) => format!("{value:.decimals$}"),
        None => format!("{value:.2e}"),
    }
}

/// Formats a latency in the unit that fits it.
pub fn latency(us: f64) -> String {
    if us < 999.5 {
        format!("{} {MICROSECONDS}", number(us))
    } else if us < 999_500.0 {
        format!("{} ms", significant(us / 1e3))
    } else {
        format!("{} s", significant(us / 1e6))
    }
}

/// Formats the measured time of a run, which is 0 if it did not start.
pub fn duration(seconds: f64) -> String {
    if seconds > 0.0 { latency(seconds * 1e6) } else { NONE.to_owned() }
}

/// Formats a value with its unit.
pub fn quantity(value: f64, unit: &str) -> String {
    match unit {
        MICROSECONDS => latency(value),
        "" => number(value),
        _ if unit.starts_with('/') => format!("{}{unit}", number(value)),
        _ => format!("{} {unit}", number(value)),
    }
}

/// Formats a value that may not exist.
pub fn optional(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| quantity(value, unit))
}

#[cfg(test)]
mod tests {
    use super::{latency, number};

    #[test]
    fn rounding_carries_into_the_next_unit() {
        let shown = [351.0, 999.7, 12_345.0, 999_900.0].map(latency);
        assert_eq!(shown, ["351 µs", "1.00 ms", "12.3 ms", "1.00 s"]);
        let shown = [0.0, 5000.0, 9.999, 0.01234, f64::NAN].map(number);
        assert_eq!(shown, ["0", "5000", "10.0", "0.0123", "-"]);
    }
}
