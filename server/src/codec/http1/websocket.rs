//! The WebSocket handshake and frames of a server. It does no I/O. Source: RFC 6455.
//!
//! The gateway reads the messages as one stream of JSON text, so their payload is passed on as it
//! arrives and no message is buffered here.

use std::io::Cursor;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::PAD;
use bytes::Bytes;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

use super::response::reason;
use crate::codec::http::{Request, Response};

/// The server hashes the client's key with this. Source: RFC 6455 1.3.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The size of the client's key before its encoding. Source: RFC 6455 4.1.
const KEY_BYTES: usize = 16;
/// The RFC's own example of a key has unused bits that are not zero.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
/// Largest payload of a control frame. Source: RFC 6455 5.5.
const CONTROL_BYTES_MAX: u64 = 125;

/// Whether `request` asks for a WebSocket.
#[must_use]
pub fn is_upgrade(request: &Request) -> bool {
    request.has_token("connection", "upgrade") && request.has_token("upgrade", "websocket")
}

/// The token in the cookie `token`, or else in `Sec-WebSocket-Protocol: Bearer, TOKEN`. Browsers
/// cannot set `Authorization`.
#[must_use]
pub fn token(request: &Request) -> Option<&str> {
    let cookies = request.fields.iter().filter(|(name, _)| name == "cookie");
    let cookie = cookies.flat_map(|(_, list)| list.split(';')).find_map(|cookie| {
        let (name, value) = cookie.trim_end().split_once('=')?;
        let value = value.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(value);
        let is_valid = !value.is_empty() && !value.contains(['"', '\\']);
        (name.trim() == "token" && is_valid).then_some(value)
    });
    cookie
        .or_else(|| Some(request.field("sec-websocket-protocol")?.strip_prefix("Bearer,")?.trim()))
}

/// Encodes the response that accepts an upgrade.
///
/// # Errors
/// The response to an invalid handshake, as etcd sends it.
pub fn accept(request: &Request) -> Result<Bytes, Response> {
    let reject = |status| {
        let version = vec![("Sec-Websocket-Version", "13".to_owned())];
        Response::plain(status, format!("{}\n", reason(status))).with_fields(version)
    };
    if request.method != "GET" {
        return Err(reject(405));
    }
    let key = request.field("sec-websocket-key").unwrap_or_default();
    let has_key = BASE64.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
    if !has_key || !request.has_token("sec-websocket-version", "13") {
        return Err(reject(400));
    }
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes());
    let protocol = match request.has_token("sec-websocket-protocol", "Bearer") {
        true => "Sec-WebSocket-Protocol: Bearer\r\n",
        false => "",
    };
    Ok(Bytes::from(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {}\r\n{protocol}\r\n",
        BASE64.encode(hash)
    )))
}

/// Encodes a frame of a text message.
#[must_use]
pub fn text_frame(is_first: bool, is_final: bool, payload: Bytes) -> Vec<Bytes> {
    frame(OpCode::Data(if is_first { Data::Text } else { Data::Continue }), is_final, payload)
}

/// Encodes the response to a ping.
#[must_use]
pub fn pong_frame(payload: Vec<u8>) -> Vec<Bytes> {
    frame(OpCode::Control(Control::Pong), true, payload.into())
}

/// Encodes a close frame with a status code.
#[must_use]
pub fn close_frame(code: u16) -> Vec<Bytes> {
    frame(OpCode::Control(Control::Close), true, Bytes::copy_from_slice(&code.to_be_bytes()))
}

fn frame(opcode: OpCode, is_final: bool, payload: Bytes) -> Vec<Bytes> {
    let (header, mut bytes) = (FrameHeader { opcode, is_final, ..FrameHeader::default() }, vec![]);
    header.format(payload.len() as u64, &mut bytes).expect("a vector grows");
    [bytes.into(), payload].into_iter().filter(|part| !part.is_empty()).collect()
}

/// What a client's bytes contained.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// The payload of data frames, with a newline after each message.
    pub data: Vec<u8>,
    /// The payload of the last ping. Earlier ones need no response. Source: RFC 6455 5.5.3.
    pub ping: Option<Vec<u8>>,
    /// The connection must close with this status code: the client asked for it, or broke the
    /// protocol.
    pub close: Option<u16>,
}

