//! What the flags of one side ask for, before any file is read.

use std::path::PathBuf;

use super::files::Source;
use super::verifier::Names;
use crate::config::notice::Notice;
use crate::config::security::TlsConfig;
use crate::config::url::Url;
use crate::config::{Config, Discovery, DiscoveryService};

/// The folder in the data directory that holds the files of auto-TLS, as in etcd.
pub const SELF_SIGNED_FOLDER: &str = "fixtures";

/// The two sets of TLS flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The listeners for clients, for their HTTP requests and for metrics.
    Client,
    /// The peer listeners, and the dialer of peers.
    Peer,
}

/// The files and rules of a listener and its dialer.
#[derive(Default)]
pub struct Settings {
    /// The certificate and the key.
    pub own: Option<(Source, Source)>,
    /// `own` is made by auto-TLS.
    pub is_self_signed: bool,
    /// The certificate and the key for dialing, if they are not `own`.
    pub dialing: Option<(Source, Source)>,
    /// Without it, the system's CAs are trusted.
    pub cas: Option<Source>,
    /// The revoked certificates.
    pub crl: Option<Source>,
    /// The names that the other side must have.
    pub names: Names,
    /// The listener admits only clients with a valid certificate.
    pub verifies_clients: bool,
    /// The dialer accepts any certificate.
    pub trusts_any_server: bool,
}

impl Side {
    /// The side's listen URLs.
    pub(super) fn urls(self, config: &Config) -> Vec<&Url> {
        match self {
            Side::Client => config.client_side_urls().collect(),
            Side::Peer => config.listen_peer_urls.iter().collect(),
        }
    }

    /// Whether the side has a TLS listener.
    pub(super) fn listens(self, config: &Config) -> bool {
        self.urls(config).iter().any(|url| url.is_tls())
    }

    fn flags(self, config: &Config) -> &TlsConfig {
        self.pick(&config.security.client, &config.security.peer)
    }

    fn pick<T>(self, client: T, peer: T) -> T {
        match self {
            Side::Client => client,
            Side::Peer => peer,
        }
    }
}

impl Settings {
    /// The settings of `side`.
    ///
    /// # Errors
    /// A certificate lacks its key, or auto-TLS has no validity.
    pub fn new(config: &Config, side: Side) -> Result<Settings, String> {
        let flags = side.flags(config);
        // As in etcd, files that no listener uses need not exist. Peers may still be dialed.
        if side == Side::Client && !side.listens(config) {
            return Ok(Settings::default());
        }
        let given = pair(
            (side.pick("cert-file", "peer-cert-file"), &flags.cert_file),
            (side.pick("key-file", "peer-key-file"), &flags.key_file),
        )?;
        let is_self_signed = flags.auto_tls && given.is_none();
        let own = if is_self_signed { Some(self_signed_files(config, side)?) } else { given };
        let dialing = match side {
            Side::Client => None,
            Side::Peer => pair(
                ("peer-client-cert-file", &flags.client_cert_file),
                ("peer-client-key-file", &flags.client_key_file),
            )?,
        };
        let verifies_clients = requires_certificates(flags) || has_allowed_names(flags);
        Ok(Settings {
            own,
            is_self_signed,
            dialing,
            cas: source(
                side.pick("trusted-ca-file", "peer-trusted-ca-file"),
                &flags.trusted_ca_file,
            ),
            crl: source(side.pick("client-crl-file", "peer-crl-file"), &flags.crl_file),
            names: Names {
                common_names: flags.allowed_cns.clone(),
                hostnames: flags.allowed_hostnames.clone(),
                domain: srv_domain(config).filter(|_| flags.trusted_ca_file.is_none()),
                instead_of_host: None,
            },
            verifies_clients,
            trusts_any_server: is_self_signed && !verifies_clients,
        })
    }

