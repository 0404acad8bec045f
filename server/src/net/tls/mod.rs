//! Certificates, keys and the rules of TLS, as rustls configurations. There are no sockets here.
//!
//! ```text
//! flags ─► settings ─► endpoint (files, reloaded) ─► one configuration per handshake
//!                                                      ├─ protocol: versions, cipher suites
//!                                                      └─ verifier: chain, CRL, allowed names
//! ```
//! Files and verifier are those of `ringbolt_connect::tls`.
//! A reload affects later handshakes only. Established connections are not checked again.

mod address;
mod endpoint;
mod info;
mod limits;
mod protocol;
mod self_signed;
mod settings;
mod sni;
#[cfg(test)]
mod tests;

pub use address::{AddressCheck, DnsCheck};
pub use info::CertificateInfo;
pub use settings::{SELF_SIGNED_FOLDER, Side};
pub use sni::{Sni, mask_server_name};

use std::net::IpAddr;
use std::sync::Arc;

use ringbolt_connect::tls::{certificate, error, files, verifier};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig};

use crate::config::notice::Notice;
use crate::config::{Config, Discovery};
use crate::log;
use crate::process::reload::Reloader;
use certificate::Certificate;
use endpoint::Endpoint;
use protocol::Protocol;
use settings::Settings;
use verifier::{Trust, Verifier};

/// The TLS state of the process. All shards share it.
pub struct Tls {
    client: Endpoint,
    peer: Endpoint,
    /// The files for the discovery service. An error is kept instead of failing the start, because
    /// it matters only to a member that has no data yet.
    discovery: Result<Endpoint, String>,
    checks_peer_addresses: bool,
}

impl Tls {
    /// Reads the files, has `reloader` watch them, and logs the warnings. It creates the files of
    /// auto-TLS, and with them the data directory. `config` has passed `validate::start`.
    ///
    /// # Errors
    /// The flag, the file, the cause and the next step.
    pub fn load(config: &Config, reloader: &Reloader) -> Result<Arc<Tls>, String> {
        Tls::notices(config).iter().for_each(log::write);
        let generate = |side: Side, settings: &mut Settings| match &settings.own {
            Some((chain, key)) => {
                let years = config.security.self_signed_validity_years;
                self_signed::ensure(chain, key, &side.urls(config), years)
            }
            None => Ok(()),
        };
        Tls::new(config, reloader, generate).map(Arc::new)
    }

    /// Makes the checks of `load` and `check_discovery` without writing a file. Returns the
    /// certificates, except those that auto-TLS has yet to make.
    ///
    /// # Errors
    /// As for `load`.
    pub fn check(config: &Config) -> Result<Vec<CertificateInfo>, String> {
        let skip_missing = |_, settings: &mut Settings| {
            settings.own.take_if(|(chain, key)| !chain.path.exists() || !key.path.exists());
            Ok(())
        };
        let tls = Tls::new(config, &Reloader::new(), skip_missing)?;
        let mut certificates = tls.certificates();
        certificates.extend(tls.discovery?.certificates());
        Ok(certificates)
    }

    /// Makes those checks of `check` that need no file.
    ///
    /// # Errors
    /// As for `load`.
    pub fn check_flags(config: &Config) -> Result<(), String> {
        Settings::new(config, Side::Peer).and(Settings::new(config, Side::Client))?;
        listens(config).then(|| Protocol::new(&config.security)).transpose().map(drop)
    }

    /// The warnings about the flags that `load` logs. Those about certificates come from
    /// [`CertificateInfo::warning`].
    #[must_use]
    pub fn notices(config: &Config) -> Vec<Notice> {
        let sides = [Side::Peer, Side::Client].into_iter().filter(|side| side.listens(config));
        let mut notices =
            Vec::from_iter(sides.filter_map(|it| settings::access_notice(config, it)));
        notices.extend(protocol::lacking_suites(&config.security).filter(|_| listens(config)));
        notices
    }

