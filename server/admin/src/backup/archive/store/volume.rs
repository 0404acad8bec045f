//! Keeps backups off the disk that lies below a volume which is not mounted. They would count as
//! healthy there, be lost together with the server, and be hidden once the volume is back. Any
//! backups that are there already may be outdated, so they are not read either.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const MOUNTED: &str = "/proc/self/mounts";
const EXPECTED: &str = "/etc/fstab";

/// The file system that holds a location.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Volume {
    mount_point: PathBuf,
}

impl Volume {
    /// Finds the volume of the absolute path `root`, which may not exist yet.
    ///
    /// # Errors
    /// The volume does not seem to be mounted.
    pub(super) fn of(root: &Path) -> Result<Volume, String> {
        let mounted = mounted_for(root);
        // Without /proc, nothing shows whether an expected volume is mounted.
        let expected = if mounted.is_empty() { Vec::new() } else { mount_points(EXPECTED) };
        Volume::among(root, &mounted, &expected)
    }

    /// Checks that the volume is still there. It may have been mounted again in between.
    ///
    /// # Errors
    /// It is not mounted any more.
    pub(super) fn require_mounted(&self) -> Result<(), String> {
        let point = &self.mount_point;
        if point.parent().is_none() || mounted_for(point).contains(point) {
            return Ok(());
        }
        Err(format!("the volume at {point:?} is not mounted any more; mount it again"))
    }

    fn among(root: &Path, mounted: &[PathBuf], expected: &[PathBuf]) -> Result<Volume, String> {
        let real = |(up, path): (usize, &Path)| Some((up, path.canonicalize().ok()?));
        let (missing_count, existing) =
            root.ancestors().enumerate().find_map(real).unwrap_or((0, root.into()));
        let holders = mounted.iter().filter(|point| existing.starts_with(point));
        let mount_point = holders.max().map_or(Path::new("/"), PathBuf::as_path);
        let is_absent = |point: &PathBuf| {
            let holds_root = existing.starts_with(point) || root.starts_with(point);
            holds_root && point.starts_with(mount_point) && point != mount_point
        };
        let mut expected = expected.iter().map(|it| it.canonicalize().unwrap_or(it.clone()));
        if let Some(point) = expected.find(is_absent) {
            return Err(format!(
                "{root:?} is on the volume at {point:?}, which is in {EXPECTED} but not mounted; \
                 mount it, or remove its line there if the volume is no longer in use"
            ));
        }
        // A new volume, such as a pod's claim, has no folders yet. The mount points of removable
        // disks come and go below /run.
        let is_top = existing == mount_point && !matches!(existing.to_str(), Some("/" | "/run"));
        match root.parent() {
            Some(parent) if missing_count > 1 && !is_top => Err(format!(
                "{parent:?} does not exist; mount its volume or create it, or write a bucket as \
                 s3://BUCKET/PREFIX"
            )),
            _ => Ok(Volume { mount_point: mount_point.into() }),
        }
    }
}

/// The mount points, after an automounter has had the chance to mount the volume of `path`.
fn mounted_for(path: &Path) -> Vec<PathBuf> {
    let _only_a_trigger = path.join(".").metadata();
    mount_points(MOUNTED)
}

fn mount_points(table: &str) -> Vec<PathBuf> {
    parse_table(&fs::read(table).unwrap_or_default())
}

/// The mount points in a table of the format `fstab(5)`.
fn parse_table(table: &[u8]) -> Vec<PathBuf> {
    let point = |line: &[u8]| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|device| !device.starts_with(b"#"))?;
        fields.next().filter(|point| point.starts_with(b"/")).map(unescape)
    };
    table.split(|byte| *byte == b'\n').filter_map(point).collect()
}

/// Decodes octal escapes, such as `\040` for a space.
fn unescape(mut field: &[u8]) -> PathBuf {
    let octal = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok();
    let mut path = Vec::new();
    while let [byte, rest @ ..] = field {
        let escaped = rest.get(..3).filter(|_| *byte == b'\\').and_then(octal);
        path.push(escaped.unwrap_or(*byte));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_gives_its_mount_points() {
        let table = b"# /dev/a /old ext4\nhost:/x \t/mnt/my\\040nfs nfs\n\n/dev/b none swap\n";
        assert_eq!(parse_table(table), [Path::new("/mnt/my nfs")]);
    }

    #[test]
    fn a_location_needs_its_volume() {
        let nfs = std::env::temp_dir().join(format!("ringbolt-volume-{}", std::process::id()));
        fs::create_dir(&nfs).unwrap();
        let both = [PathBuf::from("/"), nfs.canonicalize().unwrap()];
        let find = |below: &str, mounted: usize, expected: usize| {
            Volume::among(&nfs.join(below), &both[..mounted], &both[..expected])
        };
        for below in ["", "backups", "backups/main"] {
            assert_eq!(find(below, 2, 2), Ok(Volume { mount_point: both[1].clone() }));
            assert!(find(below, 1, 2).unwrap_err().contains("but not mounted"));
        }
        assert!(find("backups/main", 1, 0).unwrap_err().contains("backups\" does not exist"));
        assert_eq!(find("backups", 1, 1), Ok(Volume { mount_point: "/".into() }));
        assert!(Volume { mount_point: nfs.clone() }.require_mounted().is_err());
        fs::remove_dir(&nfs).unwrap();
    }
}
