//! TLS for the connections of the tools, by the same rules as a member's own dials.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::CertifiedKey;

use super::files::{self, Authorities, Source};
use super::protocol::{client_config, provider};
use super::verifier::{Names, Trust, Verifier};
use crate::endpoint::socket_names;
use crate::file::{Reader, read_file};
use crate::url::Url;

/// What is checked of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCheck {
    /// Only that the server holds its key.
    Nothing,
    /// The certificate chain but not the host name, as with PostgreSQL's `sslmode=verify-ca`.
    Chain,
    /// The certificate chain and the host name.
    ChainAndName,
}

/// What the TLS flags of a tool ask for.
#[derive(Debug)]
pub struct TlsFlags {
    /// The CAs; those of the system if there is no file.
    pub ca: Option<Source>,
    /// The client's certificate and its key.
    pub own: Option<(Source, Source)>,
    /// What is checked.
    pub check: ServerCheck,
    /// The name that a server must have in place of its host.
    pub domain: Option<String>,
}

/// The contents of the files of [`TlsFlags`].
pub struct ToolTls<'a> {
    flags: &'a TlsFlags,
    ca: Option<Arc<Authorities>>,
    key: Option<Arc<CertifiedKey>>,
}

impl TlsFlags {
    /// Reads the files.
    ///
    /// # Errors
    /// The flag, the file, the cause and the next step.
    pub fn load(&self, read: Reader) -> Result<ToolTls<'_>, String> {
        let ca = self.ca.as_ref().map(|ca| files::authorities(ca, read)).transpose()?;
        let own = self.own.as_ref().map(|(chain, key)| files::key_pair(chain, key, read));
        Ok(ToolTls { flags: self, ca: ca.map(Arc::new), key: own.transpose()?.map(|it| it.key) })
    }
}

impl ToolTls<'_> {
    /// The configuration for gRPC to the member at `url`.
    #[must_use]
    pub fn grpc_config(&self, url: &Url) -> Arc<ClientConfig> {
        let names = self.flags.domain.clone().map_or_else(|| socket_names(url), |name| vec![name]);
        let mut config = self.config(names);
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }

    /// Builds the rustls configuration. Unless `names` is empty, the server's certificate must be
    /// valid for one of them instead of for the dialed host.
    fn config(&self, names: Vec<String>) -> ClientConfig {
        let trust = self.ca.clone().map_or(Trust::System, Trust::File);
        let (trust, instead_of_host) = match self.flags.check {
            ServerCheck::Nothing => (Trust::Anyone, None),
            ServerCheck::Chain => (trust, Some(Vec::new())),
            ServerCheck::ChainAndName => (trust, Some(names).filter(|names| !names.is_empty())),
        };
        let names = Arc::new(Names { instead_of_host, ..Names::default() });
        let verifier = Arc::new(Verifier { trust, revoked: None, names });
        client_config(provider().into(), rustls::ALL_VERSIONS, self.key.clone(), verifier)
    }
}

/// The configuration for a server that is no member, without ALPN. The arguments are those of
/// [`TlsFlags`].
///
/// # Errors
/// The flag, the file, the cause and the next step.
pub fn tool_config(
    check: ServerCheck,
    ca: Option<&Source>,
    own: Option<(&Source, &Source)>,
) -> Result<ClientConfig, String> {
    let own = own.map(|(chain, key)| (chain.clone(), key.clone()));
    let flags = TlsFlags { ca: ca.cloned(), own, check, domain: None };
    Ok(flags.load(read_file)?.config(Vec::new()))
}