    fn new(
        config: &Config,
        reloader: &Reloader,
        prepare_self_signed: impl Fn(Side, &mut Settings) -> Result<(), String>,
    ) -> Result<Tls, String> {
        let (peer, client) =
            (Settings::new(config, Side::Peer)?, Settings::new(config, Side::Client)?);
        let protocol = match listens(config) {
            true => Protocol::new(&config.security)?,
            false => Protocol::for_dialing(&config.security),
        };
        let endpoint = |side: Side, mut settings: Settings| {
            if settings.is_self_signed {
                prepare_self_signed(side, &mut settings)?;
            }
            Endpoint::load(settings, protocol.clone(), reloader)
        };
        let discovery = match &config.cluster.discovery {
            Some(Discovery::Service(service)) => Settings::of_discovery(service),
            _ => Ok(Settings::default()),
        };
        // The files for discovery need no watching, because discovery is over before anything is
        // reloaded.
        let unwatched = |settings| Endpoint::load(settings, Protocol::default(), &Reloader::new());
        Ok(Tls {
            peer: endpoint(Side::Peer, peer)?,
            client: endpoint(Side::Client, client)?,
            discovery: discovery.and_then(unwatched),
            checks_peer_addresses: !config.security.peer.skip_client_san_verification,
        })
    }

    /// Checks the files for the discovery service, which a member with data does not need.
    ///
    /// # Errors
    /// As for `load`.
    pub fn check_discovery(&self) -> Result<(), String> {
        self.discovery.as_ref().map(|_| ()).map_err(String::clone)
    }

    /// The configuration for one handshake on a listener; `None` only if `side` has no TLS
    /// listener. Clients are offered `h2` and `http/1.1` by ALPN, and peers nothing. A connection
    /// has peer certificates only if they were verified.
    #[must_use]
    pub fn server_config(&self, side: Side, sni: Sni) -> Option<Arc<ServerConfig>> {
        let (endpoint, protocols) = match side {
            Side::Client => (&self.client, vec![b"h2".to_vec(), b"http/1.1".to_vec()]),
            Side::Peer => (&self.peer, Vec::new()),
        };
        let mut config = endpoint.server_config(sni)?;
        config.alpn_protocols = protocols;
        Some(Arc::new(config))
    }

    /// The configuration for dialing a peer once.
    #[must_use]
    pub fn peer_client_config(&self) -> Arc<ClientConfig> {
        Arc::new(self.peer.client_config())
    }

    /// The configuration for dialing the discovery service, with ALPN `h2`. It trusts no CA if
    /// `check_discovery` fails.
    #[must_use]
    pub fn discovery_client_config(&self) -> Arc<ClientConfig> {
        let mut config = match &self.discovery {
            Ok(endpoint) => endpoint.client_config(),
            Err(_) => {
                let trust = Trust::File(Arc::default());
                let verifier = Verifier { trust, revoked: None, names: Arc::default() };
                Protocol::default().client_config(None, Arc::new(verifier))
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }

    /// Compares the address of an accepted peer with the `chain` of its handshake, which is empty
    /// if no certificate was required.
    #[must_use]
    pub fn peer_address_check(
        &self,
        chain: &[CertificateDer<'_>],
        address: IpAddr,
    ) -> AddressCheck {
        let leaf = chain.first().filter(|_| self.checks_peer_addresses);
        match leaf.map(|leaf| Certificate::parse(leaf)) {
            None => AddressCheck::Accepted,
            Some(Ok(leaf)) => AddressCheck::new(leaf, address),
            Some(Err(error)) => AddressCheck::Rejected(error),
        }
    }

    /// The certificates and CAs that are now in use for clients and peers.
    #[must_use]
    pub fn certificates(&self) -> Vec<CertificateInfo> {
        [self.client.certificates(), self.peer.certificates()].concat()
    }
}

/// The CN of the first certificate of a verified chain; empty if it has none.
#[must_use]
pub fn common_name(chain: &[CertificateDer<'_>]) -> Option<String> {
    Some(Certificate::parse(chain.first()?).ok()?.subject.common_name)
}

/// Whether any listener uses TLS.
fn listens(config: &Config) -> bool {
    Side::Client.listens(config) || Side::Peer.listens(config)
}
