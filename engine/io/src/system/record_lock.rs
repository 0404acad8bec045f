//! Open file description locks (`fcntl(2)` F_OFD_SETLK), which `flock(2)` does not see.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Takes a read lock on the whole of `file`, until it is closed. Unlike a POSIX record lock, it
/// survives the closing of another descriptor of the same file.
///
/// # Errors
/// `WouldBlock` if the file has a write lock, or any other OS error.
pub fn lock_records(file: &File) -> io::Result<()> {
    // SAFETY: all fields of `flock` are integers, and zeros mean the whole file. The descriptor is
    // open, and the call only reads `lock`.
    // JUSTIFICATION: neither std nor rustix wraps F_OFD_SETLK.
    let code = unsafe {
        let mut lock: libc::flock = std::mem::zeroed();
        lock.l_type = READ_LOCK;
        libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock)
    };
    match (code, io::Error::last_os_error()) {
        (0, _) => Ok(()),
        (_, error) if error.raw_os_error() == Some(libc::EACCES) => {
            Err(io::ErrorKind::WouldBlock.into())
        }
        (_, error) => Err(error),
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the constant is 0 or 1")]
const READ_LOCK: libc::c_short = libc::F_RDLCK as libc::c_short;
