//! Mounts the disk as a real file system: ext4 or xfs on a loop device on FUSE. A second FUSE
//! file system can lie on top of ext4.
//!
//! ```text
//! new ─► FUSE mounted ─► format ─► attach ⇄ detach
//! ```
//! All mounts are in a private mount namespace, and each loop device is set to detach on unmount,
//! so nothing leaks however the test exits. Operations that could hang run as separate commands
//! with a timeout. This process never accesses a file on the disk, because it serves the disk and
//! could deadlock.

use std::cell::Cell;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::fuse::{self, Device, Disk, FILE};

/// Timeout of each external command, in seconds.
const COMMAND_S_MAX: &str = "30";
/// How long a file system may stay busy after its last process has exited, while the kernel
/// completes that process's I/O.
const BUSY_TIME_MAX: Duration = Duration::from_secs(90);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The kernel's boot id, by which the server detects a reboot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Environment variable that is set inside the private mount namespace.
const INSIDE: &str = "POWERCUT_INSIDE";

/// A supported file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// ext4
    Ext4,
    /// xfs
    Xfs,
    /// fuse-overlayfs on ext4. It ignores RWF_DSYNC on a direct write.
    FuseOverlayfs,
    /// mergerfs on ext4. It fails direct writes, and does not sync directories.
    Mergerfs,
}

impl Kind {
    /// The name of the type, or of the FUSE program.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::Ext4 => "ext4",
            Kind::Xfs => "xfs",
            Kind::FuseOverlayfs => "fuse-overlayfs",
            Kind::Mergerfs => "mergerfs",
        }
    }

    /// The file system that is on the disk itself.
    fn on_disk(self) -> Kind {
        if self == Kind::Xfs { Kind::Xfs } else { Kind::Ext4 }
    }

    fn format(self) -> &'static [&'static str] {
        match self {
            // Disable lazy initialization, which would keep writing for minutes.
            Kind::Ext4 | Kind::FuseOverlayfs | Kind::Mergerfs => &[
                "mkfs.ext4",
                "-q",
                "-F",
                "-E",
                "nodiscard,lazy_itable_init=0,lazy_journal_init=0",
                "-J",
                "size=8",
            ],
            Kind::Xfs => &["mkfs.xfs", "-q", "-f", "-K"],
        }
    }
}

/// A disk with its FUSE mount and its file system mount point.
pub struct Mounts<D: Device = Disk> {
    /// The underlying disk.
    pub disk: D,
    /// Where the file system is mounted.
    pub mounted: PathBuf,
    kind: Kind,
    sector_bytes: usize,
    directory: PathBuf,
    /// Where the disk's own file system is mounted: `mounted`, unless FUSE lies on top of it.
    base: PathBuf,
    /// The program that serves that FUSE file system.
    daemon: Cell<Option<Child>>,
    _session: fuser::BackgroundSession,
}

/// Re-executes this program in a private mount namespace, unless it is already in one. `flags` are
/// further flags of `unshare`.
///
/// # Errors
/// `unshare` cannot be run.
pub fn enter_namespace(flags: &[&str]) -> Result<(), String> {
    if std::env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let error = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .args(flags)
        .arg("--")
        .arg(own)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "yes")
        .exec();
    Err(format!("unshare: {error}"))
}

impl<D: Device> Mounts<D> {
    /// Creates `directory` and mounts the disk's FUSE file below it.
    ///
    /// # Errors
    /// FUSE is unavailable.
    pub fn new(disk: D, kind: Kind, sector_bytes: usize, directory: &Path) -> Result<Self, String> {
        let text = |error: std::io::Error| format!("{}: {error}", directory.display());
        let (below, mounted) = (directory.join("fuse"), directory.join("mounted"));
        let base = if kind.on_disk() == kind { mounted.clone() } else { directory.join("base") };
        [&below, &mounted, &base].into_iter().try_for_each(fs::create_dir_all).map_err(text)?;
        let session =
            fuse::mount(disk.clone(), &below).map_err(|error| format!("mounting FUSE: {error}"))?;
        let directory = directory.to_path_buf();
        let daemon = Cell::new(None);
        Ok(Mounts { disk, mounted, kind, sector_bytes, directory, base, daemon, _session: session })
    }

    /// Creates the file system.
    ///
    /// # Errors
    /// `losetup` or `mkfs` failed.
    pub fn format(&self) -> Result<(), String> {
        let device = self.attach_loop()?;
        let made = command(self.kind.format(), &[&device]);
        command(&["losetup", "-d"], &[&device])?;
        made?;
        self.wait_until_free(&device)
    }

