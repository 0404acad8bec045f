//! Process-level services that need no shard: the wall clock for log lines, statistics from
//! `/proc`, name resolution, and small file operations.
//!
//! All of these block. They are meant for startup, shutdown, metrics scrapes and logging, never for
//! the request path.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use procfs::net::InterfaceDeviceStatus;
use procfs::prelude::{CurrentSI, FromRead};
use procfs::process::{Stat, StatM};
use procfs::{KernelStats, ProcessCGroups};
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::limits::{
    FILE_TABLE_ENTRIES, OPEN_FILES_AGE_MAX, OPEN_FILES_CACHED_MIN, RESOLVE_RETRY_INTERVAL,
};
pub use crate::system::accounts::{group_id, user_id};
pub use crate::system::purge::{purge_in_background, purge_soon};
pub use crate::system::record_lock::lock_records;
use crate::system::seccomp::Feature;
use crate::time::WallTime;

/// Reads the wall clock, also without a shard.
#[must_use]
pub fn wall_now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// Whether this process is PID 1, for which the kernel ignores signals that have no handler.
#[must_use]
pub fn is_pid_1() -> bool {
    std::process::id() == 1
}

/// Returns an unpredictable seed for a shard's generator. It comes from `/dev/urandom`, or from the
/// clock and the process id if that is unavailable.
#[must_use]
pub fn seed() -> u64 {
    let mut bytes = [0u8; 8];
    let filled = fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    match filled {
        Ok(()) => u64::from_le_bytes(bytes),
        Err(_) => wall_now().0 ^ u64::from(std::process::id()).rotate_left(32),
    }
}

/// Resolves a host name to its first address, if it has any (`getaddrinfo(3)`).
#[must_use]
pub fn resolve(host: &str) -> Option<IpAddr> {
    let mut addresses = (host, 0).to_socket_addrs().ok()?;
    addresses.next().map(|address| address.ip())
}

/// Returns a [`resolve`] that retries every second, because the network may come up after this
/// process. All lookups share one deadline, `timeout` from now. `on_wait` is called with each name
/// whose first lookup fails.
pub fn retrying_resolver(
    timeout: Duration,
    on_wait: impl Fn(&str),
) -> impl Fn(&str) -> Option<IpAddr> {
    let until = Instant::now() + timeout;
    move |host| {
        let mut found = resolve(host);
        if found.is_none() {
            on_wait(host);
        }
        while found.is_none() && Instant::now() < until {
            std::thread::sleep(RESOLVE_RETRY_INTERVAL);
            found = resolve(host);
        }
        found
    }
}

/// Returns the source address of the default IPv4 route, if there is one. No packet is sent.
#[must_use]
pub fn default_host() -> Option<Ipv4Addr> {
    // Any external address will do. This one is reserved for documentation (RFC 5737).
    let external = (Ipv4Addr::new(192, 0, 2, 1), 9);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(external).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(host) if !host.is_unspecified() => Some(host),
        _ => None,
    }
}

/// Adds `increment` to the nice value of the calling thread. On failure the priority is unchanged.
pub fn lower_thread_priority(increment: i32) {
    const NICE_MAX: i32 = 19;
    if Feature::CpuPriority.is_fatal() {
        return;
    }
    // Relative to the current nice value, since the whole process may already be niced.
    let own = rustix::process::getpriority_process(None).unwrap_or_default();
    let nice = (own + increment).min(NICE_MAX);
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), nice);
}

/// The number of CPUs available to this process. It is cached at the first call, so a thread that
/// is later pinned to one CPU still gets the full count.
#[must_use]
pub fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get))
}

/// Returns the memory available to this process: the minimum of physical memory and the limits of
/// its cgroup and all ancestors (`cgroups(7)`, v1 and v2). Returns `None` if none can be read.
#[must_use]
pub fn memory_bytes() -> Option<u64> {
    group_memory_limit_bytes().or_else(physical_memory_bytes)
}

/// The lowest memory limit of this process's cgroup and its ancestors, if that is below the
/// physical memory. `memory.high` counts like `memory.max`: above it the kernel throttles the
/// group until it has reclaimed memory, which it cannot take from a store.
#[must_use]
pub fn group_memory_limit_bytes() -> Option<u64> {
    let groups = ProcessCGroups::from_file("/proc/self/cgroup").ok()?;
    let lowest = lowest_memory_limit(&groups, |path| fs::read_to_string(path).unwrap_or_default());
    lowest.filter(|limit| physical_memory_bytes().is_none_or(|physical| *limit < physical))
}

