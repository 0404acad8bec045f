//! The decoded headers of a request.

use bytes::Bytes;

/// A request's pseudo-header fields, and its regular fields in the order received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// `:method`.
    pub method: Bytes,
    /// `:scheme`.
    pub scheme: Bytes,
    /// `:authority`; empty when it was not sent.
    pub authority: Bytes,
    /// `:path`.
    pub path: Bytes,
    /// The regular fields. Names are lower case.
    pub fields: Vec<(Bytes, Bytes)>,
    /// `content-length`, when it was sent.
    pub content_length: Option<u64>,
}

impl Head {
    /// The first value of the field `name` (lower case).
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.fields.iter().find(|(field, _)| field == name.as_bytes()).map(|(_, value)| value)
    }

    /// Estimates the heap usage in bytes, including 64 bytes of overhead per field.
    #[must_use]
    pub fn size(&self) -> usize {
        let fields = self.fields.iter();
        let fields: usize = fields.map(|(name, value)| name.len() + value.len() + 64).sum();
        fields + self.path.len() + self.authority.len()
    }

    /// Validates the fields of a request and separates the pseudo-header fields from the rest.
    /// Returns `None` if the request is malformed. Source: RFC 9113 8.1 to 8.3.
    #[must_use]
    pub fn request(fields: Vec<(Bytes, Bytes)>) -> Option<Head> {
        let mut head = Head { fields: Vec::with_capacity(fields.len()), ..Head::default() };
        let [mut has_method, mut has_scheme, mut has_authority, mut has_path] = [false; 4];
        for (name, value) in fields {
            if !value_is_valid(&value) {
                return None;
            }
            if name.first() == Some(&b':') {
                let (slot, is_seen) = match &name[..] {
                    b":method" => (&mut head.method, &mut has_method),
                    b":scheme" => (&mut head.scheme, &mut has_scheme),
                    b":authority" => (&mut head.authority, &mut has_authority),
                    b":path" => (&mut head.path, &mut has_path),
                    _ => return None,
                };
                // Each comes once, and before the other fields.
                if std::mem::replace(is_seen, true) || !head.fields.is_empty() {
                    return None;
                }
                *slot = value;
                continue;
            }
            if !name_is_valid(&name) || !field_is_allowed(&name, &value) {
                return None;
            }
            if name == "content-length" {
                let length = std::str::from_utf8(&value).ok()?.parse().ok()?;
                if head.content_length.is_some_and(|known| known != length) {
                    return None;
                }
                head.content_length = Some(length);
            }
            head.fields.push((name, value));
        }
        let complete = has_method && has_scheme && !head.path.is_empty();
        complete.then_some(head)
    }
}

/// A field name must be a lower-case token.
fn name_is_valid(name: &[u8]) -> bool {
    let allowed = |byte: &u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' => true,
        _ => b"!#$%&'*+-.^_`|~".contains(byte),
    };
    !name.is_empty() && name.iter().all(allowed)
}

fn value_is_valid(value: &[u8]) -> bool {
    !value.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'))
}

/// Connection-specific HTTP/1 fields are forbidden. Source: RFC 9113 8.2.2.
fn field_is_allowed(name: &[u8], value: &[u8]) -> bool {
    match name {
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
            false
        }
        b"te" => value == b"trailers",
        _ => true,
    }
}
