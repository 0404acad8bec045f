//! The current contents of one side's files. Each file reloads by itself, so a broken key pair does
//! not hold back a revocation.

use std::sync::{Arc, LazyLock};

use ringbolt_connect::file::read_file;
use ringbolt_io::process;
use rustls::server::NoClientAuth;
use rustls::{ClientConfig, ServerConfig};

use super::certificate::Certificate;
use super::files::{self, Authorities, KeyPair, Revoked, SYSTEM_CAS, Source};
use super::info::CertificateInfo;
use super::protocol::Protocol;
use super::settings::Settings;
use super::sni::Sni;
use super::verifier::{Names, Trust, Verifier};
use crate::log;
use crate::process::reload::{Reloadable, Reloader};

/// A file of certificates and its contents.
type Watched<T> = (Source, Arc<Reloadable<T>>);

/// What a listener and its dialer present and trust.
pub struct Endpoint {
    protocol: Protocol,
    own: Option<Watched<KeyPair>>,
    dialing: Option<Watched<KeyPair>>,
    cas: Option<Watched<Authorities>>,
    revoked: Option<Arc<Reloadable<Revoked>>>,
    names: Arc<Names>,
    verifies_clients: bool,
    trusts_any_server: bool,
}

impl Endpoint {
    /// Reads the files of `settings`, and has `reloader` watch them.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn load(
        settings: Settings,
        protocol: Protocol,
        reloader: &Reloader,
    ) -> Result<Endpoint, String> {
        let watch_crl = |source: Source| {
            reloader.watch(source.flag, vec![source.path.clone()], move || files::revoked(&source))
        };
        let has_certificate = settings.own.is_some();
        if settings.cas.is_none() && has_certificate && settings.verifies_clients {
            // Otherwise a shard would read them during the first handshake.
            LazyLock::force(&SYSTEM_CAS);
        }
        Ok(Endpoint {
            protocol,
            own: settings.own.map(|files| watch_pair(files, reloader)).transpose()?,
            dialing: settings.dialing.map(|files| watch_pair(files, reloader)).transpose()?,
            cas: settings.cas.map(|source| watch_cas(source, reloader)).transpose()?,
            revoked: settings.crl.map(watch_crl).transpose()?,
            names: Arc::new(settings.names),
            verifies_clients: settings.verifies_clients,
            trusts_any_server: settings.trusts_any_server,
        })
    }

    /// The listener's configuration; `None` without a certificate.
    pub fn server_config(&self, sni: Sni) -> Option<ServerConfig> {
        let key = self.own.as_ref()?.1.current().key.clone();
        Some(match self.verifies_clients {
            true => self.protocol.server_config(key, self.verifier(self.trust()), sni),
            false => self.protocol.server_config(key, Arc::new(NoClientAuth), sni),
        })
    }

    /// The dialer's configuration.
    pub fn client_config(&self) -> ClientConfig {
        let pair = self.dialing.as_ref().or(self.own.as_ref());
        let key = pair.map(|(_, pair)| pair.current().key.clone());
        let trust = if self.trusts_any_server { Trust::Anyone } else { self.trust() };
        self.protocol.client_config(key, self.verifier(trust))
    }

    /// The certificates in use.
    pub fn certificates(&self) -> Vec<CertificateInfo> {
        let mut all = Vec::new();
        for (source, pair) in self.own.iter().chain(&self.dialing) {
            all.extend(CertificateInfo::list(source, &pair.current().certificates));
        }
        if let Some((source, cas)) = &self.cas {
            all.extend(CertificateInfo::list(source, &cas.current().certificates));
        }
        all
    }

    fn trust(&self) -> Trust {
        self.cas.as_ref().map_or(Trust::System, |(_, cas)| Trust::File(cas.current()))
    }

    fn verifier(&self, trust: Trust) -> Arc<Verifier> {
        let revoked = self.revoked.as_ref().map(|revoked| revoked.current());
        Arc::new(Verifier { trust, revoked, names: self.names.clone() })
    }
}

fn watch_pair(
    (chain, key): (Source, Source),
    reloader: &Reloader,
) -> Result<Watched<KeyPair>, String> {
    let (source, paths) = (chain.clone(), vec![chain.path.clone(), key.path.clone()]);
    let load = move || {
        files::key_pair(&chain, &key, read_file).inspect(|it| warn(&chain, &it.certificates))
    };
    reloader.watch(source.flag, paths, load).map(|pair| (source, pair))
}

fn watch_cas(bundle: Source, reloader: &Reloader) -> Result<Watched<Authorities>, String> {
    let (source, paths) = (bundle.clone(), vec![bundle.path.clone()]);
    let load = move || {
        files::authorities(&bundle, read_file).inspect(|it| warn(&bundle, &it.certificates))
    };
    reloader.watch(source.flag, paths, load).map(|cas| (source, cas))
}

fn warn(source: &Source, certificates: &[Certificate]) {
    let now_s = process::wall_now().as_secs().cast_signed();
    let infos = CertificateInfo::list(source, certificates);
    infos.iter().filter_map(|info| info.warning(now_s)).for_each(|notice| log::write(&notice));
}
