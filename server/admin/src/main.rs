//! The `ringbolt-admin` binary.

/// A restore allocates millions of small values, as the server does.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

ringbolt_io::disable_huge_pages_at_load!();

fn main() -> std::process::ExitCode {
    ringbolt_admin::cli::run()
}
