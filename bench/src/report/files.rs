//! Writes report files. A regular file is replaced atomically, so that a reader never sees a part
//! of it and a failure leaves the previous report.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::Access;
use tempfile::NamedTempFile;

/// The length of a chain of symbolic links at which Linux gives up too.
const LINKS_MAX: usize = 40;
/// How much of a file is read to tell what it holds.
const HEAD_BYTES: u64 = 512;

/// What a path leads to.
enum Destination {
    Stdout,
    /// A device, a FIFO or an inherited descriptor, which must not be replaced.
    Stream,
    /// A regular file, which need not exist, with all symbolic links resolved.
    File(PathBuf),
}

/// Returns true if the path names standard output.
pub fn is_stdout(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|name| path == Path::new(name))
}

/// Returns true if the path names a regular file, beside which others can be written.
pub fn is_regular(path: &Path) -> bool {
    matches!(destination(path), Ok(Destination::File(_)))
}

/// Fails if [`write`] would. Returns a path that is the same for two names of one file.
pub fn check(path: &Path) -> io::Result<PathBuf> {
    match destination(path)? {
        Destination::Stdout => Ok(PathBuf::from("-")),
        // Opening a FIFO would wait for its reader, and closing it would end the reader's input.
        Destination::Stream => {
            rustix::fs::access(path, Access::WRITE_OK)?;
            Ok(path.to_owned())
        }
        Destination::File(file) => {
            if file.exists() {
                rustix::fs::access(&file, Access::WRITE_OK)?;
            }
            // Every report is text, so this cannot be an earlier one.
            if head(&file).contains(&0) {
                let text = "it is a recording or another binary file; give the report another name";
                return Err(io::Error::other(text));
            }
            create_beside(&file)?.close()?;
            Ok(file)
        }
    }
}

/// Returns the first bytes of a regular file, or none if they cannot be read.
pub fn head(file: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    if file.is_file() {
        drop(File::open(file).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut bytes)));
    }
    bytes
}

/// Writes the content to the path.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    match destination(path)? {
        Destination::Stdout => io::stdout().write_all(content).and_then(|()| io::stdout().flush()),
        Destination::Stream => OpenOptions::new().append(true).open(path)?.write_all(content),
        Destination::File(file) => replace(&file, content),
    }
}

fn destination(path: &Path) -> io::Result<Destination> {
    if is_stdout(path) {
        return Ok(Destination::Stdout);
    }
    if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(io::Error::other("it is a directory; name a file in it"));
    }
    let is_descriptor =
        ["/dev/stderr", "/dev/fd", "/proc/self/fd"].iter().any(|start| path.starts_with(start));
    if is_descriptor || fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(Destination::Stream);
    }
    // `canonicalize` alone would fail for a file that does not exist yet, and for a link to one.
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else { break };
        match fs::read_link(&path) {
            Ok(target) => path = directory.join(target),
            Err(_) => return Ok(Destination::File(directory.canonicalize()?.join(name))),
        }
    }
    Err(io::Error::other("it does not lead to a file"))
}

fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let mut out = create_beside(file)?;
    if let Ok(previous) = fs::metadata(file) {
        out.as_file().set_permissions(previous.permissions())?;
    }
    out.as_file_mut().write_all(content)?;
    out.as_file().sync_all()?;
    out.persist(file)?;
    Ok(())
}

/// The mode is that of any new file, from which the umask is subtracted.
fn create_beside(file: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new()
        .prefix(".ringbolt-bench-")
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(file.parent().unwrap_or(file))
}
