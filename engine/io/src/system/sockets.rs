//! Socket setup shared by the real drivers: creating, binding, and identifying accepted clients.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, TcpKeepalive, Type};

use crate::limits::{LISTEN_BACKLOG, TCP_KEEPALIVE, UNIX_SEND_BUFFER_BYTES};
use crate::net::{Address, ClientAddress, ListenOptions, Segments, SocketBuffers};

const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);

/// A congestion control algorithm that does not pace its sends.
const UNPACED_CONGESTION_CONTROL: &[u8] = b"reno";

/// Whether a socket is in blocking mode. epoll needs non-blocking sockets. io_uring needs blocking
/// streams: it does the waiting itself, but fails with EAGAIN on a non-blocking socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocking {
    Yes,
    No,
}

/// A bound and listening socket.
pub(crate) struct Bound {
    pub(crate) socket: Socket,
    pub(crate) address: Address,
    /// The socket file to remove on close, for a Unix socket with a path.
    pub(crate) file: Option<SocketFile>,
}

/// A socket file that this process created. The device and inode distinguish it from a file that
/// has since replaced it.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    fn of(path: &Path) -> io::Result<SocketFile> {
        let metadata = fs::symlink_metadata(path)?;
        let (device, inode) = (metadata.dev(), metadata.ino());
        Ok(SocketFile { path: path.to_path_buf(), device, inode })
    }

    /// Removes the file, unless another file has replaced it.
    pub(crate) fn remove(&self) {
        if crate::process::keeps_files() {
            return;
        }
        let ours = fs::symlink_metadata(&self.path)
            .is_ok_and(|now| (now.dev(), now.ino()) == (self.device, self.inode));
        if ours && let Err(error) = fs::remove_file(&self.path) {
            let path = self.path.display();
            let error = crate::error_text(&error);
            tracing::warn!(%error, %path, "failed to remove a socket file");
        }
    }
}

/// Creates, binds and starts a listening socket, or takes over an inherited one.
pub(crate) fn listen(
    address: &Address,
    options: &ListenOptions,
    blocking: Blocking,
) -> io::Result<Bound> {
    if let Some(inherited) = &options.inherited {
        let socket = inherited.open()?;
        socket.set_nonblocking(blocking == Blocking::No)?;
        return Ok(Bound { socket, address: inherited.address().clone(), file: None });
    }
    let (socket, target) = listening_socket(address, blocking)?;
    match address {
        Address::Tcp(_) => {
            if options.reuse_port {
                socket.set_reuse_port(true)?;
            }
            // Always set SO_REUSEADDR. Otherwise the previous run's connections in TIME_WAIT would
            // keep a restarted server from binding its port. A live listener still blocks the bind.
            socket.set_reuse_address(true)?;
            socket.bind(&target)?;
        }
        Address::Abstract(_) => socket.bind(&target)?,
        Address::Unix(path) => bind_file(&socket, &target, path)?,
    }
    let file = match address {
        Address::Unix(path) => Some(SocketFile::of(path)?),
        _ => None,
    };
    let ready = set_owner_and_mode(address, options).and_then(|()| socket.listen(LISTEN_BACKLOG));
    if let Err(error) = ready {
        if let Some(file) = file {
            file.remove();
        }
        return Err(error);
    }
    let address = match address {
        Address::Tcp(_) => match socket.local_addr()?.as_socket() {
            Some(bound) => Address::Tcp(bound),
            None => address.clone(),
        },
        _ => address.clone(),
    };
    Ok(Bound { socket, address, file })
}

/// Creates a listener's socket and returns the address to bind. An IPv4 or IPv6 wildcard means
/// dual-stack, as in Go's net package and therefore etcd. Without IPv6 support, `0.0.0.0` binds
/// IPv4 only.
fn listening_socket(address: &Address, blocking: Blocking) -> io::Result<(Socket, SockAddr)> {
    if let Address::Tcp(requested) = address
        && requested.ip().is_unspecified()
    {
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, requested.port()));
        if let Ok(socket) = new_socket(&Address::Tcp(both), blocking)
            && socket.set_only_v6(false).is_ok()
        {
            return Ok((socket, both.into()));
        }
    }
    Ok((new_socket(address, blocking)?, socket_address(address)?))
}

