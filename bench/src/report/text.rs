//! Numbers, ratios, units and foreign names as text for a reader.

pub use ringbolt_connect::text::printable;
use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

use super::rounds::Spread;

/// The number of columns that all text output fits into.
pub const WIDTH: usize = 100;
/// Two values are about the same if neither is this many times the other.
pub const FACTOR_MIN: f64 = 1.01;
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
    if us.abs() < 999.5 {
        format!("{} {MICROSECONDS}", number(us))
    } else if us.abs() < 999_500.0 {
        format!("{} ms", significant(us / 1e3))
    } else {
        format!("{} s", significant(us / 1e6))
    }
}

/// Formats the measured time of a run, which is 0 if it did not start.
pub fn duration(seconds: f64) -> String {
    if seconds > 0.0 { latency(seconds * 1e6) } else { NONE.to_owned() }
}

/// Formats a size in the decimal unit that fits it. `bytesize` has neither significant digits nor
/// negative sizes, which a difference can be.
fn size(bytes: f64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("KB", 1e3)];
    match units.iter().find(|(_, unit)| bytes.abs() >= 0.9995 * unit) {
        Some((name, unit)) => format!("{} {name}", significant(bytes / unit)),
        None => format!("{bytes:.0} B"),
    }
}

/// Formats a value with its unit. Times and sizes are scaled, and cores become a percentage.
pub fn quantity(value: f64, unit: &str) -> String {
    match unit {
        MICROSECONDS => latency(value),
        "ms" => latency(value * 1e3),
        "s" => latency(value * 1e6),
        "µs/call" => latency(value) + "/call",
        "B" => size(value),
        "MB" => size(value * 1e6),
        "MiB" => size(value * f64::from(1 << 20)),
        "MB/s" => size(value * 1e6) + "/s",
        "cores" => format!("{:.1} % of a core", value * 100.0),
        "" => number(value),
        _ if unit.starts_with('/') => format!("{}{unit}", number(value)),
        _ => format!("{} {unit}", number(value)),
    }
}

/// Returns the name and the unit of a figure for a reader. A figure such as "save: s per GB" has
/// its unit in its name, which scripts rely on, and is shown as a time like any other.
pub fn with_time_unit<'a>(name: &str, unit: &'a str) -> (String, &'a str) {
    match name.split_once(": s ") {
        Some((measure, rest)) if unit.is_empty() => (format!("{measure}: time {rest}"), "s"),
        _ => (name.to_owned(), unit),
    }
}

/// Formats a value that may not exist.
pub fn optional(value: Option<f64>, unit: &str) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| quantity(value, unit))
}

/// Formats a positive ratio, such as "35 times lower" for 0.0289.
pub fn ratio(ratio: f64) -> String {
    match ratio {
        _ if ratio >= FACTOR_MIN => format!("{} times higher", factor(ratio)),
        _ if ratio <= 1.0 / FACTOR_MIN => format!("{} times lower", factor(ratio)),
        _ => "about the same".to_owned(),
    }
}

/// Formats a positive ratio as a change, such as "+12 %" or "×11".
pub fn change(ratio: f64) -> String {
    match (ratio - 1.0) * 100.0 {
        900.0.. => format!("×{ratio:.0}"),
        percent => format!("{percent:+.0} %"),
    }
}

/// Formats a ratio with its range over the rounds, such as "3.3 times lower (3.1 to 3.6)".
pub fn ratio_with_range(spread: Spread) -> String {
    let median = ratio(spread.median);
    factor_range(spread).map_or(median.clone(), |range| format!("{median} ({range})"))
}

/// Formats the range of a ratio, such as "3.1 to 3.6", for text that has already said "higher" or
/// "lower". Returns `None` if the ends of the range are equal when rounded.
pub fn factor_range(spread: Spread) -> Option<String> {
    let [low, high] = [spread.lowest, spread.highest].map(ratio);
    let [first, second] = [spread.lowest, spread.highest].map(factor);
    (low != high).then(|| match spread.lowest {
        _ if !is_one_sided(spread) => format!("from {low} to {high}"),
        1.0.. => format!("{first} to {second}"),
        _ => format!("{second} to {first}"),
    })
}

