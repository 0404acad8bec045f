//! Finds the ends of the JSON values in a request body, which may hold any number of them.

use super::invalid;
use crate::api::gateway::limits::DEPTH_MAX;
use crate::codec::grpc::{Code, Status};

/// Collects the bytes of a body into top-level JSON values. It follows only brackets and strings;
/// the decoder checks the syntax.
#[derive(Debug)]
pub struct Splitter {
    /// The value so far, without leading white space.
    text: Vec<u8>,
    text_bytes_max: usize,
    depth: usize,
    in_string: bool,
    /// The last byte was the backslash of an escape sequence.
    is_escaped: bool,
}

impl Splitter {
    /// Creates a splitter that rejects a value of more than `text_bytes_max` bytes.
    #[must_use]
    pub fn new(text_bytes_max: usize) -> Splitter {
        Splitter { text: Vec::new(), text_bytes_max, depth: 0, in_string: false, is_escaped: false }
    }

    /// Consumes `bytes` up to the end of the next value, and returns that value if it is complete.
    ///
    /// # Errors
    /// The value is too large or too deeply nested. The splitter must not be used again.
    pub fn take(&mut self, bytes: &mut &[u8]) -> Result<Option<Vec<u8>>, Status> {
        if self.text.is_empty() {
            let blank = bytes.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
            *bytes = &bytes[blank..];
        }
        let end = self.scan(bytes)?;
        let (taken, rest) = bytes.split_at(end.unwrap_or(bytes.len()));
        if self.text.len() + taken.len() > self.text_bytes_max {
            let limit = self.text_bytes_max;
            let text = format!("grpc: received message larger than max (JSON of over {limit})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        self.text.extend_from_slice(taken);
        *bytes = rest;
        Ok(end.map(|_| std::mem::take(&mut self.text)))
    }

    /// Ends the body. Returns the text of a value that has begun, which is then probably truncated.
    pub fn finish(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.text)).filter(|text| !text.is_empty())
    }

    /// The size of the incomplete value so far.
    #[must_use]
    pub fn received_bytes(&self) -> usize {
        self.text.len()
    }

    /// Allocates for a value of `bytes` bytes in one step.
    pub fn reserve(&mut self, bytes: usize) {
        self.text.reserve_exact(bytes.saturating_sub(self.text.len()));
    }

    /// The memory of the incomplete value, which is 0 between two values.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.text.capacity()
    }

    /// Returns the number of `bytes` that complete the value.
    fn scan(&mut self, bytes: &[u8]) -> Result<Option<usize>, Status> {
        for (index, byte) in bytes.iter().enumerate() {
            if self.in_string {
                self.in_string = self.is_escaped || *byte != b'"';
                self.is_escaped = !self.is_escaped && *byte == b'\\';
            } else {
                match byte {
                    b'"' => self.in_string = true,
                    b'{' | b'[' if self.depth == DEPTH_MAX => {
                        return Err(invalid("exceeded max depth".to_owned()));
                    }
                    b'{' | b'[' => self.depth += 1,
                    b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                    // A number or a literal continues up to the next other character.
                    _ if byte.is_ascii_alphanumeric() || b"+-.".contains(byte) => continue,
                    _ => {}
                }
            }
            if self.depth == 0 && !self.in_string {
                return Ok(Some(index + 1));
            }
        }
        Ok(None)
    }
}
