//! The directory that holds all files of one command.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A directory that this process has created. Dropping it deletes it with its contents. Unlike a
/// `TempDir`, it warns if that fails, because it may hold many gigabytes.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory with a random name inside `parent`, which is created if needed.
    pub fn create(parent: &Path) -> io::Result<Scratch> {
        Scratch::create_for("--directory", parent)
    }

    /// Creates a directory with a random name inside `parent`. An error message names `flag`, the
    /// command-line flag that gave `parent`.
    pub fn create_for(flag: &str, parent: &Path) -> io::Result<Scratch> {
        let create = || {
            std::fs::create_dir_all(parent)?;
            // The name is short because the path of a Unix socket is limited.
            let mut builder = tempfile::Builder::new();
            builder.prefix("bench.").permissions(Permissions::from_mode(0o700));
            Ok(Scratch(builder.tempdir_in(parent.canonicalize()?)?.keep()))
        };
        create().map_err(|error: io::Error| {
            let parent = parent.display();
            io::Error::other(format!("{flag}: cannot create a directory in {parent}: {error}"))
        })
    }

    /// Returns its absolute path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("warning: cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Writes out everything that is pending on the file system of `directory`.
pub fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_removes_its_own_files_and_no_others() {
        let parent = Scratch::create(&std::env::temp_dir()).expect("a parent");
        let [first, second] = [(); 2].map(|()| Scratch::create(parent.path()).expect("a child"));
        let (removed, kept) = (first.path().to_owned(), second.path().join("data"));
        std::fs::write(removed.join("data"), "").expect("written");
        std::fs::write(&kept, "").expect("written");
        drop(first);
        assert!(!removed.exists());
        assert!(kept.exists());
    }
}
