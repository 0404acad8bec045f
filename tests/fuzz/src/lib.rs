//! Fuzz targets for all code that parses untrusted bytes.
//!
//! ```text
//! seeds (valid frames, requests and files) ─► fuzzer ─► run(input) of one module
//!     ─► returns: the input was served, rejected or had no effect
//!     ─► panics: an assertion in the code or an invariant of the module failed
//! ```
//!
//! Each module has a deterministic `run` function for one input, and `seeds` for the seed corpus.
//! Only the binaries in `fuzz_targets` link libFuzzer, so tests and lints cover this crate as
//! ordinary code.

/// Fixtures, damage and checkers of the corruption tests. Included by path, to avoid instrumenting
/// the whole `tests` crate.
#[path = "../../src/corrupt/mod.rs"]
pub mod corrupt;
/// The part of the test rig that `corrupt` uses.
#[path = "../../src/rig"]
pub mod rig {
    pub mod rng;
}

pub mod bbolt;
pub mod certificates;
pub mod client_hello;
pub mod config;
pub mod etcd_link;
pub mod etcd_log;
pub mod files;
pub mod gateway;
pub mod grpc;
pub mod hpack;
pub mod http1;
pub mod http2;
pub mod messages;
pub mod patch;
pub mod requests;
pub mod script;
pub mod tokens;

/// The server's allocator. The C library's would take a seventh of each input's time.
#[cfg(feature = "libfuzzer")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The entry points of one fuzz target.
pub struct Target {
    /// The name of the target's binary, without the `fuzz-` prefix.
    pub name: &'static str,
    /// Runs one input and panics if an invariant is violated.
    pub run: fn(&[u8]),
    /// Builds the seed corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Builds the dictionary of tokens that the fuzzer may insert.
    pub words: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
#[must_use]
pub fn targets() -> Vec<Target> {
    macro_rules! all {
        ($($name:ident),*) => {
            vec![$(Target {
                name: stringify!($name),
                run: $name::run,
                seeds: $name::seeds,
                words: $name::words,
            }),*]
        };
    }
    all!(
        bbolt,
        certificates,
        client_hello,
        config,
        etcd_link,
        etcd_log,
        files,
        gateway,
        grpc,
        hpack,
        http1,
        http2,
        messages,
        patch,
        requests,
        tokens
    )
}

#[cfg(test)]
mod tests {
    use super::targets;

    /// Every seed passes its target, also when truncated or with one byte changed.
    #[test]
    fn seeds_pass() {
        for target in targets() {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{} has no seeds", target.name);
            for seed in seeds {
                (target.run)(&seed);
                (target.run)(&seed[..seed.len() / 2]);
                let mut wrong = seed.clone();
                if let Some(byte) = wrong.get_mut(seed.len() / 3) {
                    *byte ^= 0x55;
                }
                (target.run)(&wrong);
            }
            (target.run)(&[]);
        }
    }
}