fn lowest_memory_limit(groups: &ProcessCGroups, text: impl Fn(&str) -> String) -> Option<u64> {
    memory_limit_files(groups).iter().filter_map(|path| text(path).trim().parse().ok()).min()
}

fn physical_memory_bytes() -> Option<u64> {
    meminfo_bytes("MemTotal:")
}

/// The memory that the machine can give to processes without swapping.
#[must_use]
pub fn available_memory_bytes() -> Option<u64> {
    meminfo_bytes("MemAvailable:")
}

/// procfs would refuse the shorter `/proc/meminfo` of a sandbox such as gVisor, and `sysinfo(2)`
/// ignores the file that LXCFS mounts over it.
fn meminfo_bytes(label: &str) -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// The resident memory that no file backs, so the kernel cannot drop it; 0 if it is unknown. This
/// takes a few microseconds (`proc_pid_statm(5)`).
#[must_use]
pub fn anonymous_memory_bytes() -> u64 {
    StatM::from_file("/proc/self/statm")
        .map_or(0, |pages| pages.resident.saturating_sub(pages.shared) * procfs::page_size())
}

/// Lists the memory limit files of a process's cgroups and their ancestors. In a container, a group
/// may have a host path that is not mounted. The last files listed, the root's, then hold the
/// container's own limits.
fn memory_limit_files(groups: &ProcessCGroups) -> Vec<String> {
    let mut files = Vec::new();
    for group in groups {
        let (root, limits): (_, &[_]) = match &group.controllers[..] {
            [] => ("/sys/fs/cgroup", &["memory.high", "memory.max"]),
            names if names.iter().any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for ancestor in Path::new(&group.pathname).ancestors() {
            let group = ancestor.to_string_lossy();
            let group = group.trim_end_matches('/');
            files.extend(limits.iter().map(|limit| format!("{root}{group}/{limit}")));
        }
    }
    files
}

/// Returns the soft limit on open files (`getrlimit(2)` RLIMIT_NOFILE).
#[must_use]
pub fn open_files_limit() -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current.unwrap_or(u64::MAX)
}

/// Raises the soft limit on open files to the hard limit, as Go's runtime does. Returns the
/// resulting limit.
pub fn raise_open_files_limit() -> u64 {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _unchanged_if_refused = setrlimit(Resource::Nofile, limit);
    open_files_limit()
}

/// Raises the limit on open files, and grows the kernel's table of them for `FILE_TABLE_ENTRIES`.
/// Call it before the first thread starts. Later, each doubling of the table stalls the shard that
/// accepts a connection for an RCU grace period, which takes 10 ms or more.
pub fn reserve_file_table() {
    let entries = raise_open_files_limit().min(FILE_TABLE_ENTRIES);
    let last = i32::try_from(entries.saturating_sub(1)).expect("the constant is small");
    let _grows_on_demand = rustix::io::fcntl_dupfd_cloexec(std::io::stdin(), last);
}

/// Resource usage of the process at one point in time. Values that cannot be read are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Virtual memory in bytes.
    pub virtual_bytes: u64,
    /// Virtual memory limit in bytes; `u64::MAX` if unlimited.
    pub virtual_limit_bytes: u64,
    /// User plus system CPU time in seconds.
    pub cpu_seconds: f64,
    /// Open file descriptors.
    pub open_files: u64,
    /// Soft limit on open file descriptors.
    pub open_files_limit: u64,
    /// Start time of the process, in seconds since the Unix epoch.
    pub start_seconds: f64,
    /// Bytes received on all interfaces of the network namespace.
    pub network_received_bytes: u64,
    /// Bytes sent on all interfaces of the network namespace.
    pub network_sent_bytes: u64,
}

/// The machine's boot time, in seconds since the Unix epoch.
static BOOT_SECONDS: OnceLock<u64> = OnceLock::new();
/// The time and result of the last count of open files.
static OPEN_FILES: Mutex<Option<(Instant, u64)>> = Mutex::new(None);

