//! The bytes of a patch. A varint is that of protobuf, at most four bytes long.
//!
//! ```text
//! patch   u32     CRC-32C of the value, little-endian
//!         varint  size of the value, 4 MiB at most
//!         steps, to the end
//!
//! step    varint  n, then n literal bytes
//!         varint  size of the copy, which may be 0
//!         varint  its offset in the base; absent if the size is 0
//!
//! base    the quick brown fox          steps   0 ""      10 at 0
//! value   the quick red fox                    3 "red"    4 at 15
//! ```
//!
//! A patch is valid for a base if no step is empty, each copy lies within the base, and the steps
//! add up to the value's size. The checksum is verified only where a patch may meet the wrong base.

use prost::encoding::encode_varint;

use crate::limits::PATCHED_VALUE_BYTES_MAX;

const CHECKSUM_BYTES: usize = 4;
const VARINT_BYTES_MAX: usize = 4;
const SHORT_PIECE_BYTES: usize = 64;
const TRUNCATED: &str = "a truncated patch";

/// A patch that is valid for its base.
#[derive(Clone, Copy, Debug)]
pub struct Patch<'a>(&'a [u8]);

/// The consecutive parts of a value, none of them empty.
#[derive(Clone, Debug)]
pub struct Pieces<'a> {
    base: &'a [u8],
    steps: &'a [u8],
    /// The copy of the step whose literal has been returned.
    pending: &'a [u8],
}

/// Literal bytes, followed by a copy from the base.
pub(super) struct Step<'a> {
    pub(super) literal: &'a [u8],
    pub(super) copy: std::ops::Range<usize>,
}

impl<'a> Patch<'a> {
    /// Checks untrusted bytes against the size of their base.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn parse(bytes: &'a [u8], base_bytes: usize) -> Result<Patch<'a>, &'static str> {
        let (mut left, mut steps) = take_header(bytes)?;
        while !steps.is_empty() {
            let Step { literal, copy } = take_step(&mut steps).ok_or(TRUNCATED)?;
            if copy.end > base_bytes {
                return Err("a patch that reaches beyond its base");
            }
            if literal.is_empty() && copy.is_empty() {
                return Err("a patch with an empty step");
            }
            left = left.checked_sub(literal.len() + copy.len()).ok_or("an overlong patch")?;
        }
        if left == 0 { Ok(Patch(bytes)) } else { Err(TRUNCATED) }
    }

    /// For bytes that [`Patch::parse`] has accepted or the matcher has made.
    #[inline]
    pub(crate) fn trusted(bytes: &'a [u8]) -> Patch<'a> {
        Patch(bytes)
    }

    /// The size of the value that untrusted bytes claim to make.
    ///
    /// # Errors
    /// They have no valid header.
    pub fn claimed_bytes(bytes: &[u8]) -> Result<usize, &'static str> {
        take_header(bytes).map(|(size, _)| size)
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// The size of the value.
    #[inline]
    #[must_use]
    pub fn value_bytes(self) -> usize {
        self.header().0
    }

    /// The CRC-32C of the value.
    #[must_use]
    pub fn checksum(self) -> u32 {
        u32::from_le_bytes(*self.0.first_chunk().expect("the patch is valid"))
    }

    /// The value, in parts.
    #[inline]
    #[must_use]
    pub fn pieces(self, base: &'a [u8]) -> Pieces<'a> {
        Pieces { base, steps: self.header().1, pending: &[] }
    }

    /// Appends the value to `out`.
    pub fn append_to(self, base: &[u8], out: &mut Vec<u8>) {
        let (value_bytes, mut steps) = self.header();
        out.reserve(value_bytes);
        while let (rest, Some(Step { literal, copy })) = (steps, take_step(&mut steps)) {
            let literal_start = literal.as_ptr().addr() - rest.as_ptr().addr();
            append_start(&rest[literal_start..], literal.len(), out);
            append_start(&base[copy.start..], copy.len(), out);
        }
    }

    /// Builds the value, and checks it against the checksum.
    ///
    /// # Errors
    /// `base` is not the one that the patch was made for.
    pub fn build_checked(self, base: &[u8]) -> Result<Vec<u8>, &'static str> {
        let mut value = Vec::with_capacity(self.value_bytes());
        self.append_to(base, &mut value);
        let is_right = crc32c::crc32c(&value) == self.checksum();
        is_right.then_some(value).ok_or("a patch whose result has another checksum")
    }

    /// Whether decoding the patch gives exactly `value`.
    #[must_use]
    pub fn makes(self, base: &[u8], value: &[u8]) -> bool {
        let rest = self.pieces(base).try_fold(value, |rest, piece| rest.strip_prefix(piece));
        rest.is_some_and(<[u8]>::is_empty)
    }

    pub(super) fn steps(self) -> impl Iterator<Item = Step<'a>> {
        let mut steps = self.header().1;
        std::iter::from_fn(move || take_step(&mut steps))
    }

    #[inline]
    fn header(self) -> (usize, &'a [u8]) {
        take_header(self.0).expect("the patch is valid")
    }
}

