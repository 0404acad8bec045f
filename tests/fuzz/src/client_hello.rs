//! Fuzzes the start of a TLS handshake on a listener, where a server name that rustls refuses is
//! masked.
//!
//! ```text
//! input: | size of a read (1) | size of a handshake record, or 0 to keep them (1) | records …
//! ```
//!
//! - FS1 The outcome does not depend on how the records are split into reads.
//! - FS2 If rustls does not refuse the name in the first ClientHello, nothing is masked, and the
//!   outcome is that of rustls alone.
//! - FS3 If it does, the handshake does not fail for its name, unless the client itself uses the
//!   mask as an extension type.
//! - FS4 The mask replaces at most one extension type, and the transcript hash of the masked
//!   message is that of the message which the client sent.

use std::sync::{Arc, LazyLock};

use base64::Engine;
use ringbolt_server::config::{Input, Outcome, load};
use ringbolt_server::net::socket::Session;
use ringbolt_server::net::tls::{Side, Sni, Tls, mask_server_name};
use ringbolt_server::net::{Hello, new_session};
use ringbolt_server::process::reload::Reloader;
use rustls::{Error, PeerMisbehaved};

use crate::certificates::encode::self_signed;
use crate::script::{Script, put_long_slice};

const HANDSHAKE: u8 = 22;
const CHANGE_CIPHER_SPEC: [u8; 6] = [20, 3, 3, 0, 1, 1];
const MASKED: [u8; 2] = [0xff, 0x5e];
const REFUSED_NAME: Error = Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName);

/// A peer listener that asks for certificates. With an Ed25519 key its responses have a fixed size.
static LISTENER: LazyLock<Arc<Tls>> = LazyLock::new(|| {
    let pem = |label: &str, der: Vec<u8>| {
        let text = base64::engine::general_purpose::STANDARD.encode(der);
        format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
    };
    let (certificate, key) = self_signed();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let contents = pem("CERTIFICATE", certificate) + &pem("PRIVATE KEY", key);
    std::fs::write(&file, contents).expect("the temporary directory is writable");
    let mut arguments = vec!["ringbolt".into(), "--listen-peer-urls=https://127.0.0.1:1".into()];
    let flags = ["cert", "key", "trusted-ca"];
    arguments.extend(flags.map(|flag| format!("--peer-{flag}-file={}", file.path().display())));
    let input = Input {
        arguments: &arguments,
        environment: &[],
        read_file: &|_| Ok(String::new()),
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    };
    let Outcome::Run(config, _) = load(&input) else { panic!("{arguments:?} are valid") };
    let tls = Tls::load(&config, &Reloader::new());
    tls.expect("the certificate fits its key")
});

/// How far a handshake has come with all of an input.
#[derive(Debug, PartialEq)]
struct Progress {
    outcome: Result<(), Error>,
    is_masked: bool,
    has_requested_retry: bool,
    server_name: Option<String>,
    response_bytes: usize,
}

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let [read_bytes, record_bytes, records @ ..] = input else { return };
    let records = refragment(records, usize::from(*record_bytes));
    let whole = serve([&records[..]]);
    assert_eq!(serve(records.chunks(1 + usize::from(*read_bytes))), whole, "FS1");

    let has_own_mask = messages(&records).windows(2).any(|it| it == MASKED);
    let mut session = session(Sni::Unchanged);
    let outcome = session.receive(&records);
    if outcome != Err(REFUSED_NAME) || session.has_requested_retry() {
        assert_eq!(whole, progress(outcome, false, &mut session), "FS2");
    } else {
        assert!(whole.is_masked && (whole.outcome != Err(REFUSED_NAME) || has_own_mask), "FS3");
    }
    check_mask(&records, has_own_mask);
}

fn session(sni: Sni) -> Box<Session> {
    new_session(&LISTENER, Side::Peer, sni).expect("the configuration is valid")
}