/// Reads the current statistics from `/proc` (`proc(5)`).
#[must_use]
pub fn stats() -> ProcessStats {
    // Read `/proc/stat` only once: it lists every interrupt, which is slow on a large machine.
    let boot_seconds =
        *BOOT_SECONDS.get_or_init(|| KernelStats::current().map_or(0, |it| it.btime));
    let stat = Stat::from_file("/proc/self/stat");
    let mut usage = stat.map(|stat| usage_of(&stat, boot_seconds)).unwrap_or_default();
    if let Ok(InterfaceDeviceStatus(interfaces)) = FromRead::from_file("/proc/self/net/dev") {
        usage.network_received_bytes = interfaces.values().map(|it| it.recv_bytes).sum();
        usage.network_sent_bytes = interfaces.values().map(|it| it.sent_bytes).sum();
    }
    let reported = fs::metadata("/proc/self/fd").map_or(0, |directory| directory.len());
    usage.open_files = open_files(reported, &OPEN_FILES, Instant::now(), || {
        // The directory listing itself uses one descriptor.
        let open = fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count());
        u64::try_from(open.saturating_sub(1)).unwrap_or(0)
    });
    usage.open_files_limit = open_files_limit();
    let limit = rustix::process::getrlimit(rustix::process::Resource::As);
    usage.virtual_limit_bytes = limit.current.unwrap_or(u64::MAX);
    usage
}

/// Returns the number of open files. `reported` is the size of `/proc/self/fd`, which is 0 before
/// Linux 6.2. The files must then be counted, which would stall a shard with thousands of
/// connections on every scrape, so a large count is cached in `counted`.
fn open_files(
    reported: u64,
    counted: &Mutex<Option<(Instant, u64)>>,
    now: Instant,
    count: impl FnOnce() -> u64,
) -> u64 {
    if reported > 0 {
        return reported;
    }
    let mut counted = counted.lock().unwrap_or_else(PoisonError::into_inner);
    match *counted {
        Some((at, open))
            if open >= OPEN_FILES_CACHED_MIN
                && now.saturating_duration_since(at) < OPEN_FILES_AGE_MAX =>
        {
            open
        }
        _ => counted.insert((now, count())).1,
    }
}

fn usage_of(stat: &Stat, boot_seconds: u64) -> ProcessStats {
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    ProcessStats {
        cpu_seconds: seconds(stat.utime + stat.stime),
        start_seconds: boot_seconds as f64 + seconds(stat.starttime),
        virtual_bytes: stat.vsize,
        resident_bytes: stat.rss * procfs::page_size(),
        ..ProcessStats::default()
    }
}

/// Reads a text file of at most `bytes_max` bytes, in UTF-8 or in UTF-16 with a byte order mark
/// (BOM). The BOM is stripped.
///
/// # Errors
/// Any OS error; `InvalidData` if the file is too long or in another encoding.
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(invalid(format!("longer than {bytes_max} bytes")));
    }
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    match text.split_once(char::REPLACEMENT_CHARACTER) {
        Some((before, _)) if is_malformed => Err(invalid(format!(
            "line {} is not valid {}; save the file as UTF-8",
            before.split('\n').count(),
            encoding.name()
        ))),
        _ => Ok(text.into_owned()),
    }
}

/// Lists a directory, sorted by name. Returns `None` if it does not exist.
///
/// # Errors
/// Any OS error.
pub fn list(path: &Path) -> io::Result<Option<Vec<String>>> {
    let entries = match fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(Some(names))
}

/// Creates a directory and its missing parents with mode 0700. Each new directory entry is durable
/// on return, provided that its parent directory is readable.
///
/// # Errors
/// Any OS error.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|path| !path.as_os_str().is_empty());
    let missing: Vec<&Path> = missing.take_while(|path| !path.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for parent in missing.iter().filter_map(|path| path.parent()) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        // A directory that cannot be opened for reading cannot be synced.
        if let Ok(parent) = fs::File::open(parent) {
            parent.sync_all()?;
        }
    }
    Ok(())
}

/// Checks that a directory is writable by creating and removing the file `path` in it.
///
/// # Errors
/// Any OS error.
pub fn check_writable(path: &Path) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    fs::remove_file(path)
}

