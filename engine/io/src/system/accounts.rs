//! Looks up users and groups by name, in the system's account databases (`nsswitch.conf(5)`).

use std::ffi::{CString, c_char, c_int};
use std::io;
use std::mem::MaybeUninit;

use crate::limits::{ACCOUNT_BYTES_FIRST, ACCOUNT_BYTES_MAX};

/// The signature of `getpwnam_r(3)` and `getgrnam_r(3)`.
// SAFETY: `look_up` makes the only call.
// JUSTIFICATION: the C library declares both functions so.
type Lookup<T> =
    unsafe extern "C" fn(*const c_char, *mut T, *mut c_char, usize, *mut *mut T) -> c_int;

/// Returns the uid of the user `name`, if there is one. Blocks.
///
/// # Errors
/// The database could not be read.
pub fn user_id(name: &str) -> io::Result<Option<u32>> {
    look_up(name, libc::getpwnam_r, |user| user.pw_uid)
}

/// Returns the gid of the group `name`, if there is one. Blocks.
///
/// # Errors
/// The database could not be read.
pub fn group_id(name: &str) -> io::Result<Option<u32>> {
    look_up(name, libc::getgrnam_r, |group| group.gr_gid)
}

fn look_up<T>(name: &str, lookup: Lookup<T>, id: fn(&T) -> u32) -> io::Result<Option<u32>> {
    let Ok(name) = CString::new(name) else { return Ok(None) };
    let mut texts: Vec<c_char> = vec![0; ACCOUNT_BYTES_FIRST];
    loop {
        let (mut entry, mut found) = (MaybeUninit::<T>::uninit(), std::ptr::null_mut());
        // SAFETY: `name` is terminated, and `entry` and `texts` are writable for their sizes. The
        // call leaves `found` null, or points it to `entry` after filling that in.
        // JUSTIFICATION: only the C library knows accounts that are not in /etc/passwd.
        let (code, id) = unsafe {
            let (buffer, size) = (texts.as_mut_ptr(), texts.len());
            let code = lookup(name.as_ptr(), entry.as_mut_ptr(), buffer, size, &raw mut found);
            (code, found.as_ref().map(id))
        };
        match code {
            // ENOENT: there is no database, as in an image without /etc/passwd.
            0 | libc::ENOENT => return Ok(id),
            libc::EINTR => {}
            libc::ERANGE if texts.len() < ACCOUNT_BYTES_MAX => texts.resize(texts.len() * 2, 0),
            _ => return Err(io::Error::from_raw_os_error(code)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every system has root. An unknown name is not an error.
    #[test]
    fn names_are_looked_up() {
        for lookup in [user_id, group_id] {
            assert_eq!(lookup("root").expect("a database"), Some(0));
            assert_eq!(lookup("no such name").expect("a database"), None);
            assert_eq!(lookup("ro\0ot").expect("no lookup"), None);
        }
    }
}
