//! The TLS configuration of the client, from `--cacert`, `--cert` and `--key`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The TLS flags of etcd's tools.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct TlsOptions {
    /// PEM file with the CAs that sign the servers' certificates. The default is the system's CAs.
    #[arg(long, value_name = "FILE", value_parser = any_path)]
    cacert: Option<PathBuf>,
    /// PEM file with the client's certificate.
    #[arg(long, value_name = "FILE", value_parser = any_path)]
    cert: Option<PathBuf>,
    /// PEM file with the key of --cert.
    #[arg(long, value_name = "FILE", value_parser = any_path)]
    key: Option<PathBuf>,
    /// Accepts any server certificate.
    #[arg(long)]
    insecure_skip_tls_verify: bool,
}

/// Scripts pass an empty value for a file that they do not have.
fn any_path(text: &str) -> Result<PathBuf, String> {
    Ok(PathBuf::from(text))
}

fn given(path: Option<&PathBuf>) -> Option<&Path> {
    path.map(PathBuf::as_path).filter(|path| !path.as_os_str().is_empty())
}

impl TlsOptions {
    /// Returns true if an endpoint without a scheme uses TLS.
    pub fn is_given(&self) -> bool {
        let files = [&self.cacert, &self.cert, &self.key];
        self.insecure_skip_tls_verify || files.iter().any(|path| given(path.as_ref()).is_some())
    }

    /// Reads the files.
    pub fn config(&self) -> io::Result<Arc<ClientConfig>> {
        let mut provider = aws_lc_rs::default_provider();
        // Go's clients prefer AES-128, and every server should be measured with the same cipher.
        let first = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
        provider.cipher_suites.sort_by_key(|suite| *suite != first);
        let trusted = match given(self.cacert.as_ref()) {
            Some(path) => certificates("--cacert", path)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let algorithms = provider.signature_verification_algorithms;
        let accepts_any = self.insecure_skip_tls_verify;
        let verifier = Verifier { trusted, roots, algorithms, accepts_any };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match (given(self.cert.as_ref()), given(self.key.as_ref())) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(path)) => {
                let key = PrivateKeyDer::from_pem_file(path);
                let key = key.map_err(|error| unreadable("--key", path, &error))?;
                let config =
                    builder.with_client_auth_cert(certificates("--cert", certificate)?, key);
                config.map_err(|error| {
                    io::Error::other(format!("--cert and --key are not a usable pair: {error}"))
                })?
            }
            _ => return Err(io::Error::other("give both --cert and --key, or neither")),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }
}

fn certificates(flag: &str, path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match all {
        Ok(all) if all.is_empty() => Err(unreadable(flag, path, &"it has no PEM certificate")),
        all => all.map_err(|error| unreadable(flag, path, &error)),
    }
}

fn unreadable(flag: &str, path: &Path, cause: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{flag} {}: {cause}", path.display()))
}

/// Like Go, and unlike rustls' own verifier, accepts a certificate that is itself trusted, as a
/// self-signed one is.
#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    accepts_any: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.accepts_any {
            let parsed = ParsedCertificate::try_from(leaf)?;
            if !self.trusted.contains(leaf) {
                let algorithms = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    chain,
                    now,
                    algorithms,
                )?;
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