/// Sets the owner and mode of a socket file. Called before `listen`, so no client can connect yet.
fn set_owner_and_mode(address: &Address, options: &ListenOptions) -> io::Result<()> {
    let Address::Unix(path) = address else { return Ok(()) };
    if let Some((user, group)) = options.socket_owner {
        std::os::unix::fs::lchown(path, user, group).map_err(|error| {
            let user = user.map_or_else(String::new, |id| id.to_string());
            let group = group.map_or_else(String::new, |id| format!(":{id}"));
            let why = crate::error_text(&error);
            let text = format!("cannot give the socket file to {user}{group}: {why}");
            io::Error::new(error.kind(), text)
        })?;
    }
    if let Some(mode) = options.socket_mode {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Binds to a path, replacing a stale socket file. A socket with a live listener, or a file of
/// another type, causes `AddrInUse`.
fn bind_file(socket: &Socket, target: &SockAddr, path: &Path) -> io::Result<()> {
    match socket.bind(target) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            // The file has just been removed: its owner is exiting, and a retry will succeed.
            let Ok(found) = fs::symlink_metadata(path) else { return Err(error) };
            let is_socket = found.file_type().is_socket();
            if !is_socket || !is_stale(target) {
                return Err(error);
            }
            fs::remove_file(path)?;
            socket.bind(target)
        }
        other => other,
    }
}

/// Only a refused connection proves that there is no listener. EAGAIN means a live listener with a
/// full backlog.
fn is_stale(target: &SockAddr) -> bool {
    let Ok(probe) = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None) else {
        return false;
    };
    let refused = io::ErrorKind::ConnectionRefused;
    probe.connect(target).is_err_and(|error| error.kind() == refused)
}

/// Creates a close-on-exec stream socket for `address`. TCP sockets get TCP_NODELAY and keepalive
/// probes (15 s, as in Go's net package and therefore etcd). Accepted sockets inherit both from
/// their listener (`tcp(7)`).
pub(crate) fn new_socket(address: &Address, blocking: Blocking) -> io::Result<Socket> {
    let domain = match address {
        Address::Tcp(address) => Domain::for_address(*address),
        Address::Unix(_) | Address::Abstract(_) => Domain::UNIX,
    };
    let kind = match blocking {
        Blocking::Yes => Type::STREAM,
        Blocking::No => Type::STREAM.nonblocking(),
    };
    let socket = Socket::new(domain, kind, None)?;
    if let Address::Tcp(_) = address {
        tune_tcp(&socket)?;
    }
    Ok(socket)
}

fn tune_tcp(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&KEEPALIVE)
}

/// Converts an `Address` to a `sockaddr`.
pub(crate) fn socket_address(address: &Address) -> io::Result<SockAddr> {
    match address {
        Address::Tcp(address) => Ok(SockAddr::from(*address)),
        Address::Unix(path) => {
            if path.as_os_str().is_empty() || path.as_os_str().as_bytes()[0] == 0 {
                let text = "a socket path must not be empty or begin with a zero byte";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            SockAddr::unix(path)
        }
        Address::Abstract(name) => {
            let mut bytes = Vec::with_capacity(name.len() + 1);
            bytes.push(0);
            bytes.extend_from_slice(name);
            SockAddr::unix(OsStr::from_bytes(&bytes))
        }
    }
}

/// Tunes an accepted socket and identifies its client.
pub(crate) fn prepare_accepted(socket: &Socket, listener: &Address) -> ClientAddress {
    match listener {
        Address::Tcp(_) => {
            // An inherited listener was not tuned. If this fails, the connection is already gone.
            if socket.tcp_nodelay().is_ok_and(|is_set| !is_set) {
                let _ = tune_tcp(socket);
            }
            let name = match socket.peer_addr().ok().and_then(|address| address.as_socket()) {
                Some(address) => {
                    let ip = address.ip().to_canonical();
                    disable_pacing_if_local(socket, ip);
                    match ip {
                        // Show IPv4 clients of a dual-stack listener with a plain IPv4 address.
                        IpAddr::V4(_) => SocketAddr::from((ip, address.port())).to_string(),
                        IpAddr::V6(_) => address.to_string(),
                    }
                }
                None => "gone".to_owned(),
            };
            ClientAddress { name, credentials: None, groups: Vec::new() }
        }
        Address::Unix(_) | Address::Abstract(_) => {
            // A failure affects only performance.
            let _ = socket.set_send_buffer_size(UNIX_SEND_BUFFER_BYTES);
            let credentials = credentials(socket.as_fd());
            let name = match credentials {
                Some((process, user, _)) => format!("{listener} (pid {process}, uid {user})"),
                None => listener.to_string(),
            };
            ClientAddress { name, credentials, groups: supplementary_groups(socket.as_fd()) }
        }
    }
}

/// Tunes a dialed socket like an accepted one.
pub(crate) fn prepare_connected(socket: &Socket) {
    match socket.peer_addr().ok().and_then(|address| address.as_socket()) {
        Some(address) => disable_pacing_if_local(socket, address.ip().to_canonical()),
        // A Unix socket. A failure affects only performance.
        None => drop(socket.set_send_buffer_size(UNIX_SEND_BUFFER_BYTES)),
    }
}

/// Switches to Reno within this host. There is no congestion to control, and if the
/// default algorithm paces sends (BBR), its timers cost more than the sends. Every kernel offers
/// Reno to every process, and a failure affects only performance.
fn disable_pacing_if_local(socket: &Socket, remote_ip: IpAddr) {
    let own = socket.local_addr().ok().and_then(|address| address.as_socket());
    if remote_ip.is_loopback() || own.is_some_and(|own| own.ip().to_canonical() == remote_ip) {
        let _ = socket.set_tcp_congestion(UNPACED_CONGESTION_CONTROL);
    }
}

/// Measures the buffers of a socket (SO_MEMINFO, Linux 4.12; the fields are in `sock_diag(7)`).
pub(crate) fn buffers(socket: &Socket) -> SocketBuffers {
    const SO_MEMINFO: libc::c_int = 55;
    let mut fields = [0_u32; 6];
    let mut length = libc::socklen_t::try_from(size_of_val(&fields)).unwrap_or(0);
    // SAFETY: the pointer refers to `length` writable bytes. A failure leaves them zero.
    // JUSTIFICATION: neither rustix nor socket2 wraps this option.
    unsafe {
        let into = fields.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, SO_MEMINFO, into, &raw mut length);
    }
    // A Unix socket counts what it has sent as allocated, and a TCP socket as queued.
    let [receive_bytes, _, allocated, _, _, queued] = fields.map(|bytes| bytes as usize);
    SocketBuffers { receive_bytes, send_bytes: allocated.max(queued) }
}

