//! Listeners: from URLs to bound sockets, and from sockets to connections.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use ringbolt_io::net::ListenOptions;
use ringbolt_io::{Address, Io, Listener, error_text};

use super::limits::{
    ACCEPT_PAUSE, BIND_PAUSE, BIND_TIME_MAX, FILES_RESERVED, KEYSPACE_FILES, SHARD_FILES,
};
use crate::config::SocketConfig;
use crate::config::url::{BindAddress, Url};
use crate::connection::Connection;
use crate::log;
use crate::relay::Placement;
use crate::rpc::{ClientInfo, ListenerContext};

/// A bound socket and what is served on it.
pub struct BoundListener {
    /// The URL it was asked for with.
    pub url: Url,
    listener: Listener,
}

/// Binds a URL. An address that is in use is tried again for a moment: after a kill -9 the system
/// still ends the old process's rings, and with them its sockets, when the next one starts.
///
/// # Errors
/// Go's text, `listen tcp 127.0.0.1:2379: bind: address already in use`, and behind it what to do:
/// `flag` is where the URL was asked for.
pub async fn bind(
    io: &Io,
    url: &Url,
    sockets: &SocketConfig,
    flag: &str,
) -> Result<BoundListener, String> {
    let options = ListenOptions {
        reuse_port: sockets.reuse_port,
        reuse_address: sockets.reuse_address,
        socket_mode: Some(sockets.unix_mode),
        socket_owner: sockets.unix_owner,
    };
    let (address, network, shown) = match url.bind_address() {
        BindAddress::Tcp(host, port) => {
            let ip = if host == "localhost" {
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            } else {
                host.parse()
                    .map_err(|_| format!("listen tcp: {host} is no IP address; correct {flag}"))?
            };
            let port = match port.as_str() {
                "" => 0,
                port => {
                    let wrong =
                        || format!("listen tcp: address {port}: invalid port; correct {flag}");
                    port.parse().map_err(|_| wrong())?
                }
            };
            let address = SocketAddr::new(ip, port);
            (Address::Tcp(address), "tcp", address.to_string())
        }
        BindAddress::Unix(path) => {
            let shown = path.display().to_string();
            (Address::Unix(path), "unix", shown)
        }
        BindAddress::Abstract(name) => {
            let shown = format!("@{name}");
            (Address::Abstract(name.into_bytes()), "unix", shown)
        }
    };
    let deadline = io.now() + BIND_TIME_MAX;
    loop {
        match io.listen(&address, &options) {
            Ok(listener) => return Ok(BoundListener { url: url.clone(), listener }),
            Err(error) if error.kind() == ErrorKind::AddrInUse && io.now() < deadline => {
                io.sleep(BIND_PAUSE).await;
            }
            Err(error) => {
                let next = bind_hint(&error, &address, &shown, flag);
                return Err(format!(
                    "listen {network} {shown}: bind: {}{next}",
                    error_text(&error)
                ));
            }
        }
    }
}

/// What to do about an address that cannot be had: the command that shows why, and the way round.
fn bind_hint(error: &io::Error, address: &Address, shown: &str, flag: &str) -> String {
    let why = match (error.kind(), address) {
        // Not the system's text but one of our own: the file is there, its owner was refused.
        (ErrorKind::PermissionDenied, Address::Unix(_)) if error.get_ref().is_some() => {
            return "; a process may give it to groups of its own only: see them with: id; or \
                    choose another owner with --unix-socket-owner"
                .to_owned();
        }
        (ErrorKind::AddrInUse, Address::Tcp(address)) => {
            format!("; see who holds it with: ss -ltnp 'sport = :{}'", address.port())
        }
        (ErrorKind::AddrInUse, Address::Unix(_)) => {
            let (socket, other) = (format!("ss -lxp src {shown}"), format!("ls -l {shown}"));
            format!("; see who holds it with: {socket} (where it is no socket: {other})")
        }
        (ErrorKind::AddrInUse, Address::Abstract(_)) => {
            format!("; see who holds it with: ss -lxp src {shown}")
        }
        (ErrorKind::AddrNotAvailable, _) => {
            "; see the addresses of this machine with: ip -brief address".to_owned()
        }
        (ErrorKind::PermissionDenied, Address::Tcp(_)) => {
            "; see which ports are free to all with: sysctl net.ipv4.ip_unprivileged_port_start"
                .to_owned()
        }
        (ErrorKind::NotFound | ErrorKind::PermissionDenied, Address::Unix(path)) => {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let parent = parent.unwrap_or(Path::new(".")).display();
            format!("; see its directory with: ls -ld {parent}")
        }
        _ => String::new(),
    };
    format!("{why}; or choose another address with {flag}")
}

/// Connections of one keyspace that may be open, where so many keyspaces and shards share the files
/// that the process may open.
#[must_use]
pub fn connections_max(files: u64, keyspaces: usize, shards: usize) -> usize {
    let files = usize::try_from(files).unwrap_or(usize::MAX);
    let reserved = FILES_RESERVED + shards * SHARD_FILES + keyspaces * KEYSPACE_FILES;
    // Where there are few, clients have half: most logs never have all their segments.
    let left = files.saturating_sub(reserved.min(files / 2).max(FILES_RESERVED));
    (left / keyspaces.max(1)).max(1)
}

/// Accepts until the task is dropped, which closes the listener.
pub async fn accept(io: Io, bound: BoundListener, context: ListenerContext, placement: Placement) {
    let mut has_warned = false;
    loop {
        has_warned &= placement.open() > placement.open_max / 8 * 7;
        if placement.open() >= placement.open_max && !std::mem::replace(&mut has_warned, true) {
            let fields = vec![
                ("address", bound.url.address().into()),
                ("connections", placement.open_max.into()),
            ];
            let why = "clients wait for others to go: no more connections fit the limit of open \
                       files";
            log::warn(why, fields);
        }
        while placement.open() >= placement.open_max {
            // Receipt: a connection has ended. Those of other shards ring no bell here.
            let _ended_or_not = io.timeout(ACCEPT_PAUSE, placement.local.freed.notified()).await;
        }
        // Bytes: a client comes.
        match bound.listener.accept().await {
            Ok((stream, client)) => {
                if let Some((stream, client)) = placement.place(stream, ClientInfo::from(client)) {
                    let connection = Connection::new(&io, stream, client, context.clone());
                    placement.local.clone().serve(&io, connection, || ());
                }
            }
            Err(error) => {
                let fields = vec![
                    ("address", bound.url.address().into()),
                    ("error", error_text(&error).into()),
                ];
                log::warn("could not accept a connection", fields);
                io.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::limits::WAL_SEGMENTS_MAX;

    use super::*;

    /// Clients that only stayed connected took the last files: a log that grew had none for its
    /// next segment, and every write waited for as long as they stayed.
    #[test]
    fn connections_leave_file_descriptors_for_the_wal() {
        for (files, keyspaces, shards) in [(1024, 1, 1), (20_000, 1, 2), (65_536, 9, 8)] {
            let most = connections_max(files, keyspaces, shards) * keyspaces;
            let left = usize::try_from(files).unwrap() - most;
            assert!(left >= 150 + keyspaces * WAL_SEGMENTS_MAX, "{left} of {files}");
        }
        assert!(connections_max(20_000, 1, 2) > 19_000);
        assert_eq!([400, 250, 150].map(|files| connections_max(files, 1, 1)), [200, 100, 1]);
    }

    /// A group that the process is not in was answered with a look at the socket's directory.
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
}
