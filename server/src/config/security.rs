//! The TLS settings of the client and peer ports. This module reads no files.

use std::path::PathBuf;

use super::value::Settings;

/// The TLS settings of the whole process.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// For the client, client HTTP and metrics listeners.
    pub client: TlsConfig,
    /// For the peer listeners and the connections to peers.
    pub peer: TlsConfig,
    /// `--cipher-suites`, by Go's names. Empty allows all.
    pub cipher_suites: Vec<String>,
    /// `--tls-min-version`.
    pub min_version: TlsVersion,
    /// `--tls-max-version`.
    pub max_version: TlsVersion,
    /// `--self-signed-cert-validity`.
    pub self_signed_validity_years: u64,
}

/// A version of the TLS protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The TLS settings of one side: clients or peers. A path is `None` if its flag is empty.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "fields are named as the flags that `table` describes")]
pub struct TlsConfig {
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub client_cert_file: Option<PathBuf>,
    pub client_key_file: Option<PathBuf>,
    pub trusted_ca_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    pub client_cert_auth: bool,
    pub auto_tls: bool,
    pub skip_client_san_verification: bool,
    pub allowed_cns: Vec<String>,
    pub allowed_hostnames: Vec<String>,
}

impl SecurityConfig {
    pub(super) fn build(s: &Settings) -> SecurityConfig {
        SecurityConfig {
            client: TlsConfig {
                crl_file: s.path("client-crl-file"),
                allowed_hostnames: s.list("client-cert-allowed-hostname"),
                ..TlsConfig::with_prefix(s, "")
            },
            peer: TlsConfig {
                crl_file: s.path("peer-crl-file"),
                skip_client_san_verification: s.flag("peer-skip-client-san-verification"),
                allowed_cns: s.list("peer-cert-allowed-cn"),
                allowed_hostnames: s.list("peer-cert-allowed-hostname"),
                ..TlsConfig::with_prefix(s, "peer-")
            },
            cipher_suites: s.list("cipher-suites"),
            min_version: match s.text("tls-min-version").as_str() {
                "TLS1.3" => TlsVersion::Tls13,
                _ => TlsVersion::Tls12,
            },
            max_version: match s.text("tls-max-version").as_str() {
                "TLS1.2" => TlsVersion::Tls12,
                _ => TlsVersion::Tls13,
            },
            self_signed_validity_years: s.uint("self-signed-cert-validity"),
        }
    }
}

impl TlsConfig {
    /// The settings whose flags differ between the two sides only by `prefix`.
    fn with_prefix(s: &Settings, prefix: &str) -> TlsConfig {
        let path = |name: &str| s.path(&format!("{prefix}{name}"));
        TlsConfig {
            cert_file: path("cert-file"),
            key_file: path("key-file"),
            client_cert_file: path("client-cert-file"),
            client_key_file: path("client-key-file"),
            trusted_ca_file: path("trusted-ca-file"),
            client_cert_auth: s.flag(&format!("{prefix}client-cert-auth")),
            auto_tls: s.flag(&format!("{prefix}auto-tls")),
            ..TlsConfig::default()
        }
    }
}
