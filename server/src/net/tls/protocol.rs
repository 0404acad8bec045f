//! TLS versions and cipher suites, and the rustls configurations that use them.

use std::sync::Arc;

use ringbolt_connect::tls::protocol;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, ServerConfig};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::sni::{Restoring, Sni, restoring_suite};
use crate::config::notice::Notice;
use crate::config::security::{SecurityConfig, TlsVersion};

/// Go's names of the TLS 1.3 suites. As in Go, `--cipher-suites` does not restrict these.
const TLS13_NAMES: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// The versions and cipher suites of a connection.
#[derive(Clone)]
pub struct Protocol {
    provider: Arc<CryptoProvider>,
    /// At least one has a suite in `provider`.
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Default for Protocol {
    fn default() -> Protocol {
        Protocol::with(&[], TlsVersion::Tls12, TlsVersion::Tls13)
    }
}

impl Protocol {
    /// Applies `--cipher-suites`, `--tls-min-version` and `--tls-max-version`.
    ///
    /// # Errors
    /// None of the listed suites can be used.
    pub fn new(security: &SecurityConfig) -> Result<Protocol, String> {
        let names = &security.cipher_suites;
        let has_tls13 = security.max_version == TlsVersion::Tls13;
        let is_usable = |name: &String| {
            tls12_suite(name).is_some() || (has_tls13 && TLS13_NAMES.contains(&name.as_str()))
        };
        if !names.is_empty() && !names.iter().any(is_usable) {
            return Err(format!(
                "--cipher-suites: none of {} can be used, because TLS 1.2 is served only with \
                 ECDHE and AES-GCM or ChaCha20; add TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 and \
                 TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, or remove the flag",
                names.join(", ")
            ));
        }
        Ok(Protocol::with(names, security.min_version, security.max_version))
    }

    /// The versions and suites for a process without a TLS listener, which must start even if
    /// `--cipher-suites` lists no usable suite. It may still dial a peer, and in that case uses
    /// only TLS 1.3.
    pub fn for_dialing(security: &SecurityConfig) -> Protocol {
        let tls13 = |_| Protocol::with(&[], TlsVersion::Tls13, TlsVersion::Tls13);
        Protocol::new(security).unwrap_or_else(tls13)
    }

    fn with(names: &[String], min: TlsVersion, max: TlsVersion) -> Protocol {
        let mut provider = protocol::provider();
        let is_listed = |suite: &SupportedCipherSuite| {
            names.is_empty() || names.iter().any(|name| tls12_suite(name) == Some(suite.suite()))
        };
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || is_listed(suite));
        let versions = [(TlsVersion::Tls13, &TLS13), (TlsVersion::Tls12, &TLS12)].into_iter();
        let versions = versions.filter(|(version, _)| (min..=max).contains(version));
        Protocol { provider: Arc::new(provider), versions: versions.map(|(_, it)| it).collect() }
    }

    /// A listener's configuration. Sessions are never resumed, so every connection is checked
    /// against the current time, CAs and CRL.
    pub fn server_config(
        &self,
        key: Arc<CertifiedKey>,
        mut verifier: Arc<dyn ClientCertVerifier>,
        sni: Sni,
    ) -> ServerConfig {
        let mut provider = self.provider.clone();
        if sni == Sni::Masked {
            let suites = &mut Arc::make_mut(&mut provider).cipher_suites;
            suites.iter_mut().for_each(|suite| *suite = restoring_suite(*suite));
            verifier = Arc::new(Restoring(verifier));
        }
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .expect("a version has a suite")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config
    }

    /// A dialer's configuration, also without resumption.
    pub fn client_config(
        &self,
        key: Option<Arc<CertifiedKey>>,
        verifier: Arc<dyn ServerCertVerifier>,
    ) -> ClientConfig {
        protocol::client_config(self.provider.clone(), &self.versions, key, verifier)
    }
}

/// The warning about those of `--cipher-suites` that rustls lacks, if there are any.
pub fn lacking_suites(security: &SecurityConfig) -> Option<Notice> {
    let is_lacking = |name: &&str| tls12_suite(name).is_none() && !TLS13_NAMES.contains(name);
    let names = security.cipher_suites.iter().map(String::as_str);
    let lacking: Vec<&str> = names.filter(is_lacking).collect();
    let message = "ignoring cipher suites without ECDHE and AES-GCM or ChaCha20";
    (!lacking.is_empty()).then(|| Notice::warn(message, vec![("cipher-suites", lacking.into())]))
}

/// The TLS 1.2 suite that Go calls `name`, if rustls has it.
fn tls12_suite(name: &str) -> Option<CipherSuite> {
    Some(match name.strip_prefix("TLS_ECDHE_")? {
        "ECDSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "ECDSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "RSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "RSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        "ECDSA_WITH_CHACHA20_POLY1305" | "ECDSA_WITH_CHACHA20_POLY1305_SHA256" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
        }
        "RSA_WITH_CHACHA20_POLY1305" | "RSA_WITH_CHACHA20_POLY1305_SHA256" => {
            CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
        }
        _ => return None,
    })
}
