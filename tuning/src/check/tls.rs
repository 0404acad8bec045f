//! The TLS options, and the client configuration that they make.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::output::file_error;

const PEM_BYTES_MAX: usize = 16 * 1024 * 1024;

/// etcdctl's options for TLS.
#[derive(clap::Args)]
#[group(id = "tls")]
pub struct Options {
    /// CA file that verifies the members. Without it, the system's CAs do.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate file.
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Key file of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl Options {
    /// Whether any file is given, which selects TLS for an endpoint without a scheme.
    pub fn are_given(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some()
    }

    /// Reads the files.
    pub fn load(&self) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.cacert {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let mut config = match self.cert.as_ref().zip(self.key.as_ref()) {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let private = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes())
                    .map_err(|_| format!("{} holds no unencrypted PEM key", key.display()))?;
                builder.with_client_auth_cert(certificates(cert)?, private).map_err(|error| {
                    format!("cannot use {} with {}: {error}", cert.display(), key.display())
                })?
            }
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

fn read(path: &Path) -> Result<String, String> {
    let text = ringbolt_io::process::read_text(path, PEM_BYTES_MAX);
    text.map_err(|error| file_error("cannot read", path, &error))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(path)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| format!("{} holds no valid PEM certificate", path.display()))
}
