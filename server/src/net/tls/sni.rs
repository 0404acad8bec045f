//! Handshakes with a server name (SNI) that Go accepts and rustls does not, such as `etcd.1` or
//! `localhost:2379`. A listener has one certificate, so the name decides nothing.
//!
//! rustls has no option to ignore the name. So the extension is *masked*: it gets a type that
//! rustls does not know. Both sides must still hash and sign the same transcript, so the type is
//! restored wherever rustls uses that: in the hash of the cipher suite, and in a TLS 1.2 client's
//! signature. What is authenticated is thus exactly what the client has sent.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

const HANDSHAKE_RECORD: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;
const CLIENT_HELLO: u8 = 1;
const MESSAGE_HEADER_BYTES: usize = 4;
/// The offset of the session id, after the header, the version and the random. RFC 8446 4.1.2.
const SESSION_ID_AT: usize = MESSAGE_HEADER_BYTES + 2 + 32;
const SERVER_NAME: [u8; 2] = [0, 0];
/// An extension type from the range for private use.
const MASKED: [u8; 2] = [0xff, 0x5e];

/// How a listener's configuration receives the ClientHello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sni {
    /// As it was sent.
    Unchanged,
    /// After [`mask_server_name`].
    Masked,
}

/// Masks the server name of the ClientHello in `records`, if it has one, and returns the offset at
/// which its last record ends. Returns `None`, and changes nothing, if the message is incomplete.
pub fn mask_server_name(records: &mut [u8]) -> Option<usize> {
    // The message may be split into any number of records, and other records may precede it.
    let (mut message, mut offsets, mut end) = (Vec::new(), Vec::new(), 0);
    while number(&message, 1, 3).is_none_or(|size| message.len() < MESSAGE_HEADER_BYTES + size) {
        let (header, start) = (end, end + RECORD_HEADER_BYTES);
        end = start + number(records, header + 3, 2)?;
        let contents = records.get(start..end)?;
        if records[header] == HANDSHAKE_RECORD {
            message.extend(contents);
            offsets.extend(start..end);
        }
    }
    // A repeated extension stays unmasked, so that rustls refuses it, as Go does.
    if let ([at], []) = (&offsets_of(&message, SERVER_NAME)[..], &offsets_of(&message, MASKED)[..])
    {
        [records[offsets[*at]], records[offsets[at + 1]]] = MASKED;
    }
    Some(end)
}

/// Undoes the mask, if `transcript` begins with a masked ClientHello.
fn restore(transcript: &[u8]) -> Cow<'_, [u8]> {
    match offsets_of(transcript, MASKED).first() {
        Some(&at) => [&transcript[..at], &SERVER_NAME, &transcript[at + 2..]].concat().into(),
        None => transcript.into(),
    }
}

/// The offsets of the extensions of type `kind`, if `messages` begins with a ClientHello.
fn offsets_of(messages: &[u8], kind: [u8; 2]) -> Vec<usize> {
    let hello = number(messages, 1, 3).and_then(|size| messages.get(..MESSAGE_HEADER_BYTES + size));
    let Some(hello @ [CLIENT_HELLO, ..]) = hello else { return Vec::new() };
    let skip = |at: usize, width: usize| Some(at + width + number(hello, at, width)?);
    // The session id, the cipher suites, the compression methods, and the size of the extensions.
    let first = [1, 2, 1].into_iter().try_fold(SESSION_ID_AT, skip).map(|at| at + 2);
    let extensions = std::iter::successors(first, |at| skip(at + 2, 2));
    extensions.filter(|&at| hello.get(at..at + 2) == Some(&kind)).collect()
}

/// Reads a big-endian number of `width` bytes.
fn number(bytes: &[u8], at: usize, width: usize) -> Option<usize> {
    Some(bytes.get(at..at + width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

/// Returns `suite` with a transcript hash that undoes the masking of the server name (SNI)
/// extension, so that it hashes what the client has sent.
pub(super) fn restoring_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::ALL_CIPHER_SUITES.iter().map(leak_restoring).collect());
    *SUITES.iter().find(|it| it.suite() == suite.suite()).expect("a suite of aws-lc")
}

fn leak_restoring(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(it) => {
            let suite = Tls12CipherSuite { common: common(&it.common), ..*it };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(it) => {
            let suite = Tls13CipherSuite { common: common(&it.common), ..*it };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    }
}

/// A hash or a verifier that is given the transcript with the server name restored.
#[derive(Debug)]
pub(super) struct Restoring<T>(pub(super) T);

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&restore(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    /// rustls passes whole messages, so the ClientHello is never split here. If it were, the
    /// handshake would fail at the Finished message.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&restore(data));
    }
}

impl ClientCertVerifier for Restoring<Arc<dyn ClientCertVerifier>> {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(leaf, others, now)
    }

    fn verify_tls12_signature(
        &self,
        transcript: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&restore(transcript), leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
