//! The field `hashedPassword` of etcd's requests.

use base64::Engine;
use base64::engine::{GeneralPurpose, general_purpose::PAD};
use bytes::Bytes;

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Decodes a password hash from base64. As in Go, line breaks, which base64(1) writes, and the
/// unused bits of the last character are ignored.
#[must_use]
pub fn decode_hash(base64: &[u8]) -> Option<Bytes> {
    let base64: Vec<u8> = base64.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
    BASE64.decode(base64).ok().map(Bytes::from)
}

/// Encodes a password hash as base64.
pub(crate) fn encode_hash(hash: &[u8]) -> String {
    BASE64.encode(hash)
}
