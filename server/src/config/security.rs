//! The TLS settings of the client and peer ports. This module reads no files.

use std::path::PathBuf;

use super::Config;
use super::url::Url;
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
                allowed_cns: s.list("client-cert-allowed-cn"),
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
    /// Checks the flags of a side that has a TLS listener. `prefix` is that of its flags.
    fn check(&self, prefix: &str) -> Result<(), String> {
        let text = |path: &Option<PathBuf>| path.clone().unwrap_or_default().display().to_string();
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]; set both \
                 --{prefix}cert-file and --{prefix}key-file",
                text(&self.key_file),
                text(&self.cert_file)
            ));
        }
        if self.client_cert_file.is_some() != self.client_key_file.is_some() {
            return Err(format!(
                "ClientKeyFile and ClientCertFile must both be present or both absent; set both \
                 --{prefix}client-cert-file and --{prefix}client-key-file, or neither"
            ));
        }
        if !self.allowed_cns.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={:?}, \
                 hostnames={:?}); remove one of the two settings",
                self.allowed_cns, self.allowed_hostnames
            ));
        }
        Ok(())
    }

    /// Returns true if the certificate or its key is given as a file.
    pub(super) fn has_files(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some()
    }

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

/// Checks that the flags give each TLS listener what it needs. The errors start with etcd's words.
pub(super) fn check(config: &Config) -> Result<(), String> {
    let SecurityConfig { client, peer, .. } = &config.security;
    let is_missing = |side: &TlsConfig| !side.has_files() && !side.auto_tls;
    if let Some(url) = config.listen_peer_urls.iter().find(|url| url.is_tls()) {
        if is_missing(peer) {
            return Err(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented; set \
                 --peer-cert-file and --peer-key-file, or --peer-auto-tls",
                url.address()
            ));
        }
        peer.check("peer-")?;
    }
    match config.client_side_urls().find(|url| url.is_tls()) {
        Some(url) if is_missing(client) => Err(missing_certificate(config, url)),
        Some(_) => client.check(""),
        None => Ok(()),
    }
}

fn missing_certificate(config: &Config, url: &Url) -> String {
    let required = "TLS key/cert (--cert-file, --key-file) must be provided for";
    let next = "set both, or --auto-tls";
    if config.listen_metrics_urls.contains(url) {
        format!("client {required} metrics secure url {url}; {next}")
    } else {
        format!("{required} client url {url} with HTTPS scheme; {next}")
    }
}
