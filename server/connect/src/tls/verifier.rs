//! Decides during a handshake whether the other side is admitted: its chain, the CRL, the allowed
//! names, and its proof that it holds the key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::Certificate;
use super::chain::{self, Role};
use super::error::rejected;
use super::files::{Authorities, Revoked, SYSTEM_CAS};
use super::name::dialed_host;
use super::protocol::ALGORITHMS;

/// The rules for one handshake, with the files' contents at its start.
#[derive(Debug)]
pub struct Verifier {
    /// Which chains are valid.
    pub trust: Trust,
    /// The serial numbers that no presented certificate may have.
    pub revoked: Option<Arc<Revoked>>,
    /// The names that the leaf must have.
    pub names: Arc<Names>,
}

/// The certificates that a chain must lead to.
#[derive(Debug)]
pub enum Trust {
    /// The certificates in a CA file.
    File(Arc<Authorities>),
    /// The system's root certificates.
    System,
    /// None: neither the chain nor the host name is checked. Only for dialing.
    Anyone,
}

/// Restrictions on the leaf's names. An empty list restricts nothing.
#[derive(Debug, Default)]
pub struct Names {
    /// The leaf certificate's common name (CN) must be one of these names.
    pub common_names: Vec<String>,
    /// The leaf certificate must be valid for one of these host names.
    pub hostnames: Vec<String>,
    /// A dialed server must be valid for this name as well as for its own.
    pub domain: Option<String>,
    /// A dialed server's certificate must be valid for one of these names, in place of the host
    /// that was dialed.
    pub instead_of_host: Option<Vec<String>>,
}

impl Verifier {
    /// The checks that are the same in both roles. Returns the leaf.
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        let leaf = parse(leaf)?;
        let others = others.iter().map(parse).collect::<Result<Vec<_>, Error>>()?;
        match &self.trust {
            Trust::File(cas) => chain::verify(&leaf, &others, &cas.certificates, role, now)?,
            Trust::System => chain::verify(&leaf, &others, &SYSTEM_CAS.certificates, role, now)?,
            Trust::Anyone => {}
        }
        let is_revoked = |certificate: &Certificate| {
            self.revoked.as_ref().is_some_and(|serials| serials.contains(&certificate.serial))
        };
        if is_revoked(&leaf) || others.iter().any(is_revoked) {
            return Err(CertificateError::Revoked.into());
        }
        let Names { common_names, hostnames, .. } = &*self.names;
        let denied = |list: &str| {
            let subject = &leaf.subject.text;
            rejected(format!("client certificate authentication failed: {subject:?} has {list}"))
        };
        if !common_names.is_empty() && !common_names.contains(&leaf.subject.common_name) {
            return Err(denied("none of the allowed CNs"));
        }
        if !hostnames.is_empty() && !hostnames.iter().any(|host| leaf.is_valid_for(host)) {
            return Err(denied("none of the allowed host names"));
        }
        Ok(leaf)
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.trust {
            Trust::File(cas) => &cas.hints,
            Trust::System | Trust::Anyone => &[],
        }
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, others, Role::Client, now).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = self.verify(leaf, others, Role::Server, now)?;
        let host = [dialed_host(&server_name.to_str()).to_owned()];
        let own = self.names.instead_of_host.as_deref().unwrap_or(&host);
        let required = [own, self.names.domain.as_slice()].into_iter().filter(|it| !it.is_empty());
        let mut unmet = required.filter(|names| !names.iter().any(|name| leaf.is_valid_for(name)));
        match unmet.next().map(|names| names.join(" or ")) {
            Some(name) if !matches!(self.trust, Trust::Anyone) => Err(rejected(format!(
                "certificate {:?} is not valid for {name}; add that to its subjectAltName",
                leaf.subject.text
            ))),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(rejected)
}

/// Verifies a TLS 1.2 handshake signature. rustls's own function cannot be used, because it refuses
/// version 1 certificates.
fn tls12_signature(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    // In TLS 1.2 a scheme leaves the curve open, so it stands for several algorithms.
    let schemes = ALGORITHMS.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
    match parse(leaf)?.key.verifies(algorithms, message, signed.signature()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

fn tls13_signature(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &parse(leaf)?.key.der.into(), signed, &ALGORITHMS)
}
