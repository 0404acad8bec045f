//! `disk`: runs a command with simulated slow disks, each formatted as ext4 with a journal.
//!
//! ```text
//!   cargo run -r -p tests -- disk gp3 sd -- sh -c 'df $DISK1 $DISK2'
//! ```
//! Needs root, /dev/fuse, loop devices and mkfs.ext4. The command has mount and PID namespaces of
//! its own, so its disks and processes end with it, or with this program.
//!
//! The exit code is the command's, or 2 if that could not be run.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Parser;
use tests::disk::model::{Model, ModelDisk};
use tests::disk::mounts::{
    Kind, Mounts, WriteThrough, enter_namespace, enter_real_time, mount_tmpfs, sysfs_of,
};

/// The parent of the mount points. Outside the private mount namespace it stays empty.
const ROOT: &str = "/run/ringbolt-disks";
const SECTOR_BYTES: usize = 512;

#[derive(Debug, Parser)]
#[command(about = "Runs a command with slow disks mounted")]
pub(crate) struct Options {
    /// One model per disk. The first is mounted at $DISK1, and its counters are in $DISK1_STAT.
    #[arg(required = true)]
    models: Vec<Model>,
    /// Size of each disk. Every block that was ever written stays in memory.
    #[arg(long, default_value_t = 8)]
    gibibytes: u16,
    /// The command and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

struct Mounted {
    mounts: Mounts<ModelDisk>,
    device: String,
    write_through: WriteThrough,
}

pub(crate) fn main(options: &Options) -> ExitCode {
    enter_namespace(&[]).and_then(|()| run(options)).unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn run(options: &Options) -> Result<ExitCode, String> {
    std::fs::create_dir_all(ROOT).map_err(|error| format!("{ROOT}: {error}"))?;
    mount_tmpfs(ROOT)?;
    if let Err(error) = enter_real_time() {
        eprintln!("busy cores will delay the disks: {error}");
    }
    let mut command = Command::new("chrt");
    command.args(["--other", "0", "setpriv", "--pdeathsig", "KILL"]);
    command.args(["unshare", "--pid", "--mount-proc", "--kill-child", "--"]).args(&options.command);
    let mut disks = Vec::new();
    for (number, model) in (1..).zip(&options.models) {
        // `Mounts` recognizes its loop device by this path, so concurrent runs must differ in it.
        let directory = PathBuf::from(format!("{ROOT}/{number}-{}", std::process::id()));
        let disk = mount(u64::from(options.gibibytes) << 30, &directory)?;
        disk.mounts.disk.set_model(Some(*model));
        command.env(format!("DISK{number}"), &disk.mounts.mounted);
        command.env(format!("DISK{number}_STAT"), sysfs_of(&disk.device).join("stat"));
        disks.push(disk);
    }
    let status = command.status().map_err(|error| format!("chrt: {error}"))?;
    for (number, Mounted { mounts, device, write_through }) in (1..).zip(disks) {
        eprintln!("disk {number}: {}", mounts.disk.lateness());
        mounts.disk.set_model(None);
        // Unmount first: the helper process of `write_through` must outlive the mount.
        mounts.unmount()?;
        drop(write_through);
        mounts.wait_until_free(&device)?;
    }
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(2)))
}

fn mount(size: u64, directory: &Path) -> Result<Mounted, String> {
    let disk = ModelDisk::new(size).map_err(|error| format!("creating a disk: {error}"))?;
    let mounts = Mounts::new(disk, Kind::Ext4, SECTOR_BYTES, directory)?;
    let (device, write_through) = mounts.create_write_through()?;
    Ok(Mounted { mounts, device, write_through })
}
