//! Sizes with a unit: `8GB`, `8GiB`, `8Gi`, `1.5 MiB`.

use bytesize::ByteSize;

/// Describes the accepted syntax in error messages.
pub const FORMS: &str =
    "a whole number of bytes, bare or with a unit, as 8GB (8 x 1000^3) or 8GiB (8 x 1024^3)";

/// Reads a size with a unit in either case, and rounds it down to whole bytes. `K`, `M`, `G` and so
/// on are powers of 1000, with or without `B`; `Ki`, `Mi` and `Gi` are powers of 1024.
#[must_use]
pub fn parse(text: &str) -> Option<i64> {
    // A size that is pasted from a document may have a no-break space.
    let ByteSize(size) = text.replace(char::is_whitespace, " ").parse().ok()?;
    let has_unit = text.ends_with(char::is_alphabetic);
    // Zero often means "no limit", so a size must not be rounded down to it.
    let is_rounded_to_zero = size == 0 && text.contains(|digit| matches!(digit, '1'..='9'));
    i64::try_from(size).ok().filter(|_| has_unit && !is_rounded_to_zero)
}

/// Like [`parse`], but a bare number is bytes.
pub fn bytes<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = text.parse().ok().or_else(|| parse(text).map(i64::unsigned_abs));
    bytes.and_then(|bytes| T::try_from(bytes).ok()).ok_or_else(|| format!("give {FORMS}"))
}

/// Formats a size as `1.50 MiB`.
#[must_use]
pub fn size_text(bytes: u64) -> String {
    format!("{:.2}", ByteSize(bytes))
}
