//! Little-endian decoding for the on-disk formats: WAL, manifest, checkpoints and commands.
//!
//! [`Reader`] decodes variable-length input and reports truncation as an error. The `*_at`
//! functions decode fixed-size headers whose length the caller has already checked. The `put_*`
//! functions write what the reader's methods of the same name read.

use bytes::{BufMut, Bytes, BytesMut};

/// A bounds-checked cursor over untrusted bytes. Its errors are messages for a corruption report.
pub struct Reader<'a> {
    remaining: &'a [u8],
    describe_truncation: fn(usize, usize) -> String,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte, with a generic message for truncated input.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader::with_truncation_error(bytes, |needed, left| {
            format!("{needed} bytes expected, {left} left")
        })
    }

    /// Like `new`, but `describe(needed, left)` builds the message for truncated input.
    pub fn with_truncation_error(
        bytes: &'a [u8],
        describe: fn(usize, usize) -> String,
    ) -> Reader<'a> {
        Reader { remaining: bytes, describe_truncation: describe }
    }

    /// The bytes that have not been read yet.
    pub fn remaining(&self) -> &'a [u8] {
        self.remaining
    }

    /// Reads `size` bytes without copying them.
    #[inline]
    pub fn take(&mut self, size: usize) -> Result<&'a [u8], String> {
        let Some((taken, remaining)) = self.remaining.split_at_checked(size) else {
            return Err((self.describe_truncation)(size, self.remaining.len()));
        };
        self.remaining = remaining;
        Ok(taken)
    }

    /// Reads `SIZE` bytes by value.
    #[inline]
    pub fn array<const SIZE: usize>(&mut self) -> Result<[u8; SIZE], String> {
        Ok(self.take(SIZE)?.try_into().expect("take returns exactly SIZE bytes"))
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, String> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads one byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, String> {
        match self.u8()? {
            byte @ (0 | 1) => Ok(byte == 1),
            other => Err(format!("a flag has the value {other}")),
        }
    }

    /// Reads 4 bytes, unsigned.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, String> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads 4 bytes, two's complement.
    pub fn i32(&mut self) -> Result<i32, String> {
        self.array().map(i32::from_le_bytes)
    }

    /// Reads 8 bytes, unsigned.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, String> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads 8 bytes, two's complement.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, String> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads a `u32` length. It is not compared with the remaining input; `take` does that.
    #[inline]
    pub fn size(&mut self) -> Result<usize, String> {
        usize::try_from(self.u32()?).map_err(|error| error.to_string())
    }

    /// Reads a `u32` count of items of at least `size_min` bytes each. Fails if they cannot fit in
    /// the remaining input, so a corrupt count cannot cause a huge allocation.
    pub fn count(&mut self, size_min: usize) -> Result<usize, String> {
        let count = self.size()?;
        if count.saturating_mul(size_min) > self.remaining.len() {
            return Err(format!("count {count} does not fit {} bytes", self.remaining.len()));
        }
        Ok(count)
    }

    /// Reads a `u32` length, then copies that many bytes.
    pub fn bytes(&mut self) -> Result<Bytes, String> {
        let size = self.count(1)?;
        self.take(size).map(Bytes::copy_from_slice)
    }

    /// Reads a string without copying it: a `u32` length, then that many bytes of UTF-8.
    pub fn str(&mut self) -> Result<&'a str, String> {
        let size = self.count(1)?;
        std::str::from_utf8(self.take(size)?).map_err(|error| error.to_string())
    }

    /// Like `str`, but copies the string.
    pub fn text(&mut self) -> Result<String, String> {
        self.str().map(str::to_owned)
    }

    /// Reads a `u32` count, then that many strings.
    pub fn texts(&mut self) -> Result<Vec<String>, String> {
        let count = self.count(4)?;
        (0..count).map(|_| self.text()).collect()
    }

    /// Fails if any input is left.
    pub fn finish(self) -> Result<(), String> {
        match self.remaining.len() {
            0 => Ok(()),
            left => Err(format!("{left} bytes left")),
        }
    }
}

/// Writes a `u32` count or length.
pub fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("stored lists and strings are far below 4 GiB"));
}

/// Writes a `u32` length, then the bytes.
pub fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

/// Writes a `u32` length, then the UTF-8 bytes.
pub fn put_text(out: &mut BytesMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

/// Decodes the `u16` at `offset` of a fixed-size header. Panics if it is out of bounds.
pub fn u16_at(header: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes(array_at(header, offset))
}

/// Decodes the `u32` at `offset` of a fixed-size header. Panics if it is out of bounds.
pub fn u32_at(header: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(array_at(header, offset))
}

/// Decodes the `u64` at `offset` of a fixed-size header. Panics if it is out of bounds.
pub fn u64_at(header: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(array_at(header, offset))
}

fn array_at<const SIZE: usize>(header: &[u8], offset: usize) -> [u8; SIZE] {
    *header[offset..].first_chunk().expect("the caller checked the header's length")
}

/// The CRC-32 of a header without bytes 8..12, where WAL batches, manifest slots and checkpoint
/// files all store that checksum.
pub fn header_checksum(header: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&header[..8]);
    checksum.update(&header[12..]);
    checksum.finalize()
}