/// Counts the segments of a TCP socket (TCP_INFO, `tcp(7)`). The handshake has brought at least
/// one, so a count of zero means another kind of socket, or a sandbox that leaves the field empty.
pub(crate) fn segments(socket: &Socket) -> Option<Segments> {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the pointer refers to `length` writable bytes, and any bytes are a valid `tcp_info`.
    // A failure leaves them zero.
    // JUSTIFICATION: neither rustix nor socket2 wraps this option.
    let info = unsafe {
        let (number, into) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
        libc::getsockopt(number, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut length);
        info.assume_init()
    };
    let (received, unacknowledged) = (info.tcpi_segs_in.into(), info.tcpi_unacked.into());
    (received > 0).then_some(Segments { received, unacknowledged })
}

/// Returns the pid, uid and gid of a Unix socket's client (`unix(7)` SO_PEERCRED). The pid is 0 if
/// the client is in another PID namespace.
fn credentials(socket: BorrowedFd<'_>) -> Option<(i32, u32, u32)> {
    let mut found = MaybeUninit::<libc::ucred>::zeroed();
    let mut length = libc::socklen_t::try_from(size_of::<libc::ucred>()).ok()?;
    // SAFETY: the pointer refers to `length` writable bytes, and any bytes are a valid `ucred`.
    // JUSTIFICATION: rustix returns the pid as a non-zero type, but it can be zero here.
    let (code, found) = unsafe {
        let code = libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            found.as_mut_ptr().cast(),
            &raw mut length,
        );
        (code, found.assume_init())
    };
    (code == 0).then_some((found.pid, found.uid, found.gid))
}

/// Returns the supplementary groups of a Unix socket's client (SO_PEERGROUPS, Linux 4.13), or none
/// if the kernel does not tell.
fn supplementary_groups(socket: BorrowedFd<'_>) -> Vec<u32> {
    let mut groups: Vec<libc::gid_t> = Vec::new();
    loop {
        let Ok(mut length) = libc::socklen_t::try_from(size_of_val(&groups[..])) else {
            return Vec::new();
        };
        let (number, list) = (socket.as_raw_fd(), groups.as_mut_ptr().cast());
        // SAFETY: the pointer refers to `length` writable bytes, and any bytes are valid gids.
        // JUSTIFICATION: neither rustix nor socket2 has this option.
        let code = unsafe {
            libc::getsockopt(number, libc::SOL_SOCKET, libc::SO_PEERGROUPS, list, &raw mut length)
        };
        // With ERANGE the kernel reports the size of the list, which never changes.
        let count = length as usize / size_of::<libc::gid_t>();
        match code {
            0 => return groups,
            _ if count > groups.len() => groups.resize(count, 0),
            _ => return Vec::new(),
        }
    }
}

