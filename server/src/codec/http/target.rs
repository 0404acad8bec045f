//! Request targets: percent-decoding, path canonicalization and URL encoding.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use ringbolt_connect::uri;

/// The ASCII characters that Go does not accept in an encoded path.
const ILLEGAL_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Whether `number`, the text after `HTTP/`, is `1.` followed by one digit.
#[must_use]
pub fn is_http1_version(number: &str) -> bool {
    matches!(number.as_bytes(), [b'1', b'.', digit] if digit.is_ascii_digit())
}

/// The part of `path` below the JSON gateway's prefix, or `None` if it has no such prefix.
#[must_use]
pub fn below_gateway(path: &[u8]) -> Option<&[u8]> {
    path.strip_prefix(b"/v3/").or_else(|| path.strip_prefix(b"/v3beta/"))
}

/// Splits a target into its host, and its path with the query. The host is empty unless the target
/// is an absolute URI, as sent to a proxy, or that of a `CONNECT`. Returns `None` if the target is
/// malformed. Source: RFC 9112 3.2.
#[must_use]
pub fn split<'a>(method: &str, target: &'a str) -> Option<(&'a str, &'a str)> {
    match target {
        _ if target.starts_with('/') => Some(("", target)),
        _ if method == "CONNECT" => Some((target, target)),
        "*" => (method == "OPTIONS").then_some(("", target)),
        _ => uri::split(target).filter(|(host, rest)| !host.is_empty() || rest.starts_with('/')),
    }
}

/// The percent-decoded path of a target, or `None` if the target is malformed.
#[must_use]
pub fn path(method: &str, target: &str) -> Option<String> {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    let rooted = path.starts_with('/') || method == "CONNECT" || path == "*";
    // Check the query for control characters too: a redirect copies it into `Location`.
    let is_plain = !path.contains(' ') && !target.bytes().any(|b| b.is_ascii_control());
    let valid = rooted && uri::has_valid_escapes(path) && is_plain;
    valid.then(|| decode(path))
}

/// Decodes `+` and `%xx` in a query component. Invalid escapes are left unchanged.
#[must_use]
pub fn decode_query(text: &str) -> String {
    decode(&text.replace('+', " "))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The canonical form of a path: without empty, `.` and `..` segments. A trailing slash is kept.
#[must_use]
pub fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/"))
}

/// Builds a URL from a path and a query as a client has sent them. The path keeps its escapes.
#[must_use]
pub fn url(path: &str, query: Option<&str>) -> String {
    let path = utf8_percent_encode(path, ILLEGAL_IN_PATH);
    match query {
        Some(query) if !query.is_empty() => format!("{path}?{query}"),
        _ => path.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Escapes are decoded exactly once, and an invalid escape makes the path invalid.
    #[test]
    fn paths() {
        let rows = [
            ("/%68ealth?a=%zz", Some("/health")),
            ("/a+b%2525", Some("/a+b%25")),
            ("/%zz", None),
            ("/%6", None),
            ("health", None),
            ("/health?a\rX:1", None),
            ("*", Some("*")),
        ];
        for (target, expected) in rows {
            assert_eq!(path("GET", target).as_deref(), expected, "{target}");
        }
        assert_eq!(path("CONNECT", "x:1").as_deref(), Some("x:1"));
        assert_eq!(decode_query("a+b%2B%z"), "a b+%z");
    }

    /// Paths are canonicalized, and re-encoded for redirects.
    #[test]
    fn canonical_paths() {
        let rows = [
            ("/health", "/health"),
            ("//health", "/health"),
            ("/./a/../b/", "/b/"),
            ("/../../x", "/x"),
            ("/v3/", "/v3/"),
            ("//", "/"),
            ("/", "/"),
        ];
        for (path, expected) in rows {
            assert_eq!(clean(path), expected);
        }
        assert_eq!(url("/a b/\"", Some("x=%41")), "/a%20b/%22?x=%41");
        assert_eq!(url("/a%20b/(c)[d]", Some("")), "/a%20b/(c)[d]");
        // A browser would read a decoded slash, or a backslash, as the start of another host.
        assert_eq!(url("/%2Fhost/ü", None), "/%2Fhost/%C3%BC");
        assert_eq!(url("/\\host", None), "/%5Chost");
    }
}
