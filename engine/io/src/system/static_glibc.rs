//! Keeps a program that is linked statically with glibc from loading the system's NSS modules.
//!
//! glibc looks up hosts, users and groups in the sources that `nsswitch.conf(5)` names, and loads
//! all but `files` and `dns` with `dlopen`. Such a module brings the system's own C library into
//! the process, and a static program then crashes. So a static program uses only those two sources.
//! A release's static and dynamic servers are linked from the same object code, so this is decided
//! at run time.

use std::ffi::{CStr, c_char, c_int};

/// The databases that this program and its libraries read, and their built-in sources.
const SOURCES: [(&CStr, &CStr); 3] =
    [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")];

// SAFETY: this is the declaration in glibc's <nss.h>.
// JUSTIFICATION: the crate libc lacks it.
unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
}

// SAFETY: the section holds pointers to C functions, and this one needs only the C library.
// JUSTIFICATION: any library may look up a name, so this must precede all other code and threads.
#[unsafe(link_section = ".init_array")]
#[used]
static CONFINE_LOOKUPS: extern "C" fn() = confine_lookups;

extern "C" fn confine_lookups() {
    if !is_static() {
        return;
    }
    for (database, sources) in SOURCES {
        // SAFETY: both strings are terminated, and no other thread exists yet.
        // JUSTIFICATION: glibc has no variable or other file that overrides nsswitch.conf.
        let _fails_only_without_memory =
            unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// Whether glibc is part of the program. `dlsym` finds only the symbols of shared libraries.
fn is_static() -> bool {
    // SAFETY: the name is terminated, and the address is not used.
    // JUSTIFICATION: `cfg(target_feature = "crt-static")` cannot tell, because the static and the
    // dynamic server are linked from the same object code.
    unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"getaddrinfo".as_ptr()) }.is_null()
}

#[cfg(test)]
mod tests {
    /// A dynamic program must keep the system's sources, such as LDAP. The suite `package` tests
    /// the static server.
    #[test]
    fn the_way_of_linking_is_recognized() {
        assert_eq!(super::is_static(), cfg!(target_feature = "crt-static"));
    }
}
