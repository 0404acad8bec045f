//! Reads the files that flags name, and quotes their paths for a message.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use crate::text::shell_word;

/// [`read_file`] or [`read_once`].
pub type Reader = fn(&Path, usize) -> io::Result<Vec<u8>>;

/// Reads a whole regular file. For a file that may be read again later, to notice changes.
///
/// # Errors
/// Any OS error, or the file is not a regular one of at most `bytes_max`.
pub fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    // Opening a FIFO would block, and a pipe could not be read a second time.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    read_once(path, bytes_max)
}

/// Reads a whole file, which may be a pipe.
///
/// # Errors
/// Any OS error, or the file has more than `bytes_max`.
pub fn read_once(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::other(format!("longer than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// `path` as one word of a shell command, quoted only if necessary.
#[must_use]
pub fn quoted(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}
