//! This process and its machine, seen from outside a shard: time for log lines, figures of
//! `/proc`, and the few files that are read or written before or beside the shards.
//!
//! Everything here blocks and belongs to start, stop, scrapes and the log, never to a request.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::limits::{OPEN_FILES_AGE_MAX, OPEN_FILES_CACHED_MIN, RESOLVE_RETRY_INTERVAL};
pub use crate::system::purge::purge_in_background;
use crate::time::WallTime;

/// Wall-clock time, without a shard.
#[must_use]
pub fn wall_now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// Whether this is process 1, which no signal ends by itself.
#[must_use]
pub fn is_pid_1() -> bool {
    std::process::id() == 1
}

/// A number nobody can foresee, to seed a shard's generator (`/dev/urandom`; the clock and the
/// process id where there is none).
#[must_use]
pub fn seed() -> u64 {
    let mut bytes = [0u8; 8];
    let filled = fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    match filled {
        Ok(()) => u64::from_le_bytes(bytes),
        Err(_) => wall_now().0 ^ u64::from(std::process::id()).rotate_left(32),
    }
}

/// The first address of a host name, if the system finds any (`getaddrinfo(3)`).
#[must_use]
pub fn resolve(host: &str) -> Option<IpAddr> {
    let mut addresses = (host, 0).to_socket_addrs().ok()?;
    addresses.next().map(|address| address.ip())
}

/// As [`resolve`], for names that may only become known while one asks, because the network comes
/// up later than this process: each is asked for every second, all of them for `patience` together.
/// `tell` hears of one that has to be waited for.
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

/// The address of this machine on the way to others, if there is a way. Nothing is sent.
#[must_use]
pub fn default_host() -> Option<Ipv4Addr> {
    // Any address abroad will do; this one belongs to nobody (RFC 5737).
    let external = (Ipv4Addr::new(192, 0, 2, 1), 9);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(external).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(host) if !host.is_unspecified() => Some(host),
        _ => None,
    }
}

/// How many threads can run at once here.
#[must_use]
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The memory this process may use: the machine's, or less where its control group or one around
/// it says so (`cgroups(7)`, both versions). `None` where the system does not tell.
#[must_use]
pub fn memory_bytes() -> Option<u64> {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let files = memory_limit_files(&text("/proc/self/cgroup"));
    let limits = files.iter().filter_map(|path| text(path).trim().parse::<u64>().ok());
    limits.chain(parse_memory(&text("/proc/meminfo"))).min()
}

/// Where the limits of a process stand, by its `/proc/self/cgroup`: for its own group and for each
/// one around it. In a container the path may be that of the host, which is not there: the root,
/// which then is the container's own group, comes last.
fn memory_limit_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        // Number of the hierarchy, its controllers, path of the group.
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { continue };
        let (root, limit) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        for ancestor in Path::new(group).ancestors() {
            let group = ancestor.to_string_lossy();
            files.push(format!("{root}{}/{limit}", group.trim_end_matches('/')));
        }
    }
    files
}

fn parse_memory(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kilobytes.checked_mul(1024)
}

/// The soft limit of open files (`getrlimit(2)` RLIMIT_NOFILE).
#[must_use]
pub fn open_files_limit() -> u64 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current.unwrap_or(u64::MAX)
}

/// Raises the soft limit of open files to the hard one, as Go's runtime does. Returns the new one.
pub fn raise_open_files_limit() -> u64 {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _unchanged_if_refused = setrlimit(Resource::Nofile, limit);
    open_files_limit()
}

/// Figures of the process at one moment. A figure that cannot be read is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Virtual memory in bytes.
    pub virtual_bytes: u64,
    /// Limit of virtual memory in bytes; `u64::MAX` without one.
    pub virtual_limit_bytes: u64,
    /// User and system time in seconds.
    pub cpu_seconds: f64,
    /// Open file descriptors.
    pub open_files: u64,
    /// Limit of open file descriptors.
    pub open_files_limit: u64,
    /// Start of the process, in seconds since the Unix epoch.
    pub start_seconds: f64,
    /// Bytes received by the network name space.
    pub network_received_bytes: u64,
    /// Bytes sent by the network name space.
    pub network_sent_bytes: u64,
}

/// When the machine was started, in seconds since the Unix epoch.
static BOOT_SECONDS: OnceLock<f64> = OnceLock::new();
/// The open files that were counted last, and when.
static OPEN_FILES: Mutex<Option<(Instant, u64)>> = Mutex::new(None);