/// The status code of a normal close.
pub const CLOSE_NORMAL: u16 = 1000;
/// The status code of a close frame from a server that is stopping.
pub const CLOSE_GOING_AWAY: u16 = 1001;
const CLOSE_PROTOCOL_ERROR: u16 = 1002;

/// The incremental decoder of a client's frames.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The start of a frame header or of a control frame.
    pending: Vec<u8>,
    /// The unread payload size of the current data frame, and its mask, rotated to that position.
    data: Option<(u64, [u8; 4])>,
    /// The last data frame did not end its message.
    is_fragmented: bool,
}

impl Decoder {
    /// Decodes the next bytes of the connection. After a close, it must not be called again.
    pub fn receive(&mut self, bytes: &[u8]) -> Received {
        let bytes = [&self.pending, bytes].concat();
        let (mut rest, mut received) = (&bytes[..], Received::default());
        while received.close.is_none() && self.step(&mut rest, &mut received) {}
        self.pending = rest.to_vec();
        received
    }

    /// Decodes a header, a control frame or some payload. Returns false if more bytes are needed.
    fn step(&mut self, rest: &mut &[u8], received: &mut Received) -> bool {
        if let Some((left, mut mask)) = self.data.take() {
            let size = usize::try_from(left).map_or(rest.len(), |left| left.min(rest.len()));
            received.data.extend(unmask(&rest[..size], mask));
            *rest = &rest[size..];
            mask.rotate_left(size % 4);
            self.data = Some((left - size as u64, mask)).filter(|(left, _)| *left > 0);
            if self.data.is_none() && !self.is_fragmented {
                received.data.push(b'\n');
            }
            return self.data.is_none();
        }
        let mut cursor = Cursor::new(*rest);
        let (header, size, mask) = match FrameHeader::parse(&mut cursor) {
            Ok(None) => return false,
            Ok(Some((header @ FrameHeader { mask: Some(mask), .. }, size)))
                if self.allows(&header, size) =>
            {
                (header, size, mask)
            }
            Ok(Some(_)) | Err(_) => {
                received.close = Some(CLOSE_PROTOCOL_ERROR);
                return false;
            }
        };
        let after = &rest[usize::try_from(cursor.position()).expect("a header is short")..];
        let OpCode::Control(control) = header.opcode else {
            (self.data, self.is_fragmented, *rest) = (Some((size, mask)), !header.is_final, after);
            return true;
        };
        let size = usize::try_from(size).expect("a control frame is short");
        let Some((payload, after)) = after.split_at_checked(size) else { return false };
        *rest = after;
        match control {
            Control::Ping => received.ping = Some(unmask(payload, mask).collect()),
            Control::Close => {
                received.close = Some(close_code(&Vec::from_iter(unmask(payload, mask))));
            }
            Control::Pong | Control::Reserved(_) => {}
        }
        true
    }

    fn allows(&self, header: &FrameHeader, size: u64) -> bool {
        let is_in_order = match header.opcode {
            OpCode::Control(_) => header.is_final && size <= CONTROL_BYTES_MAX,
            OpCode::Data(data) => (data == Data::Continue) == self.is_fragmented,
        };
        is_in_order && !(header.rsv1 || header.rsv2 || header.rsv3)
    }
}

/// The status code of the response to a close frame: the client's own, if it may send that.
/// Source: RFC 6455 5.5.1 and 7.4.
fn close_code(payload: &[u8]) -> u16 {
    let Some((code, reason)) = payload.split_first_chunk() else {
        return if payload.is_empty() { CLOSE_NORMAL } else { CLOSE_PROTOCOL_ERROR };
    };
    match u16::from_be_bytes(*code) {
        code @ (1000..=1003 | 1007..=1013 | 3000..=4999) if str::from_utf8(reason).is_ok() => code,
        _ => CLOSE_PROTOCOL_ERROR,
    }
}

