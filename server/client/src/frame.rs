//! Encodes HTTP/2 frames (RFC 9113), header fields (RFC 7541) and the gRPC message prefix.

/// The first bytes of a connection.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The type of a DATA frame.
pub const DATA: u8 = 0;
/// The type of a HEADERS frame.
pub const HEADERS: u8 = 1;
/// The type of a RST_STREAM frame.
pub const RST_STREAM: u8 = 3;
/// The type of a SETTINGS frame.
pub const SETTINGS: u8 = 4;
/// The type of a PING frame.
pub const PING: u8 = 6;
/// The type of a GOAWAY frame.
pub const GOAWAY: u8 = 7;
/// The type of a WINDOW_UPDATE frame.
pub const WINDOW_UPDATE: u8 = 8;
/// The type of a CONTINUATION frame.
pub const CONTINUATION: u8 = 9;
/// The flag of the last frame of a stream.
pub const END_STREAM: u8 = 1;
/// The flag of the last frame of a header block.
pub const END_HEADERS: u8 = 4;
/// The flag of an acknowledgement.
pub const ACK: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;
/// Size of a frame's header.
pub const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload that either side sends. It is the size that every endpoint must accept.
pub const FRAME_BYTES_MAX: usize = 16384;
/// Size of the gRPC message prefix.
pub const PREFIX_BYTES: usize = 5;

/// Appends a frame.
pub fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    frame_of_parts(out, kind, flags, stream, [payload, &[]]);
}

/// Appends a frame whose payload is `head` followed by `tail`.
pub fn frame_of_parts(
    out: &mut Vec<u8>,
    kind: u8,
    flags: u8,
    stream: u32,
    [head, tail]: [&[u8]; 2],
) {
    let size = u32::try_from(head.len() + tail.len()).expect("frames are small").to_be_bytes();
    out.extend_from_slice(&size[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(head);
    out.extend_from_slice(tail);
}

/// Returns a frame's payload without padding and priority, or `None` if it is too short for them.
pub fn content(kind: u8, flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    if matches!(kind, DATA | HEADERS) && flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    if kind == HEADERS && flags & PRIORITY != 0 { payload.get(5..) } else { Some(payload) }
}

/// Returns the gRPC prefix of a message.
pub fn prefix(message: &[u8]) -> [u8; PREFIX_BYTES] {
    let size = u32::try_from(message.len()).expect("messages are below 4 GiB").to_be_bytes();
    [0, size[0], size[1], size[2], size[3]]
}

/// Returns the message with its gRPC prefix.
pub fn prefixed(message: &[u8]) -> Vec<u8> {
    [&prefix(message), message].concat()
}

/// Encodes the header fields that name a method. The connection adds the others.
pub fn header_block(path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    method_fields(&mut block, path);
    block
}

/// Like [`header_block`], but appends to a buffer.
pub fn method_fields(block: &mut Vec<u8>, path: &str) {
    // :method POST, and the name :path, from the static table.
    block.extend_from_slice(&[0x83, 0x04]);
    literal(block, path);
}

/// Encodes the header fields that all calls on a connection share.
pub fn common_fields(is_tls: bool, authority: &str) -> Vec<u8> {
    // :scheme, and the names :authority and content-type, from the static table.
    let mut block = vec![if is_tls { 0x87 } else { 0x86 }, 0x01];
    literal(&mut block, authority);
    block.extend_from_slice(&[0x0f, 0x10]);
    literal(&mut block, "application/grpc");
    field(&mut block, "te", "trailers");
    block
}

/// Appends a header field that is not indexed.
pub fn field(block: &mut Vec<u8>, name: &str, value: &str) {
    block.push(0x00);
    literal(block, name);
    literal(block, value);
}

/// Appends a string, whose length is an integer with a 7-bit prefix (RFC 7541, 5.1).
fn literal(block: &mut Vec<u8>, text: &str) {
    match u8::try_from(text.len()) {
        Ok(length) if length < 0x7f => block.push(length),
        _ => {
            block.push(0x7f);
            prost::encoding::encode_varint(text.len() as u64 - 0x7f, block);
        }
    }
    block.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A header value such as a JWT is too long for a one-byte length, and must still decode.
    #[test]
    fn fields_of_any_length_can_be_decoded() {
        for length in [0, 126, 127, 128, 255, 2000] {
            let (mut block, token) = (Vec::new(), "t".repeat(length));
            field(&mut block, "token", &token);
            let fields = loona_hpack::Decoder::new().decode(&block).expect("valid");
            assert_eq!(fields, [(b"token".to_vec(), token.into_bytes())]);
        }
    }

    #[test]
    fn padding_and_priority_are_removed() {
        assert_eq!(content(DATA, PADDED, b"\x02abc\0\0"), Some(&b"abc"[..]));
        assert_eq!(content(HEADERS, PADDED | PRIORITY, b"\x0112345x\0"), Some(&b"x"[..]));
        assert_eq!(content(DATA, PADDED, b"\x09abc"), None);
    }
}
