//! Assembles the gRPC messages of one stream from its DATA frames.

use super::Response;
use super::frame::PREFIX_BYTES;
use crate::limits::RESERVED_BYTES_MAX;

/// How a stream handles received messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReceiveMode {
    /// Delivers a call's single message when the call ends.
    Unary,
    /// Delivers each message as soon as it is complete.
    Streaming,
    /// Passes the bytes of a stream to the caller as they arrive.
    Pass,
    /// Keeps only the first bytes of a response, enough to tell success from failure.
    Truncate,
}

/// The receive state of one stream.
pub struct Body {
    /// How its messages are handled.
    pub mode: ReceiveMode,
    /// In `Unary` and `Truncate` mode, what is kept of the message.
    pub bytes: Vec<u8>,
    /// Received bytes for which no WINDOW_UPDATE has been sent yet.
    pub unacknowledged: u32,
    /// In `Unary` mode, the bytes of the gRPC prefix that have not arrived yet.
    prefix_left: usize,
}

impl Body {
    /// Returns the state of a stream that has received nothing.
    pub fn new(mode: ReceiveMode) -> Body {
        Body { mode, bytes: Vec::new(), unacknowledged: 0, prefix_left: PREFIX_BYTES }
    }

    /// Takes the payload of a DATA frame.
    pub fn receive(&mut self, stream: u32, payload: &[u8], responses: &mut Vec<Response>) {
        match self.mode {
            ReceiveMode::Unary => self.add(payload),
            ReceiveMode::Streaming => self.split(stream, payload, responses),
            ReceiveMode::Truncate if self.bytes.is_empty() => {
                self.bytes.extend_from_slice(&payload[..payload.len().min(2 * PREFIX_BYTES)]);
            }
            ReceiveMode::Truncate | ReceiveMode::Pass => {}
        }
    }

    /// Appends to a unary message. The prefix is used only to reserve capacity.
    fn add(&mut self, payload: &[u8]) {
        if let Some(size) = message_size(payload).filter(|_| self.prefix_left == PREFIX_BYTES) {
            self.bytes.reserve_exact(size.min(RESERVED_BYTES_MAX));
        }
        let prefix = self.prefix_left.min(payload.len());
        self.prefix_left -= prefix;
        self.bytes.extend_from_slice(&payload[prefix..]);
    }

    /// Appends `payload` and delivers every complete message.
    fn split(&mut self, stream: u32, payload: &[u8], responses: &mut Vec<Response>) {
        let mut whole = |bytes: &[u8]| {
            let mut at = 0;
            while let Some(size) = message_size(&bytes[at..]) {
                let Some(message) = bytes[at + PREFIX_BYTES..].get(..size) else { break };
                let message = message.to_vec();
                responses.push(Response { stream, message, error: None, is_last: false });
                at += PREFIX_BYTES + size;
            }
            at
        };
        if self.bytes.is_empty() {
            let taken = whole(payload);
            self.bytes.extend_from_slice(&payload[taken..]);
        } else {
            self.bytes.extend_from_slice(payload);
            let taken = whole(&self.bytes);
            self.bytes.drain(..taken);
        }
    }
}

/// Reads the message length from a gRPC prefix.
pub fn message_size(bytes: &[u8]) -> Option<usize> {
    let (prefix, _) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    let size = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
    Some(usize::try_from(size).expect("a size fits"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prefixed;

    #[test]
    fn messages_arrive_whole_however_the_input_is_split() {
        let messages: [&[u8]; 4] = [b"first", b"", &[7; 300], b"x"];
        let stream = messages.iter().flat_map(|message| prefixed(message)).collect::<Vec<_>>();
        for size in 1..=stream.len() {
            let (mut body, mut whole) = (Body::new(ReceiveMode::Streaming), Vec::new());
            stream.chunks(size).for_each(|part| body.receive(1, part, &mut whole));
            assert!(whole.iter().map(|it| &it.message[..]).eq(messages), "in parts of {size}");
        }
    }
}
