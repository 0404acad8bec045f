//! Sizes with a unit: `8GB`, `8GiB`, `8Gi`, `1.5 MiB`.

/// Describes the accepted syntax in error messages.
pub const FORMS: &str =
    "a whole number of bytes, bare or with a unit, as 8GB (8 x 1000^3) or 8GiB (8 x 1024^3)";

/// Reads a size with a unit in either case. `K`, `M`, `G` and `T` are powers of 1000, with or
/// without `B`; `Ki`, `Mi`, `Gi` and `Ti` are powers of 1024.
///
/// Returns `None` unless the text is a whole number of bytes: nothing is rounded.
#[must_use]
pub fn parse(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim_start().to_ascii_lowercase();
    let scale: i128 = match unit.strip_suffix('b').unwrap_or(&unit) {
        "" if unit == "b" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_i128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let scaled = digits.checked_mul(scale).filter(|scaled| scaled % divisor == 0)?;
    i64::try_from(scaled / divisor).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decimal and binary units give exact values. Malformed or fractional sizes are rejected.
    #[test]
    fn sizes() {
        let rows = [
            ("8GB", 8_000_000_000),
            ("8G", 8_000_000_000),
            ("8gb", 8_000_000_000),
            ("8GiB", 8 << 30),
            ("8Gi", 8 << 30),
            ("1.5 MiB", 1_572_864),
            ("2kB", 2_000),
            ("1TiB", 1 << 40),
            ("512B", 512),
        ];
        for (text, bytes) in rows {
            assert_eq!(parse(text), Some(bytes), "{text}");
        }
        for text in ["", "8", "8 ", "GB", "1,5GB", "1.2.3GB", "0.1KiB", "-1GB", "9999999TiB", "8X"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
