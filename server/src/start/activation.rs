//! systemd's socket activation: finds the inherited sockets and matches them to the listen URLs.
//!
//! The URL still decides what a socket serves and whether it uses TLS, so `LISTEN_FDNAMES` is not
//! read. A URL without an inherited socket is bound as usual.

use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringbolt_io::net::InheritedSocket;
use ringbolt_io::{Address, error_text};

use crate::config::url::{BindAddress, Url};
use crate::config::{Config, resolve_path};
use crate::log;

/// The first inherited descriptor. Source: `sd_listen_fds(3)`.
const FIRST_DESCRIPTOR: RawFd = 3;

/// Returns each inherited socket with its listen URL.
///
/// # Errors
/// A socket cannot be used, matches no URL, or admits more than the settings allow. Starting
/// without it would leave its clients waiting forever.
pub fn sockets(config: &Config) -> Result<Vec<(Url, InheritedSocket)>, String> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let count = count(&variable("LISTEN_PID"), &variable("LISTEN_FDS"), std::process::id())?;
    let mut free: Vec<&Url> = config.listen_urls().collect();
    let mut matched = Vec::new();
    for descriptor in (FIRST_DESCRIPTOR..).take(count.into()) {
        let socket = InheritedSocket::new(descriptor).map_err(|error| {
            format!(
                "socket activation: descriptor {descriptor}: {}; the socket unit needs \
                 ListenStream= and Accept=no",
                error_text(&error)
            )
        })?;
        let address = socket.address();
        let url = take_match(&mut free, address).ok_or_else(|| {
            format!(
                "socket activation: no listen URL is left for {address}; add one, for example to \
                 --listen-client-urls, or remove the address from the socket unit"
            )
        })?;
        // Peer sockets are exempt, because they check each caller whatever the mode of the file.
        if let Address::Unix(path) = address
            && !config.listen_peer_urls.contains(url)
        {
            check_file(config, path)?;
        }
        log::info("using an inherited socket", vec![("url", url.to_string().into())]);
        matched.push((url.clone(), socket));
    }
    Ok(matched)
}

/// The number of inherited sockets. The variables may have been meant for a parent process.
fn count(listen_pid: &str, listen_fds: &str, own_pid: u32) -> Result<u16, String> {
    if listen_pid.parse() != Ok(own_pid) || listen_fds.is_empty() {
        return Ok(0);
    }
    listen_fds.parse().map_err(|_| {
        format!("socket activation: LISTEN_FDS={listen_fds:?} is not a count of sockets; unset it")
    })
}

/// Removes and returns the URL that is closest to `address`.
fn take_match<'a>(free: &mut Vec<&'a Url>, address: &Address) -> Option<&'a Url> {
    let is_exact = |url: &&Url| url.listen_address().as_ref() == Ok(address);
    let exact = free.iter().position(is_exact);
    let index = exact.or_else(|| free.iter().position(|url| is_equivalent(url, address)))?;
    Some(free.remove(index))
}

fn is_equivalent(url: &Url, address: &Address) -> bool {
    match (url.listen_address(), address) {
        (Ok(Address::Tcp(ours)), Address::Tcp(theirs)) if ours.port() == theirs.port() => {
            let is_localhost =
                matches!(url.bind_address(), BindAddress::Tcp(host, _) if host == "localhost");
            let (ours, theirs) = (ours.ip().to_canonical(), theirs.ip().to_canonical());
            ours == theirs
                || (ours.is_unspecified() && theirs.is_unspecified())
                || (is_localhost && theirs == IpAddr::V6(Ipv6Addr::LOCALHOST))
        }
        (Ok(Address::Unix(ours)), Address::Unix(theirs)) => {
            resolve_path(&ours) == resolve_path(theirs)
        }
        _ => false,
    }
}

/// Checks that an inherited socket file has the configured mode and owner. The file belongs to the
/// service manager, so they are not changed.
fn check_file(config: &Config, path: &Path) -> Result<(), String> {
    let (sockets, shown) = (&config.sockets, path.display());
    let has_mode = config.settings.is_set("unix-socket-mode");
    let file = match path.metadata() {
        Ok(file) => file,
        // A sandbox may hide the file from the service.
        Err(_) if !has_mode && sockets.unix_owner.is_none() => return Ok(()),
        Err(error) => {
            return Err(format!(
                "socket activation: {shown}: {}; remove --unix-socket-mode and \
                 --unix-socket-owner, and set both in the socket unit",
                error_text(&error)
            ));
        }
    };
    let mode = file.mode() & 0o777;
    if has_mode && mode != sockets.unix_mode {
        return Err(format!(
            "socket activation: {shown} has mode {mode:04o}, not that of --unix-socket-mode; set \
             SocketMode={:04o} in the socket unit",
            sockets.unix_mode
        ));
    }
    let (uid, gid) = sockets.unix_owner.unwrap_or_default();
    if uid.is_some_and(|uid| uid != file.uid()) || gid.is_some_and(|gid| gid != file.gid()) {
        return Err(format!(
            "socket activation: {shown} belongs to {}:{}, not to --unix-socket-owner; set \
             SocketUser= and SocketGroup= in the socket unit",
            file.uid(),
            file.gid()
        ));
    }
    if mode & 0o002 != 0 && !has_mode && sockets.unix_allow.is_empty() {
        let text = "every local user can reach an inherited socket; set SocketMode= in the socket \
             unit, or name those who may with --unix-allow";
        log::warn(text, vec![("path", shown.to_string().into())]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Variables that were set for another process are ignored.
    #[test]
    fn only_the_named_process_inherits() {
        assert_eq!(count("7", "2", 7), Ok(2));
        for (pid, descriptors) in [("8", "2"), ("", "2"), ("7", ""), ("x", "x")] {
            assert_eq!(count(pid, descriptors, 7), Ok(0));
        }
        assert!(count("7", "-1", 7).is_err());
    }

    /// A socket takes the URL with its address, and each URL is taken once. A socket on all
    /// addresses never stands in for a URL that names one.
    #[test]
    fn sockets_are_matched_by_address() {
        let urls = "http://0.0.0.0:1,http://[::]:1,https://0.0.0.0:2,http://localhost:3,\
                    http://127.0.0.1:4,unix:///run/./a,unixs://@b";
        let urls = Url::parse_list(urls).unwrap();
        let mut free: Vec<&Url> = urls.iter().collect();
        let tcp = |text: &str| Address::Tcp(text.parse().unwrap());
        for (address, url) in [
            (tcp("[::]:1"), Some("http://[::]:1")),
            (tcp("0.0.0.0:1"), Some("http://0.0.0.0:1")),
            (tcp("0.0.0.0:1"), None),
            (tcp("[::]:2"), Some("https://0.0.0.0:2")),
            (tcp("[::1]:3"), Some("http://localhost:3")),
            (tcp("[::]:4"), None),
            (tcp("[::1]:4"), None),
            (Address::Unix("b".into()), None),
            (Address::Unix("/run/x/../a".into()), Some("unix:///run/./a")),
            (Address::Abstract(b"b".to_vec()), Some("unixs://@b")),
        ] {
            let taken = take_match(&mut free, &address).map(Url::to_string);
            assert_eq!(taken.as_deref(), url, "{address}");
        }
    }
}
