//! Opens the listener of a URL, by binding its address or by taking over an inherited socket.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use ringbolt_io::net::{InheritedSocket, ListenOptions};
use ringbolt_io::{Address, ClientAddress, Io, Listener, Stream, WarningLimiter, error_text};

use super::activation;
use super::limits::{BIND_PAUSE, BIND_TIME_MAX, REJECTION_LOG_INTERVAL};
use crate::config::Config;
use crate::config::url::Url;
use crate::log;
use crate::net::unix_access::{Decision, SocketUse, UnixAccess};
use crate::process::fatal::{Kind, Refusal};
use crate::rpc::ClientInfo;

/// What every shard needs to open its listeners.
#[derive(Clone)]
pub struct Binder {
    clients: Policy,
    peers: Policy,
    inherited: Vec<(Url, InheritedSocket)>,
}

/// How the sockets of one use are opened, and whom they admit.
#[derive(Clone)]
struct Policy {
    options: ListenOptions,
    access: Arc<UnixAccess>,
}

/// A listening socket.
pub struct BoundListener {
    /// The URL from the configuration, with the real port if that has port 0.
    pub url: Url,
    /// The configuration has port 0, so the kernel has chosen the port.
    pub has_chosen_port: bool,
    /// Whether this TLS listener also serves plaintext, because its address is listed with both
    /// kinds of URL.
    pub admits_plaintext: bool,
    io: Io,
    listener: Listener,
    /// Who may connect, if this is a Unix socket.
    access: Option<Arc<UnixAccess>>,
    warnings: WarningLimiter,
}

impl Binder {
    /// Resolves the names in the socket rules and finds the inherited sockets. Blocks.
    ///
    /// # Errors
    /// A rule or an inherited socket cannot be used.
    pub fn new(config: &Config) -> Result<Binder, Refusal> {
        let sockets = &config.sockets;
        let policy = |socket_use, mode, socket_owner| {
            let access =
                UnixAccess::resolve(config, socket_use).map_err(|it| Kind::Settings.failed(it))?;
            access.hidden_sockets(config).iter().for_each(log::write);
            let options = ListenOptions {
                reuse_port: sockets.reuse_port,
                reuse_address: sockets.reuse_address,
                socket_mode: Some(mode),
                socket_owner,
                inherited: None,
            };
            Ok(Policy { options, access: Arc::new(access) })
        };
        Ok(Binder {
            clients: policy(SocketUse::Clients, sockets.unix_mode, sockets.unix_owner)?,
            peers: policy(SocketUse::Peers, sockets.peer_unix_mode, None)?,
            inherited: activation::sockets(config).map_err(|error| Kind::Listen.failed(error))?,
        })
    }

    /// Binds a URL. An address that is in use is retried briefly: after `kill -9`, the kernel may
    /// still be tearing down the old process's io_uring instances, which keep its sockets open.
    ///
    /// # Errors
    /// Go's text, such as `listen tcp 127.0.0.1:2379: bind: address already in use`, followed by a
    /// hint. `flag` is the flag that named the URL.
    pub async fn bind(
        &self,
        io: &Io,
        url: &Url,
        socket_use: SocketUse,
        flag: &str,
    ) -> Result<BoundListener, String> {
        let policy = if socket_use == SocketUse::Peers { &self.peers } else { &self.clients };
        let address = url.listen_address().map_err(|error| format!("{error}; correct {flag}"))?;
        let inherited = self.inherited.iter().find(|(matched, _)| matched == url);
        let inherited = inherited.map(|(_, socket)| socket.clone());
        let options = ListenOptions { inherited, ..policy.options.clone() };
        let deadline = io.now() + BIND_TIME_MAX;
        let listener = loop {
            match io.listen(&address, &options) {
                Ok(listener) => break listener,
                Err(error) if error.kind() == ErrorKind::AddrInUse && io.now() < deadline => {
                    io.sleep(BIND_PAUSE).await;
                }
                Err(error) => {
                    let network = if url.is_unix() { "unix" } else { "tcp" };
                    let hint = bind_hint(&error, &address, &address.to_string(), flag);
                    let cause = error_text(&error);
                    return Err(format!("listen {network} {address}: bind: {cause}{hint}"));
                }
            }
        };
        let chosen = match (&address, listener.address()) {
            (Address::Tcp(asked), Address::Tcp(real)) if asked.port() == 0 => Some(real),
            _ => None,
        };
        Ok(BoundListener {
            url: chosen
                .map_or_else(|| url.clone(), |real| Url { host: real.to_string(), ..url.clone() }),
            has_chosen_port: chosen.is_some(),
            admits_plaintext: false,
            io: io.clone(),
            listener,
            access: url.is_unix().then(|| policy.access.clone()),
            warnings: WarningLimiter::new(),
        })
    }
}

