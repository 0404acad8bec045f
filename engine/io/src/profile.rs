//! Support for builds that are instrumented for profile-guided optimization (PGO).

/// Writes the profile counters to their file, which does not happen automatically when a signal
/// ends the process. Does nothing in other builds.
pub fn write_counters() {
    #[cfg(profiled)]
    {
        // SAFETY: every instrumented binary links this function; it takes no arguments and locks
        // its output file.
        // JUSTIFICATION: there is no safe binding, and only instrumented builds compile this block.
        unsafe extern "C" {
            safe fn __llvm_profile_write_file() -> i32;
        }
        __llvm_profile_write_file();
    }
}