fn unmask(payload: &[u8], mask: [u8; 4]) -> impl Iterator<Item = u8> {
    payload.iter().zip(mask.into_iter().cycle()).map(|(byte, key)| byte ^ key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(first: u8, payload: &str) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
        let header = [first, 0x80 | u8::try_from(payload.len()).unwrap()];
        header.into_iter().chain(mask).chain(unmask(payload.as_bytes(), mask)).collect()
    }

    /// A fragmented message with a ping inside, an empty message and a close, cut at every size.
    #[test]
    fn incremental_decoding() {
        let frames = [(0x01, "hello"), (0x89, "p"), (0x80, " you"), (0x82, ""), (0x88, "")];
        let bytes = frames.map(|(first, payload)| masked(first, payload)).concat();
        for size in 1..=bytes.len() {
            let (mut decoder, mut all) = (Decoder::default(), Received::default());
            for Received { data, ping, close } in bytes.chunks(size).map(|b| decoder.receive(b)) {
                all.data.extend(data);
                (all.ping, all.close) = (ping.or(all.ping), close);
            }
            let (data, ping) = (b"hello you\n\n".to_vec(), Some(b"p".to_vec()));
            assert_eq!(all, Received { data, ping, close: Some(CLOSE_NORMAL) }, "{size}");
        }
    }

    /// A close is answered with its own code, unless that or its reason is invalid.
    #[test]
    fn close_codes() {
        let answer = |payload: &[u8]| {
            let header = [0x88, 0x80 | u8::try_from(payload.len()).unwrap(), 0, 0, 0, 0];
            Decoder::default().receive(&[&header, payload].concat()).close.unwrap()
        };
        for code in [1000u16, 1001, 1003, 1007, 1013, 3000, 4999] {
            assert_eq!(answer(&[&code.to_be_bytes()[..], b"bye"].concat()), code);
        }
        for code in [0u16, 999, 1004, 1005, 1006, 1015, 2999, 5000] {
            assert_eq!(answer(&code.to_be_bytes()), CLOSE_PROTOCOL_ERROR, "{code}");
        }
        assert_eq!([answer(b"\x03"), answer(b"\x03\xe8\xff")], [CLOSE_PROTOCOL_ERROR; 2]);
    }

    fn upgrade(fields: &[(&str, &str)]) -> Request {
        let fields = fields.iter().chain(&[("sec-websocket-version", "13")]);
        let fields = fields.map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Request { method: "GET".to_owned(), fields, ..Request::default() }
    }

    /// The key is 16 bytes in base64.
    #[test]
    fn keys() {
        let status =
            |key| accept(&upgrade(&[("sec-websocket-key", key)])).err().map(|it| it.status);
        assert_eq!(status("AQIDBAUGBwgJCgsMDQ4PEC=="), None);
        for key in ["", "abc", "AAAA", "AQIDBAUGBwgJCgsMDQ4PEA", "AQIDBAUGBwgJCgsMDQ4PEAAA"] {
            assert_eq!(status(key), Some(400), "{key}");
        }
    }

    /// The first valid cookie `token` has precedence over the subprotocol.
    #[test]
    fn tokens() {
        for (cookies, expected) in [
            ("a=b; token=t.1; token=c", "t.1"),
            ("token=a\\b;token=\"t=\"", "t="),
            ("Token=a; xtoken=b; token=", "p"),
        ] {
            let protocol = ("sec-websocket-protocol", "Bearer, p");
            let request = upgrade(&[protocol, ("cookie", "x=y"), ("cookie", cookies)]);
            assert_eq!(token(&request), Some(expected));
        }
    }

    /// No mask, a stray continuation, a reserved bit or opcode, and a fragmented or long ping.
    #[test]
    fn protocol_errors() {
        let mut frames = vec![b"\x81\x02{}".to_vec(), b"\x89\xfe\x00\x7e\0\0\0\0".to_vec()];
        frames.extend([0x80, 0xc1, 0x83, 0x09].map(|first| masked(first, "x")));
        for frame in frames {
            assert_eq!(Decoder::default().receive(&frame).close, Some(CLOSE_PROTOCOL_ERROR));
        }
    }
}