/// Whether an accept should simply be retried: it was interrupted, or that one connection failed
/// before it was accepted (`accept(2)`).
pub(crate) fn is_transient_accept_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ECONNABORTED | libc::EINTR | libc::EPROTO))
}

/// The error for an op that was cancelled or whose handle was closed.
pub(crate) fn cancelled() -> io::Error {
    io::Error::from_raw_os_error(libc::ECANCELED)
}

/// The error for an op on a handle that is not open.
pub(crate) fn bad_handle() -> io::Error {
    io::Error::from_raw_os_error(libc::EBADF)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    /// A local connection uses Reno, regardless of the system's default congestion control.
    #[test]
    fn connections_within_the_host_are_not_paced() {
        let any = Address::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let listener = listen(&any, &ListenOptions::default(), Blocking::Yes).expect("a free port");
        let Address::Tcp(address) = listener.address else { panic!("{:?}", listener.address) };
        let dialed = Socket::from(TcpStream::connect(address).expect("the listener is open"));
        let (accepted, _) = listener.socket.accept().expect("one client");
        prepare_accepted(&accepted, &any);
        prepare_connected(&dialed);
        for socket in [accepted, dialed] {
            let name = socket.tcp_congestion().expect("a TCP socket");
            assert!(name.starts_with(UNPACED_CONGESTION_CONTROL), "{name:?}");
        }
    }

    /// A Unix client is reported with the supplementary groups of its process.
    #[test]
    fn a_unix_client_has_its_groups() {
        let (ours, _theirs) = Socket::pair(Domain::UNIX, Type::STREAM, None).expect("a pair");
        let own = rustix::process::getgroups().expect("the call cannot fail");
        let own: Vec<u32> = own.iter().map(|group| group.as_raw()).collect();
        assert_eq!(prepare_accepted(&ours, &Address::Unix("s".into())).groups, own);
    }

    /// A failed chown is reported as such, not as a failure to bind the address.
    #[test]
    fn a_failed_chown_names_the_owner() {
        let options =
            ListenOptions { socket_owner: Some((None, Some(7))), ..ListenOptions::default() };
        let error = set_owner_and_mode(&Address::Unix("/nowhere/s".into()), &options)
            .expect_err("there is no file");
        let text = "cannot give the socket file to :7: no such file or directory";
        assert_eq!((error.kind(), error.to_string().as_str()), (io::ErrorKind::NotFound, text));
    }

    /// A listener on either wildcard address accepts both IPv4 and IPv6, and reports an IPv4 client
    /// with its IPv4 address.
    #[test]
    fn a_wildcard_is_reached_over_both_families() {
        let locals = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
        let there = locals.into_iter().filter(|ip| TcpListener::bind((*ip, 0)).is_ok());
        let there: Vec<IpAddr> = there.collect();
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            let any = Address::Tcp(wildcard.parse().expect("an address"));
            let listener =
                listen(&any, &ListenOptions::default(), Blocking::Yes).expect("a free port");
            let Address::Tcp(bound) = listener.address else { panic!("{:?}", listener.address) };
            for ip in &there {
                let client = TcpStream::connect((*ip, bound.port())).expect("the listener is open");
                let (accepted, _) = listener.socket.accept().expect("one client");
                let name = client.local_addr().expect("it is connected").to_string();
                assert_eq!(prepare_accepted(&accepted, &any).name, name);
            }
        }
    }

    /// A connection that the server closed first stays in TIME_WAIT for a minute. The port can
    /// still be bound again, but not while a listener is open on it.
    #[test]
    fn a_port_in_time_wait_can_be_bound_again() {
        let any = Address::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let options = ListenOptions::default();
        let first = listen(&any, &options, Blocking::Yes).expect("a free port");
        let Address::Tcp(address) = first.address else { panic!("{:?}", first.address) };
        let client = TcpStream::connect(address).expect("the listener is open");
        let (accepted, _) = first.socket.accept().expect("one client");
        drop(accepted);
        let second = listen(&Address::Tcp(address), &options, Blocking::Yes);
        assert_eq!(second.err().map(|error| error.kind()), Some(io::ErrorKind::AddrInUse));
        drop(first.socket);
        drop(client);
        listen(&Address::Tcp(address), &options, Blocking::Yes).expect("the port is free again");
    }
}