/// Passes `reads` to a new session, and takes the response to each, as a handshake thread does.
fn serve<'a>(reads: impl IntoIterator<Item = &'a [u8]>) -> Progress {
    let (mut current, mut hello) = (session(Sni::Unchanged), Hello::First(Vec::new()));
    let (mut is_masked, mut sent_bytes) = (false, 0);
    let outcome = reads.into_iter().try_for_each(|read| {
        hello.receive(&mut current, read, || {
            is_masked = true;
            Ok(session(Sni::Masked))
        })?;
        sent_bytes += current.take_output().concat().len();
        Ok(())
    });
    let last = progress(outcome, is_masked, &mut current);
    Progress { response_bytes: sent_bytes + last.response_bytes, ..last }
}

fn progress(outcome: Result<(), Error>, is_masked: bool, session: &mut Session) -> Progress {
    Progress {
        outcome,
        is_masked,
        has_requested_retry: session.has_requested_retry(),
        server_name: session.server_name().map(str::to_owned),
        response_bytes: session.take_output().concat().len(),
    }
}

fn check_mask(records: &[u8], has_own_mask: bool) {
    let mut masked = records.to_vec();
    let is_complete = mask_server_name(&mut masked).is_some();
    let changes = records.iter().zip(&masked).filter(|(before, after)| before != after);
    let changes = Vec::from_iter(changes.map(|(before, after)| (*before, *after)));
    let is_masked = is_complete && changes == MASKED.map(|byte| (0, byte));
    assert!(changes.is_empty() || is_masked, "FS4: {changes:?}");
    let hash = |sni, records: &[u8]| {
        let config = LISTENER.server_config(Side::Peer, sni).expect("it has a certificate");
        let suite = config.crypto_provider().cipher_suites.iter().find_map(|it| it.tls13());
        let mut context = suite.expect("TLS 1.3 is enabled").common.hash_provider.start();
        context.update(&messages(records));
        context.finish().as_ref().to_vec()
    };
    if is_masked || !has_own_mask {
        assert_eq!(hash(Sni::Masked, &masked), hash(Sni::Unchanged, records), "FS4");
    }
}

/// The type and the version of a record, and its contents.
type Record<'a> = (&'a [u8], &'a [u8]);

/// Returns the complete records, and the bytes that are left.
fn split(mut rest: &[u8]) -> (Vec<Record<'_>>, &[u8]) {
    let mut records = Vec::new();
    loop {
        let mut script = Script::new(rest);
        let (header, size) = (script.take(3), usize::from(script.short()));
        if rest.len() < 5 + size {
            return (records, rest);
        }
        records.push((header, script.take(size)));
        rest = script.rest();
    }
}

/// The contents of all handshake records.
fn messages(records: &[u8]) -> Vec<u8> {
    let handshake = split(records).0.into_iter().filter(|(header, _)| header[0] == HANDSHAKE);
    handshake.flat_map(|(_, contents)| contents.to_vec()).collect()
}

/// Splits each handshake record into records of `size` bytes, which mutation alone rarely does.
fn refragment(records: &[u8], size: usize) -> Vec<u8> {
    let (records, rest) = split(records);
    let mut out = Vec::new();
    for (header, contents) in records {
        let is_split = header[0] == HANDSHAKE && (1..contents.len()).contains(&size);
        for part in if is_split { contents.chunks(size).collect() } else { vec![contents] } {
            out.extend(sized(header, part));
        }
    }
    [&out, rest].concat()
}

/// `head`, then the size of `contents` in two bytes, and then `contents`.
fn sized(head: &[u8], contents: &[u8]) -> Vec<u8> {
    let mut out = head.to_vec();
    put_long_slice(&mut out, contents);
    out
}

/// What a seed's ClientHello offers.
#[derive(Clone, Copy, PartialEq)]
enum Offer {
    Tls12,
    Tls13,
    /// TLS 1.3 without a key share, which causes a HelloRetryRequest.
    NoKeyShare,
}

