//! Reads mount tables in the format of `fstab(5)`.
//!
//! procfs cannot do this job: it does not read `/etc/fstab`, leaves the spaces of a path escaped,
//! and refuses a whole table for one path that is not UTF-8.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// The table of the file systems that this process sees, in the order in which they were mounted.
pub const MOUNTED: &str = "/proc/self/mounts";

/// One line of a mount table.
#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device, or whatever else the file system takes as its source.
    pub source: PathBuf,
    /// The absolute path of the mount point.
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub file_system: String,
}

/// Returns the mounts in the file `table`, or none if it cannot be read. Blocks.
#[must_use]
pub fn read(table: &str) -> Vec<Mount> {
    fs::read(table).unwrap_or_default().split(|byte| *byte == b'\n').filter_map(parse).collect()
}

fn parse(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
    Some(Mount {
        source: fields.next().filter(|source| !source.starts_with(b"#")).map(unescape)?,
        point: fields.next().filter(|point| point.starts_with(b"/")).map(unescape)?,
        file_system: String::from_utf8_lossy(fields.next().unwrap_or_default()).into_owned(),
    })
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
    fn a_line_gives_its_mount() {
        let point = OsString::from_vec(b"/mnt/my caf\xe9".to_vec()).into();
        let expected = Mount { source: "host:/x".into(), point, file_system: "nfs".into() };
        assert_eq!(parse(b"host:/x \t/mnt/my\\040caf\xe9 nfs"), Some(expected));
        for line in ["# /dev/a /old ext4", "#/dev/a /old ext4", "", "/dev/b none swap"] {
            assert_eq!(parse(line.as_bytes()), None, "{line}");
        }
    }
}