    /// Mounts the file system, which replays its journal after a cut. Returns the loop device.
    ///
    /// # Errors
    /// `losetup` failed, or the file system did not recover.
    pub fn attach(&self) -> Result<String, String> {
        let device = self.attach_loop()?;
        let mounted =
            command(&["mount", "-t", self.kind.on_disk().name()], &[&device, &text_of(&self.base)]);
        // The device detaches when its last user is gone: at once if the mount failed.
        command(&["losetup", "-d"], &[&device])?;
        mounted?;
        self.mount_on_top().map(|()| device)
    }

    /// Starts the FUSE file system that lies on top of the disk's own, if there is one.
    fn mount_on_top(&self) -> Result<(), String> {
        let (base, mounted) = (text_of(&self.base), text_of(&self.mounted));
        let arguments = match self.kind {
            Kind::Ext4 | Kind::Xfs => return Ok(()),
            Kind::FuseOverlayfs => {
                let [lower, upper, work] =
                    ["lower", "upper", "work"].map(|it| format!("{base}/{it}"));
                command(&["mkdir", "-p"], &[&lower, &upper, &work])?;
                vec![format!("-olowerdir={lower},upperdir={upper},workdir={work}")]
            }
            // By default, mergerfs creates no file on a disk with less than 4 GiB free.
            Kind::Mergerfs => vec!["-ominfreespace=0".to_owned(), base],
        };
        let (name, log) = (self.kind.name(), self.directory.join("daemon.log"));
        let text = |error: std::io::Error| format!("starting {name}: {error}");
        let daemon = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--", name, "-f"])
            .args(arguments)
            .arg(&mounted)
            .stderr(fs::File::create(&log).map_err(text)?)
            .spawn();
        self.daemon.set(Some(daemon.map_err(text)?));
        let until = Instant::now() + BUSY_TIME_MAX;
        while command(&["mountpoint", "-q"], &[&mounted]).is_err() {
            if Instant::now() > until {
                let log = fs::read_to_string(&log).unwrap_or_default();
                return Err(format!("{name} does not mount: {log}"));
            }
            sleep(BUSY_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Creates and mounts an ext4 with a journal of the default size, on a loop device without a
    /// write cache. Returns that device.
    ///
    /// # Errors
    /// `losetup`, `mkfs` or `mount` failed, or sysfs is read-only.
    pub fn create_write_through(&self) -> Result<(String, WriteThrough), String> {
        let device = self.attach_loop()?;
        let write_through = WriteThrough::new(&device);
        command(&["losetup", "-d"], &[&device])?;
        let write_through = write_through?;
        // The journal of a new disk is zero already, and few inodes are quickly initialized.
        let extended = "nodiscard,lazy_itable_init=0,lazy_journal_init=1";
        command(&["mkfs.ext4", "-q", "-j", "-b4096", "-N8192", "-E", extended], &[&device])?;
        command(&["mount", "-t", "ext4"], &[&device, &text_of(&self.mounted)])?;
        Ok((device, write_through))
    }

    /// Unmounts the file system and waits until the loop device is released.
    ///
    /// # Errors
    /// The file system or the device stays busy.
    pub fn detach(&self, device: &str) -> Result<(), String> {
        self.unmount()?;
        self.wait_until_free(device)
    }

    /// Unmounts the file system.
    ///
    /// # Errors
    /// It stays busy.
    pub fn unmount(&self) -> Result<(), String> {
        if let Some(mut daemon) = self.daemon.take() {
            unmount_when_idle(&self.mounted)?;
            daemon.wait().map_err(|error| error.to_string())?;
        }
        unmount_when_idle(&self.base)
    }

    /// Names of the files on the mounted disk.
    ///
    /// # Errors
    /// `find` failed.
    pub fn names(&self) -> Result<Vec<String>, String> {
        let names = output(&["find"], &[&text_of(&self.mounted), "-type", "f"])?;
        Ok(names.lines().filter_map(|path| path.rsplit('/').next()).map(str::to_owned).collect())
    }

    fn attach_loop(&self) -> Result<String, String> {
        let file = self.directory.join("fuse").join(FILE);
        let sector = self.sector_bytes.to_string();
        let attach = ["losetup", "--find", "--show", "--direct-io=on", "--sector-size", &sector];
        // Retry, because another process may take the free loop device first.
        let until = Instant::now() + BUSY_TIME_MAX;
        loop {
            match output(&attach, &[&text_of(&file)]) {
                Ok(device) => return Ok(device.trim().to_owned()),
                Err(error) if Instant::now() > until => return Err(error),
                Err(_) => sleep(BUSY_POLL_INTERVAL),
            }
        }
    }

    /// Waits until the loop device is released.
    ///
    /// # Errors
    /// It stays in use.
    pub fn wait_until_free(&self, device: &str) -> Result<(), String> {
        let path = sysfs_of(device).join("loop/backing_file");
        let ours = text_of(&self.directory);
        let until = Instant::now() + BUSY_TIME_MAX;
        while fs::read_to_string(&path).is_ok_and(|file| file.starts_with(&ours)) {
            if Instant::now() > until {
                return Err(format!("{device} stays in use"));
            }
            sleep(BUSY_POLL_INTERVAL);
        }
        Ok(())
    }
}

impl<D: Device> Drop for Mounts<D> {
    fn drop(&mut self) {
        for path in [&self.mounted, &self.base] {
            let _not_mounted = command(&["umount", "--lazy"], &[&text_of(path)]);
        }
        if let Some(mut daemon) = self.daemon.take() {
            // The FUSE daemon keeps the disk's file system busy, which must be gone before the disk
            // is.
            let _ended_already = daemon.kill().and_then(|()| daemon.wait());
        }
    }
}

fn unmount_when_idle(path: &Path) -> Result<(), String> {
    let until = Instant::now() + BUSY_TIME_MAX;
    while let Err(error) = command(&["umount"], &[&text_of(path)]) {
        if Instant::now() > until {
            return Err(error);
        }
        sleep(BUSY_POLL_INTERVAL);
    }
    Ok(())
}

/// Keeps the kernel from sending flushes to a loop device.
///
/// The setting would outlast the loop device's attachment and endanger the data of its next user.
/// So a helper process holds the device open, and restores the setting once this is dropped or this
/// process is killed. After a kill, the helper is also the last process in the mount namespace, so
/// its exit does the unmount. If this process did that, it would wait for its own FUSE replies.
pub struct WriteThrough {
    helper: Child,
}

impl WriteThrough {
    fn new(device: &str) -> Result<WriteThrough, String> {
        let text = |error: std::io::Error| format!("disabling the cache of {device}: {error}");
        let setting = sysfs_of(device).join("queue/write_cache");
        let helper = Command::new("sh")
            .args(["-c", r#"read -r _; (echo "write back" > "$0")"#])
            .arg(&setting)
            .stdin(Stdio::piped())
            .stdout(fs::File::open(device).map_err(text)?)
            .process_group(0)
            .spawn();
        let guard = WriteThrough { helper: helper.map_err(text)? };
        fs::write(setting, "write through").map_err(text)?;
        Ok(guard)
    }
}

impl Drop for WriteThrough {
    fn drop(&mut self) {
        // `wait` closes the helper's stdin, which tells it to restore the setting and exit.
        let _reported_on_stderr = self.helper.wait();
    }
}

/// The boot id that processes in this namespace see. Each power cut changes it.
pub struct BootId {
    file: PathBuf,
}

impl BootId {
    /// Bind-mounts a file over the kernel's boot id.
    ///
    /// # Errors
    /// The file cannot be written or mounted.
    pub fn new(directory: &Path) -> Result<BootId, String> {
        let boot = BootId { file: directory.join("boot_id") };
        boot.set(0)?;
        command(&["mount", "--bind"], &[&text_of(&boot.file), BOOT_ID])?;
        Ok(boot)
    }

    /// Changes the boot id to one derived from `number`.
    ///
    /// # Errors
    /// An I/O error.
    pub fn set(&self, number: u64) -> Result<(), String> {
        let id = format!("00000000-0000-4000-8000-{number:012x}\n");
        fs::write(&self.file, id).map_err(|error| error.to_string())
    }
}

/// Keeps the processes in this namespace from noticing that a device was remounted, by hiding
/// `/sys/fs`, from which the server learns that.
///
/// # Errors
/// The mount fails.
pub fn hide_mounts() -> Result<(), String> {
    mount_tmpfs("/sys/fs")
}

/// Mounts an empty tmpfs over `directory`.
///
/// # Errors
/// The mount fails.
pub fn mount_tmpfs(directory: &str) -> Result<(), String> {
    command(&["mount", "-t", "tmpfs", "none"], &[directory])
}

/// Gives real-time priority to the main thread and to whatever it starts later.
///
/// # Errors
/// The system does not allow it.
pub fn enter_real_time() -> Result<(), String> {
    command(&["chrt", "--fifo", "--pid", "1"], &[&std::process::id().to_string()])
}

/// The directory in sysfs of a device such as `/dev/loop0`.
#[must_use]
pub fn sysfs_of(device: &str) -> PathBuf {
    Path::new("/sys/block").join(device.rsplit('/').next().unwrap_or_default())
}

fn text_of(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Runs a command with a timeout. The error includes its stderr.
fn command(words: &[&str], more: &[&str]) -> Result<(), String> {
    output(words, more).map(drop)
}

fn output(words: &[&str], more: &[&str]) -> Result<String, String> {
    let line = || [words, more].concat().join(" ");
    let output = Command::new("timeout")
        .args(["--kill-after=5", COMMAND_S_MAX])
        .args(words)
        .args(more)
        .output()
        .map_err(|error| format!("{}: {error}", line()))?;
    let stderr = |status: ExitStatus| {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        format!("{}: {status}: {stderr}", line())
    };
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(stderr(output.status)),
    }
}
