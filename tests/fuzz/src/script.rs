//! Reads a fuzz input as a script of operands. Reads past the end return zero, so every input is
//! valid.

/// The unread part of a script.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a>(&'a [u8]);

impl<'a> Script<'a> {
    /// Starts at the beginning of `input`.
    #[must_use]
    pub fn new(input: &'a [u8]) -> Script<'a> {
        Script(input)
    }

    /// Whether all input has been consumed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.is_empty()
    }

    /// The next byte.
    pub fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// The next two bytes, big-endian.
    pub fn short(&mut self) -> u16 {
        u16::from_be_bytes([self.byte(), self.byte()])
    }

    /// The next four bytes, big-endian.
    pub fn word(&mut self) -> u32 {
        u32::from_be_bytes([self.byte(), self.byte(), self.byte(), self.byte()])
    }

    /// The next `count` bytes, or as many as are left.
    pub fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// A slice with a one-byte length prefix.
    pub fn slice(&mut self) -> &'a [u8] {
        let count = usize::from(self.byte());
        self.take(count)
    }

    /// A slice with a two-byte length prefix.
    pub fn long_slice(&mut self) -> &'a [u8] {
        let count = usize::from(self.short());
        self.take(count)
    }

    /// Consumes all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}

/// Appends a slice in the format that [`Script::long_slice`] reads.
///
/// # Panics
/// The slice is longer than 65 535 bytes.
pub fn put_long_slice(out: &mut Vec<u8>, slice: &[u8]) {
    let count = u16::try_from(slice.len()).expect("a seed's slice is short");
    out.extend(count.to_be_bytes());
    out.extend(slice);
}