/// Writes and syncs a small text file. A new file gets mode 0600.
///
/// # Errors
/// Any OS error.
pub fn write_text(path: &Path, text: &str) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Renames a file or a folder. The caller then syncs the directory. On FUSE, which may ignore that
/// sync, this makes the new name durable by itself.
///
/// # Errors
/// Any OS error.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    crate::system::files::rename(from, to)
}

/// Makes the removal of folders in `directory` durable on FUSE, which may ignore the sync of a
/// directory. This syncs the whole machine there, and does nothing on other file systems.
pub fn sync_folder_changes(directory: &Path) {
    crate::system::files::sync_folder_changes(directory);
}

/// Locks a file (`flock(2)`) until this process exits. Retries for up to `wait`, because a process
/// that was just killed can hold the lock a little longer.
///
/// # Errors
/// `WouldBlock` if another process still holds the lock, or any other OS error.
pub fn lock_until_exit(path: &Path, wait: Duration) -> io::Result<()> {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
    let until = Instant::now() + wait;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                // Leak the descriptor, so that the lock lasts until the process exits.
                std::mem::forget(file);
                return Ok(());
            }
            Err(Errno::WOULDBLOCK) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// An append-only file for log lines, with support for rotation.
#[derive(Debug)]
pub struct AppendFile {
    path: PathBuf,
    file: fs::File,
    size: u64,
}

impl AppendFile {
    /// Opens the file, or creates it with `mode` masked by the umask.
    ///
    /// # Errors
    /// Any OS error.
    pub fn open(path: &Path, mode: u32) -> io::Result<AppendFile> {
        let file = fs::OpenOptions::new().append(true).create(true).mode(mode).open(path)?;
        let size = file.metadata()?.len();
        Ok(AppendFile { path: path.to_path_buf(), file, size })
    }

    /// The size at open plus the bytes appended since.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends `line`, normally with a single write.
    ///
    /// # Errors
    /// Any OS error.
    pub fn append(&mut self, line: &[u8]) -> io::Result<()> {
        self.file.write_all(line)?;
        self.size += u64::try_from(line.len()).unwrap_or(0);
        Ok(())
    }

    /// Renames the file to `name` in the same directory and starts a new file with the same owner
    /// and permissions. It is not an error if the old file has been removed.
    ///
    /// # Errors
    /// Any OS error. The current file then stays in use.
    pub fn rotate(&mut self, name: &str) -> io::Result<()> {
        if keeps_files() {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let before = self.file.metadata()?;
        let rotated = crate::bulk::parent_directory(&self.path).join(name);
        match fs::rename(&self.path, rotated) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        *self = AppendFile::open(&self.path, 0o600)?;
        // Only root can change the owner. Otherwise the file keeps this process's owner.
        let _may_be_refused = fchown(&self.file, Some(before.uid()), Some(before.gid()));
        self.file.set_permissions(before.permissions())
    }
}

/// The number of keyspaces for which `keep_files` is in effect.
static KEEPERS: AtomicUsize = AtomicUsize::new(0);

/// Between a call with `true` and its matching call with `false`, this process neither removes its
/// socket files nor rotates its log. Both may be in a data directory into which an operator is
/// restoring a store, and no [`crate::Guard`] protects them.
pub fn keep_files(keeps: bool) {
    match keeps {
        true => KEEPERS.fetch_add(1, Ordering::Relaxed),
        false => KEEPERS.fetch_sub(1, Ordering::Relaxed),
    };
}

pub(crate) fn keeps_files() -> bool {
    KEEPERS.load(Ordering::Relaxed) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A second attempt to take the lock fails with `WouldBlock`.
    #[test]
    fn a_lock_is_held_as_long_as_the_process_lives() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        lock_until_exit(file.path(), Duration::ZERO).expect("the lock is free");
        let refused = lock_until_exit(file.path(), Duration::ZERO).expect_err("it is held");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    }

