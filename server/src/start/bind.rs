//! Binds a listen URL.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use ringbolt_io::net::ListenOptions;
use ringbolt_io::{Address, Io, Listener, error_text};

use super::limits::{BIND_PAUSE, BIND_TIME_MAX};
use crate::config::SocketConfig;
use crate::config::url::{BindAddress, Url};

/// A listening socket.
pub struct BoundListener {
    /// The URL from the configuration.
    pub url: Url,
    pub(super) listener: Listener,
}

/// Binds a URL. An address that is in use is retried briefly: after `kill -9`, the kernel may still
/// be tearing down the old process's io_uring instances, which keep its sockets open.
///
/// # Errors
/// Go's text, such as `listen tcp 127.0.0.1:2379: bind: address already in use`, followed by a
/// hint. `flag` is the flag that named the URL.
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
        inherited: None,
    };
    let (address, network, shown) = match url.bind_address() {
        BindAddress::Tcp(host, port) => {
            let ip = if host == "localhost" {
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            } else {
                host.parse().map_err(|_| {
                    format!("listen tcp: {host} is not an IP address; correct {flag}")
                })?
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
                let hint = bind_hint(&error, &address, &shown, flag);
                return Err(format!(
                    "listen {network} {shown}: bind: {}{hint}",
                    error_text(&error)
                ));
            }
        }
    }
}

/// The hint for a failed bind: a command that shows the cause, and the flag to change.
fn bind_hint(error: &io::Error, address: &Address, shown: &str, flag: &str) -> String {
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
            let parent = parent.unwrap_or(Path::new(".")).display();
            format!("; see its directory with: ls -ld {parent}")
        }
        _ => String::new(),
    };
    format!("{diagnosis}; or choose another address with {flag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both errors are `PermissionDenied`, but the directory is irrelevant if `chown` failed.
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
