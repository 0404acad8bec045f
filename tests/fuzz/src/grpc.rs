//! Fuzzes gRPC message framing and decompression on one stream.
//!
//! ```text
//! input: | size limit (2) | 1: gzip announced | chunk size (1) | payload …
//! ```
//!
//! - FG1 The messages do not depend on how the payload is split.
//! - FG2 A message is within the size limit, both before and after decompression.
//! - FG3 The buffer for an incomplete message is not much larger than the bytes received.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use ringbolt_server::codec::grpc::framing::prefix;
use ringbolt_server::codec::grpc::{Assembler, Encoding, Message, Status};

use crate::script::Script;

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let mut script = Script::new(input);
    let size_max = usize::from(script.short());
    let encoding = if script.byte() & 1 == 1 { Encoding::Gzip } else { Encoding::Identity };
    let cut = usize::from(script.byte()) + 1;
    let payload = Bytes::copy_from_slice(script.rest());
    let (mut whole, mut chunked) = (Assembler::default(), Assembler::default());
    let mut messages: Vec<Result<Message, Status>> = vec![];
    whole.feed(payload.clone(), size_max, |message| messages.push(message));
    let mut again = vec![];
    for chunk in payload.chunks(cut) {
        chunked.feed(Bytes::copy_from_slice(chunk), size_max, |message| again.push(message));
        assert!(chunked.held_bytes() <= 2 * payload.len() + 64, "FG3: {}", chunked.held_bytes());
    }
    assert_eq!(messages, again, "FG1");
    assert_eq!(whole.truncation_status(), chunked.truncation_status(), "FG1");
    for message in messages.into_iter().flatten() {
        assert!(message.size() <= size_max, "FG2: {}", message.size());
        if let Ok(opened) = message.decompress(encoding, size_max) {
            assert!(opened.len() <= size_max, "FG2: opened {}", opened.len());
        }
    }
}

/// The seed corpus: plain and compressed messages, an oversized one, a truncated one and a gzip
/// bomb.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let plain = framed(false, b"\x0a\x01k\x12\x01v");
    let packed = framed(true, &gzip(b"\x0a\x01k\x12\x01v"));
    let bomb = framed(true, &gzip(&[0; 60_000]));
    let header = |gzip: u8, cut: u8| vec![0x40, 0, gzip, cut];
    vec![
        [header(0, 3), plain.clone(), framed(false, b""), plain.clone()].concat(),
        [header(1, 200), packed.clone(), plain.clone()].concat(),
        [header(0, 1), packed.clone()].concat(),
        [header(1, 9), bomb].concat(),
        [header(0, 255), framed(false, &[7; 0x4001])].concat(),
        [header(1, 20), packed[..packed.len() - 6].to_vec()].concat(),
        [vec![0, 3, 0, 0], plain].concat(),
    ]
}

/// Prepends the five-byte gRPC prefix to a message.
#[must_use]
pub fn framed(compressed: bool, message: &[u8]) -> Vec<u8> {
    let mut out = prefix(message.len()).to_vec();
    out[0] = u8::from(compressed);
    out.extend(message);
    out
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("writing to a Vec cannot fail");
    encoder.finish().expect("writing to a Vec cannot fail")
}

/// The dictionary: gRPC prefixes and the gzip magic number.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    vec![vec![0, 0, 0, 0, 1], vec![1, 0, 0, 0, 30], vec![0x1f, 0x8b, 8], vec![0xff; 4]]
}
