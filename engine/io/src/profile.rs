//! What a program that was built to count how often its parts run has counted.

/// Writes it down. A process that ends by a signal does not do it by itself.
pub fn write_counters() {
    #[cfg(profiled)]
    {
        // SAFETY: each program that counts has the function; it takes nothing and locks its file.
        // JUSTIFICATION: nothing else reaches it, and only builds that count have this line.
        unsafe extern "C" {
            safe fn __llvm_profile_write_file() -> i32;
        }
        __llvm_profile_write_file();
    }
}
