//! Turns transparent huge pages off for a program (`PR_SET_THP_DISABLE(2const)`).
//!
//! Under the kernel's setting `always`, the first byte that a thread touches in its heap or stack
//! takes 2 MiB. mimalloc's feature `no_thp` only keeps it from asking for them.

/// Turns huge pages off for this process and its children. If the kernel or a seccomp filter
/// refuses, they stay on. It needs neither the allocator nor Rust's runtime.
pub extern "C" fn disable_huge_pages() {
    let _costs_only_memory = rustix::thread::disable_transparent_huge_pages(true);
}

/// Makes a program call [`disable_huge_pages`] when it is loaded, before mimalloc's constructor,
/// whose priority is at least 101.
#[macro_export]
macro_rules! disable_huge_pages_at_load {
    () => {
        // SAFETY: the section holds pointers to C functions, and this one only makes a system call.
        // JUSTIFICATION: the allocator has touched several huge pages before `main` begins.
        #[unsafe(link_section = ".init_array.00100")]
        #[used]
        static DISABLE_HUGE_PAGES: extern "C" fn() = $crate::process::disable_huge_pages;
    };
}
