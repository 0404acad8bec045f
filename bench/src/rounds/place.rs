//! The ports and the directory in which one cluster after another is started.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Instant;

use crate::driver::check_interrupt;
use crate::limits::{MEMBER_POLL_INTERVAL, PORT_RELEASE_TIME_MAX};
use crate::server::cluster::{Cluster, Layout, Leader, PORTS_PER_MEMBER};
use crate::server::scratch::sync_file_system;
use crate::server::{HTTP_PORT_OFFSET, launcher};

/// The types of tmpfs and ramfs in statfs(2).
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Starts a cluster in the place of the previous one, and waits until it has a leader.
pub fn start_cluster(layout: Layout) -> io::Result<(Cluster, Leader)> {
    wait_for_ports(&layout)?;
    // Deleting the previous server's files leaves work for the disk.
    layout.directory.parent().map_or(Ok(()), sync_file_system)?;
    let mut cluster = Cluster::spawn(layout)?;
    let leader = cluster.wait_for_leader();
    check_interrupt()?;
    let leader = leader.map_err(|error| cluster.explain(&error))?;
    Ok((cluster, leader))
}

/// Fails if a cluster's ports stay in use. io_uring closes the sockets of a process a moment after
/// its exit.
pub fn wait_for_ports(layout: &Layout) -> io::Result<()> {
    wait_until_free(|| {
        if layout.profile.has_http_port || layout.profile.peer_delay.is_some() {
            check_ports(layout.port + HTTP_PORT_OFFSET, layout.members)?;
        }
        check_ports(layout.port, layout.members)
    })
}

/// The first success counts. If another thread starts a process, that holds the sockets of the
/// check until its `exec`, and a further check would find their ports in use.
fn wait_until_free(mut check: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let begin = Instant::now();
    loop {
        let result = check();
        if result.is_ok() || begin.elapsed() >= PORT_RELEASE_TIME_MAX {
            return result;
        }
        std::thread::sleep(MEMBER_POLL_INTERVAL);
    }
}

/// Fails if another process listens on one of a cluster's ports.
fn check_ports(first: u16, members: u16) -> io::Result<()> {
    for port in first..first + members * PORTS_PER_MEMBER {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
            io::Error::other(format!("cannot use port {port}: {error}; choose another --port"))
        })?;
    }
    Ok(())
}

/// Returns warnings about the file system and the environment.
pub fn surroundings(directory: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    let kind = rustix::fs::statfs(directory).ok().and_then(|it| u32::try_from(it.f_type).ok());
    if kind.is_some_and(|kind| MEMORY_FILE_SYSTEMS.contains(&kind)) {
        let text = "the data is on tmpfs or ramfs, where a sync costs nothing and nothing is \
                    durable; name a disk with --directory";
        warnings.push(text.to_owned());
    }
    for name in launcher::withheld_variables() {
        warnings.push(format!("the variable {name:?} is not passed on to the servers"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
        let port = listener.local_addr().expect("an address").port();
        let error = check_ports(port, 1).expect_err("in use").to_string();
        assert!(error.starts_with(&format!("cannot use port {port}")), "{error}");
    }

    #[test]
    fn ports_that_were_found_free_are_not_checked_again() {
        let in_use = || Err(io::ErrorKind::AddrInUse.into());
        let mut results = [in_use(), Ok(()), in_use()].into_iter();
        assert!(wait_until_free(|| results.next().expect("a result")).is_ok());
    }
}
