//! The `ringbolt-admin` binary.

/// A restore allocates millions of small values, as the server does.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    ringbolt_admin::cli::run()
}
