//! Keeps backups off the disk that lies below a volume which is not mounted. They would count as
//! healthy there, be lost together with the server, and be hidden once the volume is back. Any
//! backups that are there already may be outdated, so they are not read either.

use std::path::{Path, PathBuf};

use ringbolt_io::mounts::{self, MOUNTED};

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
    mounts::read(table).into_iter().map(|mount| mount.point).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_needs_its_volume() {
        let directory = tempfile::tempdir().unwrap();
        let nfs = directory.path();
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
        assert!(Volume { mount_point: nfs.into() }.require_mounted().is_err());
    }
}