/// A record with a ClientHello. Source: RFC 8446 4.1.2 and 4.2.
fn client_hello(name: &str, offer: Offer) -> Vec<u8> {
    let list = |kind: u8, items: &[u8]| sized(&[0, kind], &sized(&[], items));
    let (x25519, ed25519) = ([0, 29], [8, 7]);
    let share = if offer == Offer::Tls13 { sized(&x25519, &[9; 32]) } else { Vec::new() };
    let versions = if offer == Offer::Tls12 { [2, 3, 3] } else { [2, 3, 4] };
    let extensions = [
        list(10, &x25519),
        sized(&[0, 11], &[1, 0]), // uncompressed points
        list(0, &sized(&[0], name.as_bytes())),
        list(13, &ed25519),
        sized(&[0, 43], &versions),
        list(51, &share),
    ];
    let (random, session_id, suites) = ([7; 32], [1, 5], [0x13, 0x01, 0xc0, 0x2b]);
    let start = sized(&[&[3, 3][..], &random, &session_id].concat(), &suites);
    let body = [start, sized(&[1, 0], &extensions.concat())].concat();
    sized(&[HANDSHAKE, 3, 1], &sized(&[1, 0], &body))
}

/// The two flights of a client that gets a HelloRetryRequest.
fn retry(first_name: &str, second_name: &str) -> Vec<u8> {
    let first = client_hello(first_name, Offer::NoKeyShare);
    [first, CHANGE_CIPHER_SPEC.to_vec(), client_hello(second_name, Offer::Tls13)].concat()
}

/// The seed corpus: names that rustls accepts and refuses, in both versions and with a retry, each
/// in one record and in many.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut streams = vec![retry("a.test", "etcd.1")];
    for name in ["a.test", "127.0.0.1", "etcd.1", "localhost:2379"] {
        streams.extend([Offer::Tls12, Offer::Tls13].map(|offer| client_hello(name, offer)));
        streams.push(retry(name, name));
    }
    let with_sizes = |records: Vec<u8>| [[40, 0], [0, 7]].map(|it| [&it[..], &records].concat());
    streams.into_iter().flat_map(with_sizes).collect()
}

/// The mask, and records that may come between the others.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let warning = sized(&[21, 3, 3], &[1, 90]);
    let empty = [HANDSHAKE, 23].map(|kind| sized(&[kind, 3, 3], &[]));
    [&[MASKED.to_vec(), CHANGE_CIPHER_SPEC.to_vec(), warning][..], &empty].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seed that rustls rejects for another reason would never reach the mask.
    #[test]
    fn a_refused_name_is_served() {
        for offer in [Offer::Tls12, Offer::Tls13, Offer::NoKeyShare] {
            let progress = serve([&client_hello("etcd.1", offer)[..]]);
            assert_eq!((progress.outcome, progress.is_masked), (Ok(()), true));
            assert_eq!(progress.has_requested_retry, offer == Offer::NoKeyShare);
            assert!(progress.response_bytes > 0);
        }
    }

    /// Masking one of two server names would hide from rustls that the extension is repeated.
    #[test]
    fn a_repeated_server_name_is_refused() {
        let mut second = client_hello("a.test", Offer::Tls13);
        let signatures = second.windows(4).position(|it| it == [0, 13, 0, 4]).expect("offered");
        second[signatures + 1] = 0;
        let progress = serve([&client_hello("etcd.1", Offer::NoKeyShare)[..], &second]);
        let repeated = rustls::InvalidMessage::DuplicateExtension(0);
        assert_eq!(progress.outcome, Err(repeated.into()));
    }

    /// A client may send ChangeCipherSpec right after its first ClientHello (RFC 8446 D.4), so the
    /// read that completes the ClientHello can end inside a later record.
    #[test]
    fn a_retry_is_masked_wherever_a_read_ends() {
        let records = retry("etcd.1", "etcd.1");
        let (first, second) = records.split_at(client_hello("etcd.1", Offer::NoKeyShare).len());
        let expected = serve([first, second]);
        assert_eq!(expected.outcome, Ok(()));
        for end in 1..records.len() {
            assert_eq!(serve([&records[..end], &records[end..]]), expected, "{end}");
        }
    }
}
