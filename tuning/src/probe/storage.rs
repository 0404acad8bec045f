//! Identifies the file system and the device below a directory, from `/proc` and `/sys`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_io::mounts::{self, MOUNTED, Mount};
use rustix::fs::{major, minor};

use super::machine::read;
use super::model::{Disk, Storage};

const NETWORK_FILE_SYSTEMS: &str = "nfs nfs4 cifs smb3 ceph 9p virtiofs lustre afs \
    fuse.glusterfs fuse.sshfs fuse.s3fs fuse.gcsfuse fuse.juicefs fuse.rclone";
/// The starts of the kernel's names for devices that a hypervisor or a network provides.
const VIRTUAL_DEVICES: [&str; 5] = ["vd", "xvd", "rbd", "nbd", "drbd"];
/// Parts of the vendor or model of virtual disks that appear as SCSI or NVMe devices.
const VIRTUAL_MODELS: [&str; 7] =
    ["elastic block store", "persistentdisk", "-pd", "virtual", "qemu", "vbox", "accelerator"];
/// The most layers of partitions, RAID and device mappers that are followed.
const LAYERS_MAX: usize = 8;

/// What sysfs says about a whole block device.
#[derive(Default)]
struct Device {
    name: String,
    model: String,
    is_rotational: bool,
    is_removable: bool,
    volatile_write_cache: Option<bool>,
}

/// Inspects the absolute path `directory`. The caller has found out `direct_io` and
/// `copies_on_write` with a file in it.
pub fn inspect(directory: &Path, direct_io: bool, copies_on_write: bool) -> Disk {
    let mount = mount_of(mounts::read(MOUNTED), directory);
    let file_system = mount.as_ref().map_or("unknown", |mount| &mount.file_system);
    // btrfs reports an anonymous device for its files, so the mount's source is tried too.
    let device = fs::metadata(directory).ok().and_then(|metadata| find_device(metadata.dev()));
    let device = device.or_else(|| find_device(fs::metadata(&mount.as_ref()?.source).ok()?.rdev()));
    let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0);
    Disk {
        directory: directory.to_string_lossy().into_owned(),
        holds_store: holds_store(directory),
        file_system: file_system.to_owned(),
        storage: classify(file_system, device.as_ref()),
        volatile_write_cache: device.as_ref().and_then(|device| device.volatile_write_cache),
        device: device.map(|device| format!("{} {}", device.name, device.model).trim().to_owned()),
        copies_on_write,
        direct_io,
        free_bytes: space.map(|space| space.f_bavail.saturating_mul(space.f_frsize)),
    }
}

/// The mount that holds `path`. Of several mounts at one point, the last hides the others.
fn mount_of(mounts: Vec<Mount>, path: &Path) -> Option<Mount> {
    let holders = mounts.into_iter().filter(|mount| path.starts_with(&mount.point));
    holders.max_by_key(|mount| mount.point.as_os_str().len())
}

fn find_device(number: u64) -> Option<Device> {
    let link = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    let mut path = fs::canonicalize(link).ok()?;
    for _ in 0..LAYERS_MAX {
        let Some(lower) = lower_layer(&path) else { break };
        path = lower;
    }
    let attribute = |name| read(path.join(name));
    // A virtio device has a PCI id as its vendor.
    let model = [attribute("device/vendor"), attribute("device/model")].into_iter().flatten();
    Some(Device {
        name: path.file_name()?.to_string_lossy().into_owned(),
        model: model.filter(|part| !part.starts_with("0x")).collect::<Vec<_>>().join(" "),
        is_rotational: attribute("queue/rotational").is_some_and(|value| value == "1"),
        is_removable: attribute("removable").is_some_and(|value| value == "1"),
        volatile_write_cache: attribute("queue/write_cache").map(|value| value == "write back"),
    })
}

/// The disk of a partition, or the first device below a RAID or a device mapper.
fn lower_layer(device: &Path) -> Option<PathBuf> {
    if device.join("partition").exists() {
        return device.parent().map(Path::to_path_buf);
    }
    let first = fs::read_dir(device.join("slaves")).ok()?.flatten().map(|it| it.path()).min()?;
    fs::canonicalize(first).ok()
}

fn classify(file_system: &str, device: Option<&Device>) -> Storage {
    match file_system {
        "tmpfs" | "ramfs" | "devtmpfs" => return Storage::Memory,
        "overlay" | "fuse.fuse-overlayfs" => return Storage::Overlay,
        _ if NETWORK_FILE_SYSTEMS.split(' ').any(|name| name == file_system) => {
            return Storage::Network;
        }
        _ => {}
    }
    let Some(device) = device else { return Storage::Unknown };
    let is_named = |starts: &[&str]| starts.iter().any(|start| device.name.starts_with(start));
    let model = device.model.to_lowercase();
    if is_named(&["zram", "ram"]) {
        Storage::Memory
    } else if is_named(&["loop"]) {
        Storage::Unknown
    } else if is_named(&VIRTUAL_DEVICES) || VIRTUAL_MODELS.iter().any(|it| model.contains(it)) {
        // Test this before the rotational flag, which most virtual disks have whatever backs them.
        Storage::Virtual
    } else if is_named(&["mmcblk"]) || device.is_removable {
        Storage::SdCard
    } else if device.is_rotational {
        Storage::Rotational
    } else {
        Storage::Ssd
    }
}

/// Returns true for a data directory of Ringbolt or etcd.
pub fn holds_store(directory: &Path) -> bool {
    ["member/keyspaces", "keyspaces", "member/wal"].iter().any(|name| directory.join(name).is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_and_latest_mount_holds_a_path() {
        let table = [("/", "ext4"), ("/a b", "nfs4"), ("/a b", "tmpfs")];
        let mount = |(point, file_system): (&str, &str)| Mount {
            source: "none".into(),
            point: point.into(),
            file_system: file_system.into(),
        };
        assert_eq!(mount_of(table.map(mount).into(), "/a b/c".as_ref()), Some(mount(table[2])));
        assert_eq!(mount_of(table.map(mount).into(), "/a bc".as_ref()), Some(mount(table[0])));
    }

    #[test]
    fn devices_are_told_apart() {
        for (file_system, name, model, is_rotational, expected) in [
            ("ext4", "nvme0n1", "Samsung SSD 990 PRO", false, Storage::Ssd),
            ("xfs", "nvme0n1", "Amazon Elastic Block Store", false, Storage::Virtual),
            ("ext4", "vda", "", true, Storage::Virtual),
            ("ext4", "sda", "ATA WDC WD40EFRX", true, Storage::Rotational),
            ("f2fs", "mmcblk0", "", false, Storage::SdCard),
            ("ext4", "zram0", "", false, Storage::Memory),
            ("fuse.sshfs", "", "", false, Storage::Network),
            ("overlay", "", "", false, Storage::Overlay),
        ] {
            let (name, model) = (name.to_owned(), model.to_owned());
            let device = Device { name, model, is_rotational, ..Device::default() };
            assert_eq!(classify(file_system, Some(&device)), expected, "{}", device.name);
        }
        assert_eq!(classify("zfs", None), Storage::Unknown);
    }
}
