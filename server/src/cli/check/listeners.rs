//! Finds the listen URLs that a start could not bind.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use ringbolt_io::Address;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capabilities};

use crate::config::limits::SOCKET_PATH_BYTES_MAX;
use crate::config::notice::Notice;
use crate::config::url::Url;
use crate::config::{Config, resolve_path};

/// Checks what would fail on any machine.
///
/// # Errors
/// The cause and the next step.
pub fn check(config: &Config) -> Result<(), String> {
    let urls: Vec<&Url> = config.listen_urls().collect();
    for (index, url) in urls.iter().enumerate() {
        let address = url.listen_address().map_err(|error| format!("{error}; correct {url}"))?;
        let may_share = config.sockets.reuse_port && !url.is_unix();
        let overlaps = |other: &&&Url| other.bind_address().overlaps(&url.bind_address());
        if let Some(other) = urls[..index].iter().find(overlaps).filter(|_| !may_share) {
            return Err(format!("{other} and {url} listen on the same address; change one"));
        }
        let max = SOCKET_PATH_BYTES_MAX;
        if matches!(address, Address::Unix(path) if path.as_os_str().len() > max) {
            return Err(format!("{url}: a socket's path has at most {max} bytes; shorten it"));
        }
    }
    Ok(())
}

/// Warns of what would fail here and now. These are no errors, because the settings may be meant
/// for another machine or user, and a service manager often prepares the sockets.
pub fn warnings(config: &Config) -> Vec<Notice> {
    let warning = |url: &Url| {
        let text = match url.listen_address().ok()? {
            Address::Tcp(address) => of_ip(address.ip()).or_else(|| of_port(address.port()))?,
            Address::Unix(path) => of_socket_file(&resolve_path(&path), config)?,
            Address::Abstract(_) => return None,
        };
        Some(Notice::warn(text, vec![("url", url.to_string().into())]))
    };
    config.listen_urls().filter_map(warning).collect()
}

/// Only a bind obeys all of the kernel's rules, such as `ip_nonlocal_bind`. A UDP socket on a
/// random port cannot get in the way of a server.
fn of_ip(ip: IpAddr) -> Option<&'static str> {
    let error = UdpSocket::bind(SocketAddr::new(ip, 0)).err()?;
    let is_foreign = matches!(error.kind(), ErrorKind::AddrNotAvailable | ErrorKind::InvalidInput)
        || Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT);
    (is_foreign && !ip.is_unspecified()).then_some(
        "this machine cannot listen on the address of a URL, so a start here fails; use one that \
         `ip -brief address` lists, or 0.0.0.0, and only advertise a public address",
    )
}

fn of_port(port: u16) -> Option<&'static str> {
    let first = std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").ok()?;
    let is_privileged = (1..first.trim().parse().ok()?).contains(&port);
    let may_bind = capabilities(None).ok()?.effective.contains(CapabilitySet::NET_BIND_SERVICE);
    (is_privileged && !may_bind).then_some(
        "this user may not listen on the port of a URL; use a higher port, or give the server the \
         capability CAP_NET_BIND_SERVICE",
    )
}

fn of_socket_file(path: &Path, config: &Config) -> Option<&'static str> {
    let directory = path.parent()?;
    if !directory.is_dir() {
        let is_created = resolve_path(&config.data_dir).starts_with(directory);
        return (!is_created)
            .then_some("the directory of a socket does not exist; create it before the start");
    }
    if path.metadata().is_ok_and(|file| !file.file_type().is_socket()) {
        return Some("the path of a socket is taken by another kind of file; choose another path");
    }
    access(directory, Access::WRITE_OK | Access::EXEC_OK).is_err().then_some(
        "this user may not create a socket in its directory; check as the server's user, or \
         choose another path",
    )
}
