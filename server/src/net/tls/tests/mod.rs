//! Tests of TLS without sockets: certificates from rcgen, and handshakes in memory.

mod chains;
mod constraints;
mod handshakes;
mod loading;
mod server_names;

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SigningKey,
};
use ringbolt_connect::tls::{dialed_name, error_text};
use ringbolt_io::process::wall_now;
use rustls::{ClientConnection, Connection, ServerConnection};
use x509_parser::asn1_rs::{Any, FromDer, Sequence, ToDer};

use super::*;
use crate::config::tests::{expect_run, load_args};
use crate::scratch::Scratch;

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate with its key.
struct Issued {
    der: Vec<u8>,
    params: CertificateParams,
    key: KeyPair,
}

/// Issues a certificate without extensions other than a SAN, after `change` has edited it. It is
/// self-signed without an `issuer`, and valid for `name` and from 1975 to 4096.
fn issue(name: &str, issuer: Option<&Issued>, change: impl Fn(&mut CertificateParams)) -> Issued {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(ringbolt_io::process::seed().into());
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let certificate = match issuer {
        Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
        None => params.self_signed(&key),
    };
    Issued { der: certificate.unwrap().der().to_vec(), params, key }
}

fn leaf(name: &str, issuer: &Issued) -> Issued {
    issue(name, Some(issuer), |_| ())
}

fn ca(name: &str, issuer: Option<&Issued>) -> Issued {
    ca_with(name, issuer, |_| ())
}

fn ca_with(name: &str, issuer: Option<&Issued>, change: impl Fn(&mut CertificateParams)) -> Issued {
    issue(name, issuer, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.subject_alt_names.clear();
        change(params);
    })
}

fn expire(params: &mut CertificateParams) {
    params.not_after = rcgen::date_time_ymd(2001, 2, 3);
}

/// Converts `issued` to an X.509 version 1 certificate, which rcgen cannot make, by removing its
/// version field and its extensions.
fn version_1(issued: Issued, issuer: Option<&Issued>) -> Issued {
    let elements = |sequence: &[u8]| {
        let (mut rest, mut all) = (Any::from_der(sequence).unwrap().1.data, Vec::new());
        while let Ok((after, _)) = Any::from_der(rest) {
            all.push(rest[..rest.len() - after.len()].to_vec());
            rest = after;
        }
        all
    };
    let sequence = |parts: &[Vec<u8>]| Sequence::new(parts.concat().into()).to_der_vec().unwrap();
    let outer = elements(&issued.der);
    let signed = sequence(&elements(&outer[0])[1..7]);
    let signature = issuer.unwrap_or(&issued).key.sign(&signed).unwrap();
    let bits = [&[3, u8::try_from(signature.len() + 1).unwrap(), 0], &signature[..]].concat();
    Issued { der: sequence(&[signed, outer[1].clone(), bits]), ..issued }
}

fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

fn bundle(certificates: &[&Issued]) -> String {
    certificates.iter().map(|issued| pem("CERTIFICATE", &issued.der)).collect()
}

/// A chain and the key of its first certificate, for one file.
fn pair(chain: &[&Issued]) -> String {
    bundle(chain) + &chain[0].key.serialize_pem()
}

/// A CRL in DER whose next update is overdue.
fn crl(issuer: &Issued, revoked: &[&Issued]) -> Vec<u8> {
    let entry = |issued: &&Issued| RevokedCertParams {
        serial_number: issued.params.serial_number.clone().unwrap(),
        revocation_time: rcgen::date_time_ymd(2001, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2001, 1, 1),
        next_update: rcgen::date_time_ymd(2001, 2, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(&Issuer::from_params(&issuer.params, &issuer.key)).unwrap().der().to_vec()
}

/// The configuration of a member with a TLS peer listener. In `flags`, `@` is the directory.
fn config(scratch: &Scratch, flags: &str) -> Config {
    let line = format!("etcd --data-dir=@data --listen-peer-urls=https://127.0.0.1:1 {flags}");
    let directory = format!("{}/", scratch.0.display());
    let words: Vec<String> =
        line.split_whitespace().map(|it| it.replace('@', &directory)).collect();
    expect_run(load_args(&words.iter().map(String::as_str).collect::<Vec<_>>())).0
}

/// A member whose chain and key are in the file `own`, and whose CAs are in the file `cas`.
struct Member {
    scratch: Scratch,
    reloader: Reloader,
    tls: Arc<Tls>,
}

const FILES: &str = "--peer-cert-file=@own --peer-key-file=@own --peer-trusted-ca-file=@cas";

impl Member {
    /// The member also has a file `crl`, which revokes nothing.
    fn new(chain: &[&Issued], cas: &[&Issued], flags: &str) -> Member {
        let scratch = Scratch::new(&format!("tls-{:x}", ringbolt_io::process::seed()));
        scratch.write("own", pair(chain));
        scratch.write("cas", bundle(cas));
        scratch.write("crl", crl(cas[0], &[]));
        let reloader = Reloader::new();
        let tls = Tls::load(&config(&scratch, flags), &reloader).unwrap();
        Member { scratch, reloader, tls }
    }

    fn replace(&self, file: &str, contents: impl AsRef<[u8]>) {
        self.scratch.write(file, contents);
        // Two writes within a clock tick can leave the same metadata.
        self.reloader.request();
        self.reloader.poll(|| ());
    }

    fn dial(&self, listener: &Member, host: &str) -> Result<Connection, String> {
        let server = listener.tls.server_config(Side::Peer, Sni::Unchanged).unwrap();
        handshake(self.tls.peer_client_config(), server, host)
    }
}

/// Returns the listener's end, or the first error with the end that found it.
fn handshake(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    host: &str,
) -> Result<Connection, String> {
    handshake_with(client, server, host, |_| ())
}

/// As `handshake`, but `change` edits the client's first flight.
fn handshake_with(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    host: &str,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<Connection, String> {
    let (host, mut change) = (dialed_name(host).unwrap(), Some(change));
    let mut client = Connection::from(ClientConnection::new(client, host).unwrap());
    let mut server = Connection::from(ServerConnection::new(server).unwrap());
    let mut send = |from: &mut Connection, to: &mut Connection, end: &str| {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        if let Some(change) = change.take() {
            change(&mut bytes);
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets().map_err(|error| format!("{end}: {}", error_text(&error)))?;
        }
        Ok::<(), String>(())
    };
    for _ in 0..3 {
        send(&mut client, &mut server, "listener")?;
        send(&mut server, &mut client, "dialer")?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server)
}

/// Asserts that `result` is an error that contains each of the `|`-separated parts of `expected`.
#[track_caller]
fn assert_fails<T>(result: Result<T, String>, expected: &str) {
    let Err(error) = result else { panic!("no error; expected {expected}") };
    assert!(expected.split('|').all(|part| error.contains(part)), "{error}; expected {expected}");
}
