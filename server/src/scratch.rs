//! Temporary directories for unit tests.

use std::fs;
use std::path::PathBuf;

/// A directory that is removed on drop.
pub struct Scratch(pub PathBuf);

impl Scratch {
    /// Creates the directory. `name` must differ between tests.
    pub fn new(name: &str) -> Scratch {
        let path = std::env::temp_dir().join(format!("ringbolt-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).expect("a temporary directory");
        Scratch(path)
    }

    /// Writes the file `name`, creates its folders if needed, and returns its path.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().expect("it is below the directory")).expect("a folder");
        fs::write(&path, contents).expect("a temporary file");
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _best_effort = fs::remove_dir_all(&self.0);
    }
}
