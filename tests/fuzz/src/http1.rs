//! Fuzzes the HTTP/1.1 request parser with the bytes of one connection.
//!
//! - FQ1 A request depends only on the bytes that it consumes: parsing just those gives the same
//!   request.
//! - FQ2 A strict prefix of a request is incomplete or rejected, never another request. Ambiguous
//!   request boundaries enable request smuggling.
//! - FQ3 Incremental parsing gives the same request as parsing all bytes at once.

use ringbolt_server::codec::http::Request;
use ringbolt_server::codec::http1::parse::{ParseError, take_head};

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let mut rest = input;
    while let Ok(Some(whole)) = parse(&[rest]) {
        let size = whole.size;
        assert!(0 < size && size <= rest.len(), "FQ1: {size} of {}", rest.len());
        assert_eq!(parse(&[&rest[..size]]).as_ref(), Ok(&Some(whole.clone())), "FQ1");
        let cuts = [0, size / 3, size / 2, size - 1, size];
        for less in &cuts[1..4] {
            let fewer = parse(&[&rest[..*less]]);
            assert!(!matches!(fewer, Ok(Some(_))), "FQ2: {fewer:?} of {whole:?}");
        }
        let parts: Vec<&[u8]> = cuts.windows(2).map(|cut| &rest[cut[0]..cut[1]]).collect();
        assert_eq!(parse(&parts).as_ref(), Ok(&Some(whole.clone())), "FQ3");
        check_request(&whole.request);
        rest = &rest[size..];
    }
}

/// A complete request.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Parsed {
    request: Request,
    body: Vec<u8>,
    /// The number of bytes consumed.
    size: usize,
}

/// Parses the first request from the reads `parts`. Returns `None` if it is incomplete.
fn parse(parts: &[&[u8]]) -> Result<Option<Parsed>, ParseError> {
    let (mut received, mut given, mut head, mut data) = (Vec::new(), 0, None, Vec::new());
    for part in parts {
        received.extend_from_slice(part);
        given += part.len();
        if head.is_none() {
            head = take_head(&mut received)?;
        }
        let Some((request, body)) = &mut head else { continue };
        data.extend(body.take(&mut received)?);
        if body.has_ended() {
            let (request, size) = (request.clone(), given - received.len());
            return Ok(Some(Parsed { request, body: data, size }));
        }
    }
    Ok(None)
}

fn check_request(request: &Request) {
    assert!(request.raw_path().len() <= request.target.len());
    let pairs = request.query().count();
    assert!(pairs <= request.target.len());
    assert!(request.fields.iter().all(|(name, _)| !name.is_empty()), "{:?}", request.fields);
}

/// The seed corpus: typical requests and two smuggling attempts.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "GET /health?serializable=true&exclude=NOSPACE HTTP/1.1\r\nHost: a:2379\r\n\r\n",
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 22\r\nContent-Type: \
         application/json\r\n\r\n{\"key\":\"Zg\",\"value\":1}",
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n\
         3;x=y\r\n...\r\n0\r\nTrailer: t\r\n\r\nGET /version HTTP/1.0\r\nConnection: \
         keep-alive\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n\
         0\r\n\r\nGET /x HTTP/1.1\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nContent-Length: 5\r\n\r\nabcde",
        "\r\n\nHEAD /livez HTTP/1.1\nHost: a\nExpect: 100-continue\nConnection: close\n\n",
    ];
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The dictionary: headers and tokens that affect parsing.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let words = [
        "\r\n\r\n",
        "Content-Length: ",
        "Transfer-Encoding: chunked\r\n",
        "Host: ",
        "Connection: ",
        "Expect: 100-continue\r\n",
        " HTTP/1.1\r\n",
        "0\r\n\r\n",
        "ffffffffffffffff\r\n",
        "%00",
    ];
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}
