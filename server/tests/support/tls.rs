//! Certificates in a test's directory, and clients that use them.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::Harness;

/// The flags of a server that has the certificate `server` and demands one from its TLS clients.
pub const SERVER_FLAGS: [&str; 4] = [
    "--cert-file=server.crt",
    "--key-file=server.key",
    "--trusted-ca-file=ca.crt",
    "--client-cert-auth",
];

/// A certificate authority.
pub struct Ca {
    directory: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Ca {
    /// Writes `NAME.crt`.
    pub fn new(harness: &Harness, name: &str) -> Ca {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(parameters, key).expect("a CA");
        fs::write(harness.path.join(format!("{name}.crt")), issuer.pem()).expect("a file");
        Ca { directory: harness.path.clone(), issuer }
    }

    /// Writes `NAME.crt` and `NAME.key` for `localhost` with the CN `name`, unless that is empty.
    /// Returns the configuration of a client that presents them and trusts this CA.
    pub fn issue(&self, name: &str) -> Arc<ClientConfig> {
        let mut parameters = CertificateParams::new(["localhost".to_owned()]).expect("a name");
        let kind = if name.is_empty() { DnType::OrganizationName } else { DnType::CommonName };
        parameters.distinguished_name.remove(DnType::CommonName);
        parameters.distinguished_name.push(kind, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = parameters.signed_by(&key, &self.issuer).expect("a certificate");
        for (extension, text) in [("crt", certificate.pem()), ("key", key.serialize_pem())] {
            fs::write(self.directory.join(format!("{name}.{extension}")), text).expect("a file");
        }
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).expect("a valid CA");
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = ClientConfig::builder_with_provider(default_provider().into());
        let config = config.with_safe_default_protocol_versions().expect("the defaults");
        let config = config.with_root_certificates(roots);
        Arc::new(config.with_client_auth_cert(vec![certificate.into()], key).expect("a pair"))
    }
}

/// Connects to a socket of the directory. The handshake happens during the first write.
pub fn connect(
    harness: &Harness,
    socket: &str,
    config: &Arc<ClientConfig>,
) -> StreamOwned<ClientConnection, UnixStream> {
    let stream = UnixStream::connect(harness.path.join(socket)).expect("the server listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    let name = "localhost".try_into().expect("a name");
    StreamOwned::new(ClientConnection::new(config.clone(), name).expect("a session"), stream)
}