/// Formats the range of a ratio with its direction, such as "3.1 to 3.6 times lower".
pub fn ratio_range(spread: Spread) -> String {
    match factor_range(spread) {
        None => ratio(spread.median),
        Some(range) if !is_one_sided(spread) => range,
        Some(range) if spread.lowest > 1.0 => format!("{range} times higher"),
        Some(range) => format!("{range} times lower"),
    }
}

/// Returns true if a ratio is higher than 1 in every round, or lower in every round.
pub fn is_one_sided(spread: Spread) -> bool {
    spread.lowest >= FACTOR_MIN || spread.highest <= 1.0 / FACTOR_MIN
}

/// Formats how many times the larger of two values is the smaller.
fn factor(ratio: f64) -> String {
    match ratio.max(1.0 / ratio) {
        factor @ ..1.095 => format!("{factor:.2}"),
        factor @ ..9.95 => format!("{factor:.1}"),
        factor => format!("{factor:.0}"),
    }
}

/// Formats a number of things in digits, such as "1 target" or "3 targets".
pub fn amount(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Like [`amount`], but a small number is a word, as in "three rounds".
pub fn count(count: usize, noun: &str) -> String {
    let words = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    let digits = amount(count, noun);
    words.get(count).map_or(digits.clone(), |word| format!("{word}{}", &digits[1..]))
}

/// Joins items as in "a, b and c".
pub fn list(items: &[String]) -> String {
    match items {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => items.concat(),
    }
}

/// Breaks a text after spaces and commas into lines of [`WIDTH`], each with a line feed. All but
/// the first begin with `indent`. A longer word, such as a path, stays whole and can be copied.
pub fn wrap(text: &str, indent: &str) -> String {
    let words =
        WordSeparator::Custom(|line| Box::new(line.split_inclusive([' ', ',']).map(Word::from)));
    let options = Options::new(WIDTH).break_words(false).word_splitter(WordSplitter::NoHyphenation);
    textwrap::fill(text, options.word_separator(words).subsequent_indent(indent)) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_a_factor_of_at_least_one_with_a_direction() {
        let shown = [0.0289, 1.07e-4, 0.3, 1.04, 9.97, 0.995].map(ratio);
        let expected = ["35 times lower", "9346 times lower", "3.3 times lower"];
        assert_eq!(shown[..3], expected);
        assert_eq!(shown[3..], ["1.04 times higher", "10 times higher", "about the same"]);
        let range = |ratios: [f64; 3]| ratio_with_range(Spread::of(ratios).expect("has values"));
        assert_eq!(range([0.2, 0.25, 0.5]), "4.0 times lower (2.0 to 5.0)");
        let both = "2.0 times higher (from 2.0 times lower to 3.0 times higher)";
        assert_eq!(range([0.5, 2.0, 3.0]), both);
        assert_eq!(range([1.11, 1.12, 1.13]), "1.1 times higher");
        let range = |ratios: [f64; 2]| ratio_range(Spread::of(ratios).expect("has values"));
        assert_eq!(range([0.82, 0.84]), "1.2 times lower");
        assert_eq!(range([0.5, 1.001]), "from 2.0 times lower to about the same");
        assert_eq!(range([1.001, 1.5]), "from about the same to 1.5 times higher");
    }

    #[test]
    fn sizes_times_and_cores_get_the_unit_that_fits() {
        for (value, unit, shown) in [
            (0.0164, "MB", "16.4 KB"),
            (15_463.0, "B", "15.5 KB"),
            (999.7, "MB", "1.00 GB"),
            (0.231, "MB/s", "231 KB/s"),
            (0.0031, "cores", "0.3 % of a core"),
            (1500.0, "ms", "1.50 s"),
            (-2500.0, MICROSECONDS, "-2.50 ms"),
        ] {
            assert_eq!(quantity(value, unit), shown);
        }
    }

    #[test]
    fn rounding_carries_into_the_next_unit() {
        let shown = [351.0, 999.7, 12_345.0, 999_900.0].map(latency);
        assert_eq!(shown, ["351 µs", "1.00 ms", "12.3 ms", "1.00 s"]);
        let shown = [0.0, 5000.0, 9.999, 0.01234, f64::NAN].map(number);
        assert_eq!(shown, ["0", "5000", "10.0", "0.0123", "-"]);
    }
}
