//! The program `ringbolt-bench`. Its code is in the library, which `ringbolt-measures` shares.

/// The client shares cores with the measured server, so its allocator must be cheap too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    ringbolt_bench::main()
}
