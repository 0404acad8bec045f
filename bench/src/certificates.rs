//! Throwaway certificates for the servers that the benchmark starts.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};

/// A CA and one ECDSA certificate for 127.0.0.1, which servers, peers and the client all present.
/// Dropping it deletes its files.
pub struct Certificates {
    directory: PathBuf,
    /// The configuration of a client that trusts the CA and presents the certificate.
    pub client: Arc<ClientConfig>,
}

impl Certificates {
    /// Makes the keys and certificates, and writes those that servers need into `directory`.
    pub fn generate(directory: &Path) -> io::Result<Certificates> {
        let (ca, certificate, key) = issue().map_err(io::Error::other)?;
        let client = client_config(&ca, &certificate, &key).map_err(io::Error::other)?;
        std::fs::create_dir_all(directory)?;
        let made = Certificates { directory: directory.canonicalize()?, client: Arc::new(client) };
        std::fs::write(directory.join("ca.crt"), ca.pem())?;
        std::fs::write(directory.join("member.crt"), certificate.pem())?;
        std::fs::write(directory.join("member.key"), key.serialize_pem())?;
        Ok(made)
    }

    /// Returns the flags with which a server demands certificates from clients and peers.
    pub fn server_flags(&self) -> Vec<String> {
        let directory = self.directory.display();
        let flags = |side: &str| {
            [
                format!("--{side}cert-file={directory}/member.crt"),
                format!("--{side}key-file={directory}/member.key"),
                format!("--{side}trusted-ca-file={directory}/ca.crt"),
                format!("--{side}client-cert-auth=true"),
            ]
        };
        [flags(""), flags("peer-")].concat()
    }

    /// Returns the flags with which kine demands certificates from clients.
    pub fn kine_flags(&self) -> [String; 3] {
        let directory = self.directory.display();
        [
            format!("--server-cert-file={directory}/member.crt"),
            format!("--server-key-file={directory}/member.key"),
            format!("--trusted-ca-file={directory}/ca.crt"),
        ]
    }
}

impl Drop for Certificates {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

type Ca = CertifiedIssuer<'static, KeyPair>;

fn issue() -> Result<(Ca, rcgen::Certificate, KeyPair), rcgen::Error> {
    // The subject has no common name. With auth on, a server would take that as the user, instead
    // of demanding a token.
    let subject = |organization: &str| {
        let mut name = DistinguishedName::new();
        name.push(DnType::OrganizationName, organization);
        name
    };
    let mut ca = CertificateParams::default();
    ca.distinguished_name = subject("ringbolt-bench CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
    let mut member = CertificateParams::new([Ipv4Addr::LOCALHOST.to_string()])?;
    member.distinguished_name = subject("ringbolt-bench");
    member.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    let certificate = member.signed_by(&key, &ca)?;
    Ok((ca, certificate, key))
}

fn client_config(
    ca: &Ca,
    certificate: &rcgen::Certificate,
    key: &KeyPair,
) -> Result<ClientConfig, rustls::Error> {
    // Both servers must use the same cipher. This is the first choice of Go's clients.
    let cipher_suites = vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
    let provider = CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() };
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone())?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate.der().clone()], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}
