//! Temporary directories for unit tests.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

/// A directory that is removed on drop.
pub struct Scratch(pub PathBuf, #[expect(dead_code, reason = "it acts on drop")] TempDir);

impl Scratch {
    /// Creates a directory with `name` in its path.
    pub fn new(name: &str) -> Scratch {
        let directory = TempDir::with_prefix(name).expect("a temporary directory");
        Scratch(directory.path().into(), directory)
    }

    /// Writes the file `name`, creates its folders if needed, and returns its path.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().expect("it is below the directory")).expect("a folder");
        fs::write(&path, contents).expect("a temporary file");
        path
    }
}
