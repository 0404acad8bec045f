//! Sizes with a unit: `8GB`, `8GiB`, `8Gi`, `1.5 MiB`.

/// Describes the accepted syntax in error messages.
pub const FORMS: &str =
    "a whole number of bytes, bare or with a unit, as 8GB (8 x 1000^3) or 8GiB (8 x 1024^3)";

/// Reads a size with a unit in either case, and rounds it down to whole bytes. `K`, `M`, `G` and so
/// on are powers of 1000, with or without `B`; `Ki`, `Mi` and `Gi` are powers of 1024.
#[must_use]
pub fn parse(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim_start().to_ascii_lowercase();
    let power = |prefix| b"kmgtpe".iter().zip(1..).find(|it| it.0 == prefix).map(|it| it.1);
    let scale = match unit.strip_suffix('b').unwrap_or(&unit).as_bytes() {
        [] if unit == "b" => 1,
        [prefix] => 1000_i128.pow(power(prefix)?),
        [prefix, b'i'] => 1024_i128.pow(power(prefix)?),
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_i128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    // A size that is not zero but rounds down to zero is refused, because zero often means "no
    // limit".
    i64::try_from(digits.checked_mul(scale)? / divisor).ok().filter(|it| *it > 0 || digits == 0)
}

/// Like [`parse`], but a bare number is bytes.
pub fn bytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = text.parse().ok().or_else(|| parse(text).map(i64::unsigned_abs));
    bytes.and_then(|bytes| T::try_from(bytes).ok()).ok_or_else(|| format!("give {FORMS}"))
}
