//! Decodes text files in the encodings that editors commonly save.

/// Decodes UTF-8, or UTF-16 with a byte order mark (BOM), and strips the BOM.
///
/// # Errors
/// A message for the user, with the cause and the remedy.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err("the file is in UTF-32; save it as UTF-8".to_owned())
        }
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => match str::from_utf8(rest) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => {
                let line = rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                Err(format!("line {line} is not valid UTF-8; save the file as UTF-8"))
            }
        },
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| "the file starts as UTF-16 but is not; save it as UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every supported encoding yields the same text. Invalid bytes are an error, never replaced.
    #[test]
    fn encodings() {
        let text = "name: é𝄞\r\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        let rows: [(&[u8], &str); 4] = [
            (b"a: 1\n# caf\xe9\n", "line 2 is not valid UTF-8; save the file as UTF-8"),
            (b"\xff\xfea\0b", "the file starts as UTF-16 but is not; save it as UTF-8"),
            (b"\xff\xfe\x00\xd8", "the file starts as UTF-16 but is not; save it as UTF-8"),
            (b"\xff\xfe\0\0a\0\0\0", "the file is in UTF-32; save it as UTF-8"),
        ];
        for (bytes, error) in rows {
            assert_eq!(decode(bytes), Err(error.to_owned()));
        }
    }
}