impl BoundListener {
    /// Waits for the next connection that the socket rules admit. Others are closed unread.
    ///
    /// # Errors
    /// As [`Listener::accept`].
    pub async fn accept(&self) -> io::Result<(Stream, ClientAddress)> {
        loop {
            let (stream, client) = self.listener.accept().await?;
            match self.decide(&client) {
                Decision::Admit(_) => return Ok((stream, client)),
                Decision::Reject => self.log_rejection(&client),
            }
        }
    }

    /// Returns the identity of an accepted client, with the etcd user of its rule.
    pub fn identify(&self, client: ClientAddress) -> ClientInfo {
        let socket_user = match self.decide(&client) {
            Decision::Admit(user) => user.map(str::to_owned),
            Decision::Reject => None,
        };
        ClientInfo { socket_user, ..ClientInfo::from(client) }
    }

    fn decide(&self, client: &ClientAddress) -> Decision<'_> {
        self.access.as_ref().map_or(Decision::Admit(None), |access| access.decide(client))
    }

    fn log_rejection(&self, client: &ClientAddress) {
        if self.warnings.admits("rejected", self.io.now(), REJECTION_LOG_INTERVAL) {
            let flag = self.access.as_ref().map_or("", |access| access.flag());
            let error = format!("no rule names its user or one of its groups; add one to {flag}");
            let fields =
                vec![("remote-addr", client.name.as_str().into()), ("error", error.into())];
            log::warn("rejected a connection on a Unix socket", fields);
        }
    }
}

/// The hint for a failed bind: a command that shows the cause, and the flag to change.
fn bind_hint(error: &io::Error, address: &Address, shown: &str, flag: &str) -> String {
    let shown = ringbolt_connect::text::shell_word(shown);
    let diagnosis = match (error.kind(), address) {
        // A custom error means that the socket was created but its owner could not be changed.
        (ErrorKind::PermissionDenied, Address::Unix(_)) if error.get_ref().is_some() => {
            return "; a process can assign a socket only to its own groups (list them with: id); \
                    choose another owner with --unix-socket-owner"
                .to_owned();
        }
        (ErrorKind::AddrInUse, Address::Tcp(address)) => {
            format!("; see who holds it with: ss -ltnp 'sport = :{}'", address.port())
        }
        (ErrorKind::AddrInUse, Address::Unix(_)) => {
            let (socket, other) = (format!("ss -lxp src {shown}"), format!("ls -l {shown}"));
            format!("; see who holds it with: {socket} (if it is not a socket: {other})")
        }
        (ErrorKind::AddrInUse, Address::Abstract(_)) => {
            format!("; see who holds it with: ss -lxp src {shown}")
        }
        (ErrorKind::AddrNotAvailable, _) => {
            "; see the addresses of this machine with: ip -brief address".to_owned()
        }
        (ErrorKind::PermissionDenied, Address::Tcp(_)) => {
            "; see the first unprivileged port with: sysctl net.ipv4.ip_unprivileged_port_start"
                .to_owned()
        }
        (ErrorKind::NotFound | ErrorKind::PermissionDenied, Address::Unix(path)) => {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let parent = ringbolt_connect::file::quoted(parent.unwrap_or(Path::new(".")));
            format!("; see its directory with: ls -ld {parent}")
        }
        _ => String::new(),
    };
    format!("{diagnosis}; or choose another address with {flag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failed `chown` of a Unix socket and a denied directory both yield `PermissionDenied`, but
    /// a hint about the directory is irrelevant if `chown` failed.
    #[test]
    fn a_denied_owner_and_a_denied_directory_get_different_hints() {
        let address = Address::Unix("/run/s".into());
        let next = |error| bind_hint(&error, &address, "/run/s", "--listen-client-urls");
        let directory = next(io::Error::from(ErrorKind::PermissionDenied));
        let hint = "; see its directory with: ls -ld /run; or choose another address with ";
        assert_eq!(directory, format!("{hint}--listen-client-urls"));
        let owner = next(io::Error::new(ErrorKind::PermissionDenied, "cannot give the socket"));
        assert!(owner.ends_with("another owner with --unix-socket-owner"), "{owner}");
    }

    #[test]
    fn the_commands_of_a_hint_quote_their_paths() {
        let address = Address::Unix("/a b/s".into());
        let hint = |kind: ErrorKind| bind_hint(&kind.into(), &address, "/a b/s", "--flag");
        assert!(hint(ErrorKind::NotFound).contains("ls -ld '/a b'"));
        assert!(hint(ErrorKind::AddrInUse).contains("ls -l '/a b/s'"));
    }
}