/// Reads the figures (`proc(5)`).
#[must_use]
pub fn stats() -> ProcessStats {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    // It tells of every interrupt of the machine too, which takes long on a large one.
    let boot_seconds = *BOOT_SECONDS.get_or_init(|| boot_seconds(&text("/proc/stat")));
    let mut figures = parse_stat(&text("/proc/self/stat"), boot_seconds);
    let (received, sent) = parse_network(&text("/proc/self/net/dev"));
    figures.network_received_bytes = received;
    figures.network_sent_bytes = sent;
    let reported = fs::metadata("/proc/self/fd").map_or(0, |directory| directory.len());
    figures.open_files = open_files(reported, &OPEN_FILES, Instant::now(), || {
        // The listing itself holds one descriptor.
        let open = fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count());
        u64::try_from(open.saturating_sub(1)).unwrap_or(0)
    });
    figures.open_files_limit = open_files_limit();
    let limit = rustix::process::getrlimit(rustix::process::Resource::As);
    figures.virtual_limit_bytes = limit.current.unwrap_or(u64::MAX);
    figures
}

/// Open files as the system has `told`. Before Linux 6.2 it tells 0, and each has to be counted: a
/// shard with thousands of connections would stand still for every scrape, so many are `counted`
/// once in a while.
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

fn parse_stat(stat: &str, boot_seconds: f64) -> ProcessStats {
    let ticks_per_second = u32::try_from(rustix::param::clock_ticks_per_second()).unwrap_or(100);
    let page_bytes = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
    // The second field is the program's name in parentheses and may hold anything.
    let rest = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let number = |index: usize| -> u64 {
        // proc(5) counts fields from 1; the state, field 3, is the first one here.
        fields.get(index - 3).and_then(|field| field.parse().ok()).unwrap_or(0)
    };
    let seconds = |ticks| (Duration::from_secs(ticks) / ticks_per_second).as_secs_f64();
    ProcessStats {
        cpu_seconds: seconds(number(14) + number(15)),
        start_seconds: boot_seconds + seconds(number(22)),
        virtual_bytes: number(23),
        resident_bytes: number(24) * page_bytes,
        ..ProcessStats::default()
    }
}

fn boot_seconds(stat: &str) -> f64 {
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "));
    line.and_then(|text| text.trim().parse().ok()).unwrap_or(0.0)
}

fn parse_network(text: &str) -> (u64, u64) {
    let mut total = (0u64, 0u64);
    for line in text.lines() {
        let Some((_, counters)) = line.split_once(':') else { continue };
        let counters: Vec<u64> =
            counters.split_ascii_whitespace().map(|field| field.parse().unwrap_or(0)).collect();
        total.0 += counters.first().copied().unwrap_or(0);
        total.1 += counters.get(8).copied().unwrap_or(0);
    }
    total
}

/// Reads a text file of at most `bytes_max`: UTF-8, or UTF-16 after its byte order mark. The mark
/// is not part of the result.
///
/// # Errors
/// The system's; `InvalidData` when it is longer or in another encoding.
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(invalid(format!("longer than {bytes_max} bytes")));
    }
    crate::encoding::decode(&bytes).map_err(invalid)
}

/// The names in a directory, sorted; `None` where there is no such directory.
///
/// # Errors
/// The system's.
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

/// Makes a directory and its parents, for its owner only (0700). Their names are durable when it
/// returns, where the directories that hold them may be read.
///
/// # Errors
/// The system's.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|path| !path.as_os_str().is_empty());
    let missing: Vec<&Path> = missing.take_while(|path| !path.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for parent in missing.iter().filter_map(|path| path.parent()) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        // One that may not be read cannot be synced either.
        if let Ok(parent) = fs::File::open(parent) {
            parent.sync_all()?;
        }
    }
    Ok(())
}

/// Writes and removes a file of that name: whether a directory takes files.
///
/// # Errors
/// The system's.
pub fn check_writable(path: &Path) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    fs::remove_file(path)
}

