//! The sending side of HTTP/2 flow control (RFC 9113, 6.9). etcd resets a stream that exceeds its
//! window, which is 64 KiB at first.

use std::collections::VecDeque;

use crate::client::{DATA, END_STREAM, frame_of_parts};

/// The size of every window until the server changes it.
const WINDOW_BYTES_DEFAULT: i64 = 65535;
/// The largest frame size that every HTTP/2 endpoint must accept.
const FRAME_BYTES_MAX: usize = 16384;

/// The send windows of a connection, and the requests that wait for them.
pub struct SendWindows {
    connection: i64,
    /// The server's SETTINGS_INITIAL_WINDOW_SIZE.
    stream_initial: i64,
    waiting: VecDeque<Waiting>,
}

/// The rest of a request that did not fit into the windows.
struct Waiting {
    stream: u32,
    bytes: Vec<u8>,
    sent: usize,
    /// The stream's window minus its initial size.
    credit: i64,
}

impl SendWindows {
    /// Returns the windows of a new connection.
    pub fn new() -> SendWindows {
        SendWindows {
            connection: WINDOW_BYTES_DEFAULT,
            stream_initial: WINDOW_BYTES_DEFAULT,
            waiting: VecDeque::new(),
        }
    }

    /// Returns true if the connection's window allows `bytes` more.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.connection >= signed(bytes)
    }

    /// Accounts for a small message that the caller sends without waiting.
    pub fn spend(&mut self, bytes: usize) {
        self.connection -= signed(bytes);
    }

    /// Appends as much of a request to `out` as the windows allow, and keeps the rest for
    /// [`SendWindows::resume`]. The last frame ends the stream.
    pub fn send(&mut self, out: &mut Vec<u8>, stream: u32, [prefix, message]: [&[u8]; 2]) {
        let room = if self.waiting.is_empty() { self.room(0) } else { 0 };
        let sent = data_frames(out, stream, [prefix, message], room);
        self.spend(sent);
        if sent < prefix.len() + message.len() {
            let bytes = after([prefix, message], sent).concat();
            self.waiting.push_back(Waiting { stream, bytes, sent: 0, credit: -signed(sent) });
        }
    }

    /// Appends what the windows allow of the waiting requests to `out`, oldest first.
    pub fn resume(&mut self, out: &mut Vec<u8>) {
        let mut index = 0;
        while self.connection > 0 && index < self.waiting.len() {
            let room = self.room(self.waiting[index].credit);
            let request = &mut self.waiting[index];
            let sent =
                data_frames(out, request.stream, [&request.bytes[request.sent..], &[]], room);
            request.sent += sent;
            request.credit -= signed(sent);
            if request.sent == request.bytes.len() {
                self.waiting.remove(index);
            } else {
                index += 1;
            }
            self.spend(sent);
        }
    }

    /// Handles a WINDOW_UPDATE.
    pub fn grow(&mut self, stream: u32, bytes: u32) {
        if stream == 0 {
            self.connection += i64::from(bytes);
        } else if let Some(request) = self.waiting.iter_mut().find(|one| one.stream == stream) {
            request.credit += i64::from(bytes);
        }
    }

    /// Handles the payload of a SETTINGS frame.
    pub fn apply_settings(&mut self, payload: &[u8]) {
        for setting in payload.chunks(6) {
            if let [0, 4, a, b, c, d] = *setting {
                self.stream_initial = i64::from(u32::from_be_bytes([a, b, c, d]));
            }
        }
    }

    /// Drops the rest of a request whose call has ended.
    pub fn forget(&mut self, stream: u32) {
        self.waiting.retain(|request| request.stream != stream);
    }

    fn room(&self, credit: i64) -> usize {
        usize::try_from(self.connection.min(self.stream_initial + credit)).unwrap_or(0)
    }
}

/// Appends at most `room` bytes of the two parts as DATA frames, and returns that number.
fn data_frames(out: &mut Vec<u8>, stream: u32, parts: [&[u8]; 2], room: usize) -> usize {
    let total = parts[0].len() + parts[1].len();
    let (mut at, end) = (0, total.min(room));
    while at < end {
        let size = (end - at).min(FRAME_BYTES_MAX);
        let [head, tail] = after(parts, at);
        let head = &head[..head.len().min(size)];
        at += size;
        let flags = if at == total { END_STREAM } else { 0 };
        frame_of_parts(out, DATA, flags, stream, [head, &tail[..size - head.len()]]);
    }
    end
}

/// Returns the two parts without their first `bytes`.
fn after([head, tail]: [&[u8]; 2], bytes: usize) -> [&[u8]; 2] {
    [&head[bytes.min(head.len())..], &tail[bytes.saturating_sub(head.len())..]]
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Empties `out` and returns the payload of its frames on `stream`, and whether they end it.
    fn take(out: &mut Vec<u8>, stream: u8) -> (Vec<u8>, bool) {
        let (frames, mut bytes, mut is_ended) = (std::mem::take(out), Vec::new(), false);
        let mut rest = &frames[..];
        while let Some((header, tail)) = rest.split_first_chunk::<9>() {
            let size = usize::from(u16::from_be_bytes([header[1], header[2]]));
            assert!(size <= FRAME_BYTES_MAX && header[8] == stream && !is_ended);
            bytes.extend_from_slice(&tail[..size]);
            (rest, is_ended) = (&tail[size..], header[4] == END_STREAM);
        }
        (bytes, is_ended)
    }

    /// A large request waits for both windows and arrives intact. It does not hold up another.
    #[test]
    fn a_request_never_exceeds_a_window() {
        let message: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        let whole = [b"head:", &message[..]].concat();
        let (mut windows, mut out) = (SendWindows::new(), Vec::new());
        windows.send(&mut out, 1, [b"head:", &message]);
        windows.send(&mut out, 3, [b"head:", b"small"]);
        assert_eq!(take(&mut out, 1), (whole[..65_535].to_vec(), false));

        windows.grow(0, 20_010);
        windows.resume(&mut out);
        assert_eq!(take(&mut out, 3), (b"head:small".to_vec(), true));

        windows.apply_settings(&[0, 3, 0, 0, 0, 9, 0, 4, 0, 1, 0, 0]);
        windows.resume(&mut out);
        assert_eq!(take(&mut out, 1), (whole[65_535..65_536].to_vec(), false));

        windows.grow(1, 50_000);
        windows.resume(&mut out);
        assert_eq!(take(&mut out, 1), (whole[65_536..85_535].to_vec(), false));

        windows.grow(0, 50_000);
        windows.resume(&mut out);
        assert_eq!(take(&mut out, 1), (whole[85_535..].to_vec(), true));
    }
}