impl<'a> Pieces<'a> {
    /// A value that is in one piece.
    #[inline]
    #[must_use]
    pub fn whole(value: &'a [u8]) -> Pieces<'a> {
        Pieces { base: &[], steps: &[], pending: value }
    }
}

impl<'a> Iterator for Pieces<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if !self.pending.is_empty() {
            return Some(std::mem::take(&mut self.pending));
        }
        let Step { literal, copy } = take_step(&mut self.steps)?;
        if literal.is_empty() {
            return Some(&self.base[copy]);
        }
        self.pending = &self.base[copy];
        Some(literal)
    }
}

/// Appends the first `bytes` of `source`. A copy of a fixed size needs no call and no branch on the
/// size, so a short piece is copied with the bytes that follow it, which are then dropped.
#[inline]
fn append_start(source: &[u8], bytes: usize, out: &mut Vec<u8>) {
    let (end, has_room) = (out.len() + bytes, out.capacity() - out.len() >= SHORT_PIECE_BYTES);
    match source.first_chunk::<SHORT_PIECE_BYTES>() {
        Some(block) if bytes <= SHORT_PIECE_BYTES && has_room => {
            out.extend_from_slice(block);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&source[..bytes]),
    }
}

/// Begins a patch in the empty `out`. [`set_checksum`] ends it.
pub(super) fn begin(out: &mut Vec<u8>, value_bytes: usize) {
    out.extend_from_slice(&[0; CHECKSUM_BYTES]);
    encode_varint(value_bytes as u64, out);
}

#[inline]
pub(super) fn put_step(out: &mut Vec<u8>, literal: &[u8], offset: usize, copy_bytes: usize) {
    encode_varint(literal.len() as u64, out);
    out.extend_from_slice(literal);
    encode_varint(copy_bytes as u64, out);
    if copy_bytes > 0 {
        encode_varint(offset as u64, out);
    }
}

pub(super) fn set_checksum(out: &mut [u8], checksum: u32) {
    out[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

/// Returns the size of the value, and the steps.
#[inline]
fn take_header(bytes: &[u8]) -> Result<(usize, &[u8]), &'static str> {
    let mut rest = bytes.get(CHECKSUM_BYTES..).ok_or(TRUNCATED)?;
    match take_varint(&mut rest).ok_or(TRUNCATED)? {
        size @ 0..=PATCHED_VALUE_BYTES_MAX => Ok((size, rest)),
        _ => Err("a patch of too large a value"),
    }
}

#[inline]
fn take_step<'a>(steps: &mut &'a [u8]) -> Option<Step<'a>> {
    let literal_bytes = take_varint(steps)?;
    let literal = steps.split_off(..literal_bytes)?;
    let copy_bytes = take_varint(steps)?;
    let offset = if copy_bytes > 0 { take_varint(steps)? } else { 0 };
    Some(Step { literal, copy: offset..offset + copy_bytes })
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for place in 0..VARINT_BYTES_MAX {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