    /// The settings for dialing the discovery service.
    ///
    /// # Errors
    /// Only one of the certificate and the key is given.
    pub fn of_discovery(service: &DiscoveryService) -> Result<Settings, String> {
        Ok(Settings {
            own: pair(
                ("discovery-cert", &service.cert_file),
                ("discovery-key", &service.key_file),
            )?,
            cas: source("discovery-cacert", &service.ca_file),
            trusts_any_server: service.insecure_skip_tls_verify,
            ..Settings::default()
        })
    }
}

/// A warning if a TLS listener admits different clients than the flags suggest, or than etcd would
/// admit.
pub fn access_notice(config: &Config, side: Side) -> Option<Notice> {
    let flags = side.flags(config);
    let is_self_signed = flags.auto_tls && flags.cert_file.is_none();
    let is_restricted = requires_certificates(flags) || has_allowed_names(flags);
    let set_ca = side.pick("set --trusted-ca-file", "set --peer-trusted-ca-file");
    let (message, next) = if is_self_signed && is_restricted {
        let next = side.pick(
            "give clients certificates of the trusted CA, or remove the flags that require them",
            "give peers certificates of the trusted CA, or remove the flags that require them",
        );
        ("certificates are verified in spite of auto TLS, unlike in etcd", next)
    } else if is_restricted && !requires_certificates(flags) {
        ("allowed names require a certificate from a CA of the system, unlike in etcd", set_ca)
    } else if is_restricted && flags.trusted_ca_file.is_none() {
        ("certificates from any CA of the system are accepted", set_ca)
    } else if !is_restricted && flags.crl_file.is_some() {
        ("the CRL has no effect on a listener that asks for no certificate", set_ca)
    } else {
        return None;
    };
    let fields = vec![("listener", side.pick("client", "peer").into()), ("next-step", next.into())];
    Some(Notice::warn(message, fields))
}

/// As in etcd, a CA file alone requires client certificates.
fn requires_certificates(flags: &TlsConfig) -> bool {
    flags.client_cert_auth || flags.trusted_ca_file.is_some()
}

fn has_allowed_names(flags: &TlsConfig) -> bool {
    !flags.allowed_cns.is_empty() || !flags.allowed_hostnames.is_empty()
}

/// The domain of SRV discovery. Without a CA file, a peer's certificate must also be valid for it:
/// SRV records are not authenticated, so a forged one could name any host that has a certificate
/// from a public CA.
fn srv_domain(config: &Config) -> Option<String> {
    match &config.cluster.discovery {
        Some(Discovery::Srv { domain, .. }) => Some(domain.clone()),
        _ => None,
    }
}

fn source(flag: &'static str, path: &Option<PathBuf>) -> Option<Source> {
    path.clone().map(|path| Source { flag, path })
}

fn pair(
    chain: (&'static str, &Option<PathBuf>),
    key: (&'static str, &Option<PathBuf>),
) -> Result<Option<(Source, Source)>, String> {
    let only = |given: Source, missing: &str| {
        Err(given.error(&format!("KeyFile and CertFile must both be present; add --{missing}")))
    };
    match (source(chain.0, chain.1), source(key.0, key.1)) {
        (Some(given), None) => only(given, key.0),
        (None, Some(given)) => only(given, chain.0),
        (chain, key) => Ok(chain.zip(key)),
    }
}

/// The paths that etcd uses.
fn self_signed_files(config: &Config, side: Side) -> Result<(Source, Source), String> {
    if config.security.self_signed_validity_years == 0 {
        let reason = "selfSignedCertValidity is invalid,it should be greater than 0";
        return Err(format!("{reason}; set --self-signed-cert-validity to a number of years"));
    }
    let directory = config.data_dir.join(SELF_SIGNED_FOLDER).join(side.pick("client", "peer"));
    let flag = side.pick("auto-tls", "peer-auto-tls");
    let file = |name: &str| Source { flag, path: directory.join(name) };
    Ok((file("cert.pem"), file("key.pem")))
}