    /// Every supported encoding yields the same text. Invalid bytes are an error, never replaced.
    #[test]
    fn encodings() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            read_text(file.path(), 100).map_err(|error| error.to_string())
        };
        let text = "name: é𝄞\u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(read(bytes).as_deref(), Ok(text));
        }
        let rows: [(&[u8], &str); 3] = [
            (b"a: 1\n# caf\xe9\n", "line 2 is not valid UTF-8"),
            (b"\xff\xfea\0b", "line 1 is not valid UTF-16LE"),
            (b"\xff\xfe\x00\xd8", "line 1 is not valid UTF-16LE"),
        ];
        for (bytes, cause) in rows {
            assert_eq!(read(bytes), Err(format!("{cause}; save the file as UTF-8")));
        }
    }

    /// A program name with parentheses and spaces does not shift the fields.
    #[test]
    fn stat_fields() {
        let mut fields: Vec<String> = (3..=52).map(|index| index.to_string()).collect();
        fields[11] = "100".to_owned();
        fields[12] = "50".to_owned();
        fields[19] = "200".to_owned();
        let line = format!("7 (a b) c) {}", fields.join(" "));
        let usage = usage_of(&Stat::from_read(line.as_bytes()).unwrap(), 1000);
        let ticks = f64::from(u32::try_from(rustix::param::clock_ticks_per_second()).unwrap());
        assert!((usage.cpu_seconds - 150.0 / ticks).abs() < 1e-9);
        assert!((usage.start_seconds - (1000.0 + 200.0 / ticks)).abs() < 1e-9);
        assert_eq!(usage.virtual_bytes, 23);
    }

    /// After 497 days of uptime, the start time in clock ticks no longer fits in 32 bits.
    #[test]
    fn a_machine_that_runs_for_years_has_a_start_time() {
        let mut fields = vec!["0".to_owned(); 50];
        fields[19] = "5000000000".to_owned();
        let line = format!("7 (a) {}", fields.join(" "));
        let usage = usage_of(&Stat::from_read(line.as_bytes()).unwrap(), 0);
        let per_second = u32::try_from(rustix::param::clock_ticks_per_second()).unwrap();
        assert!((usage.start_seconds - 5e9 / f64::from(per_second)).abs() < 1e-3);
    }

    /// systemd's `MemoryMax=` and `MemoryHigh=` are set on a unit or a slice, not on the root.
    #[test]
    fn memory_is_limited_by_each_group_up_to_the_root() {
        let groups = |text: &str| ProcessCGroups::from_read(text.as_bytes()).unwrap();
        let own = groups("0::/system.slice/a.service\n");
        for group in ["/system.slice/a.service", "/system.slice", ""] {
            for (high, max, lowest) in [
                ("max", "300", Some(300)),
                ("200", "max", Some(200)),
                ("200", "300", Some(200)),
                ("400", "300", Some(300)),
                ("max", "max", None),
            ] {
                let text = |path: &str| match path.strip_prefix(&format!("/sys/fs/cgroup{group}")) {
                    Some("/memory.high") => format!("{high}\n"),
                    Some("/memory.max") => format!("{max}\n"),
                    _ => "max\n".to_owned(),
                };
                assert_eq!(lowest_memory_limit(&own, text), lowest, "{group}: {high}, {max}");
            }
        }
        let first_version = [
            "/sys/fs/cgroup/memory/a:b/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
        ];
        assert_eq!(memory_limit_files(&groups("5:devices:/x\n4:cpu,memory:/a:b\n")), first_version);
    }

    /// The statistics of the test process itself are plausible.
    #[test]
    fn own_stats_are_readable() {
        let usage = stats();
        assert!(usage.resident_bytes > 0);
        assert!(anonymous_memory_bytes() > 0);
        assert!(usage.open_files > 0);
        assert!(usage.open_files_limit >= usage.open_files);
        assert!(usage.start_seconds > 1e9);
    }

    /// Scrapes must not list every connection's descriptor on the shard's thread. A count from the
    /// kernel is used as is; otherwise a large count is refreshed only every ten minutes.
    #[test]
    fn a_large_open_file_count_is_cached() {
        let (counted, start) = (Mutex::new(None), Instant::now());
        let at = |reported: u64, seconds: u64, open: u64| {
            open_files(reported, &counted, start + Duration::from_secs(seconds), || open)
        };
        let many = OPEN_FILES_CACHED_MIN;
        assert_eq!([at(7, 0, 1), at(0, 0, 2), at(0, 1, many)], [7, 2, many]);
        assert_eq!([at(0, 600, 3), at(0, 601, 4), at(0, 602, 5)], [many, 4, 5]);
    }
}