/// Writes a small text file in one go, for its owner only.
///
/// # Errors
/// The system's.
pub fn write_text(path: &Path, text: &str) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Takes the lock of a file (`flock(2)`) and keeps it as long as this process lives. One that has
/// just been killed may hold it for a moment: it is waited for.
///
/// # Errors
/// `WouldBlock` when another process holds it still; the system's.
pub fn lock_until_exit(path: &Path, wait: Duration) -> io::Result<()> {
    // Opened to write: NFS gives no exclusive lock otherwise.
    let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
    let until = Instant::now() + wait;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                // Closed with the process.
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

/// A log file that lines are appended to.
#[derive(Debug)]
pub struct AppendFile {
    path: PathBuf,
    file: fs::File,
    size: u64,
}

impl AppendFile {
    /// Opens the file, or makes it with `mode` less the process's mask.
    ///
    /// # Errors
    /// The system's.
    pub fn open(path: &Path, mode: u32) -> io::Result<AppendFile> {
        let file = fs::OpenOptions::new().append(true).create(true).mode(mode).open(path)?;
        let size = file.metadata()?.len();
        Ok(AppendFile { path: path.to_path_buf(), file, size })
    }

    /// Bytes in the file.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends `line` with one write.
    ///
    /// # Errors
    /// The system's.
    pub fn append(&mut self, line: &[u8]) -> io::Result<()> {
        self.file.write_all(line)?;
        self.size += u64::try_from(line.len()).unwrap_or(0);
        Ok(())
    }

    /// Moves the file aside to `name` in its directory and begins a fresh one, for those who could
    /// read it before. One that somebody removed is not missed.
    ///
    /// # Errors
    /// The system's; the present file then stays in use.
    pub fn rotate(&mut self, name: &str) -> io::Result<()> {
        let before = self.file.metadata()?;
        let rotated = self.directory().join(name);
        match fs::rename(&self.path, rotated) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        *self = AppendFile::open(&self.path, 0o600)?;
        // Only root can give it to another owner; then it stays ours.
        let _may_be_refused = fchown(&self.file, Some(before.uid()), Some(before.gid()));
        self.file.set_permissions(before.permissions())
    }

    fn directory(&self) -> &Path {
        match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One holder at a time; the second is told.
    #[test]
    fn a_lock_is_held_as_long_as_the_process_lives() {
        let path = std::env::temp_dir().join(format!("ringbolt-hold-{}", std::process::id()));
        write_text(&path, "x").expect("a temporary file");
        lock_until_exit(&path, Duration::ZERO).expect("nobody has it");
        let refused = lock_until_exit(&path, Duration::ZERO).expect_err("it is held");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    }

    /// A name with parentheses and spaces does not shift the fields.
    #[test]
    fn stat_fields() {
        let mut fields: Vec<String> = (3..=52).map(|index| index.to_string()).collect();
        fields[11] = "100".to_owned();
        fields[12] = "50".to_owned();
        fields[19] = "200".to_owned();
        let line = format!("7 (a b) c) {}", fields.join(" "));
        let figures = parse_stat(&line, 1000.0);
        let ticks = f64::from(u32::try_from(rustix::param::clock_ticks_per_second()).unwrap());
        assert!((figures.cpu_seconds - 150.0 / ticks).abs() < 1e-9);
        assert!((figures.start_seconds - (1000.0 + 200.0 / ticks)).abs() < 1e-9);
        assert_eq!(figures.virtual_bytes, 23);
    }

    /// After 497 days the ticks since the boot need more than 32 bits: read as fewer they were 0.
    #[test]
    fn a_machine_that_runs_for_years_has_a_start_time() {
        let mut fields = vec!["0".to_owned(); 50];
        fields[19] = "5000000000".to_owned();
        let figures = parse_stat(&format!("7 (a) {}", fields.join(" ")), 0.0);
        let per_second = u32::try_from(rustix::param::clock_ticks_per_second()).unwrap();
        assert!((figures.start_seconds - 5e9 / f64::from(per_second)).abs() < 1e-3);
    }

    /// systemd's `MemoryMax=` stands at the group of the unit, not at the root.
    #[test]
    fn memory_is_limited_by_each_group_up_to_the_root() {
        let unified = [
            "/sys/fs/cgroup/system.slice/a.service/memory.max",
            "/sys/fs/cgroup/system.slice/memory.max",
            "/sys/fs/cgroup/memory.max",
        ];
        assert_eq!(memory_limit_files("0::/system.slice/a.service\n"), unified);
        let first_version = [
            "/sys/fs/cgroup/memory/a:b/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
        ];
        assert_eq!(memory_limit_files("5:devices:/x\n4:cpu,memory:/a:b\n"), first_version);
    }

    /// The process can be read at all.
    #[test]
    fn own_stats_are_readable() {
        let figures = stats();
        assert!(figures.resident_bytes > 0);
        assert!(figures.open_files > 0);
        assert!(figures.open_files_limit >= figures.open_files);
        assert!(figures.start_seconds > 1e9);
    }

    /// Every scrape listed each connection of the process on the thread that serves them: now none
    /// does where the system tells the number, and elsewhere one in ten minutes.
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

    /// Received is the first column, sent the ninth.
    #[test]
    fn network_columns() {
        let text = "h |\n face |\n  lo: 1 2 3 4 5 6 7 8 9 10\n eth0:10 0 0 0 0 0 0 0 20 0\n";
        assert_eq!(parse_network(text), (11, 29));
    }
}
