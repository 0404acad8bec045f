//! The number of shards, and the CPU of each thread under `--cpus`.
//!
//! Shard *n* is pinned to the *n*-th CPU of the list. All other threads share the allowed CPUs that
//! have no shard, or all allowed CPUs if there is none.

use std::sync::LazyLock;

use ringbolt_io::{error_text, process, threads};

use crate::config::limits::SHARDS_MAX;
use crate::config::notice::Notice;
use crate::config::{Config, cpu_list};

/// The number of shards: `--shards`, or one per CPU of `--cpus`, or else the default.
#[must_use]
pub fn shard_count(config: &Config) -> usize {
    // Every call must give the same number, even if the memory limit changes.
    static MEMORY_BYTES: LazyLock<u64> =
        LazyLock::new(|| process::memory_bytes().unwrap_or(u64::MAX));
    match (config.shards, config.cpus.len()) {
        (0, 0) => threads::default_shards(config.keyspaces.len(), process::cores(), *MEMORY_BYTES),
        (0, listed) => listed.min(usize::try_from(SHARDS_MAX).unwrap_or(usize::MAX)),
        (configured, ..) => configured,
    }
}

/// The CPUs of a process with `--cpus`.
#[derive(Debug, PartialEq, Eq)]
pub struct Pinning {
    /// The CPU of each shard.
    pub shards: Vec<usize>,
    /// The CPUs that all other threads share.
    pub others: Vec<usize>,
}

impl Pinning {
    /// Checks `--cpus` against the CPUs that this process may use. Returns `None` without the flag.
    ///
    /// # Errors
    /// The cause and the next step.
    pub fn plan(config: &Config) -> Result<Option<Pinning>, String> {
        if config.cpus.is_empty() {
            return Ok(None);
        }
        let allowed = threads::allowed_cpus().map_err(|error| refused(&error))?;
        Pinning::assign(&config.cpus, shard_count(config), allowed).map(Some)
    }

    fn assign(listed: &[usize], count: usize, allowed: Vec<usize>) -> Result<Pinning, String> {
        let without = |cpus: &[usize], taken: &[usize]| -> Vec<usize> {
            cpus.iter().copied().filter(|cpu| !taken.contains(cpu)).collect()
        };
        let outside = without(listed, &allowed);
        if !outside.is_empty() {
            let (outside, allowed) = (cpu_list::format(&outside), cpu_list::format(&allowed));
            return Err(format!(
                "--cpus: this process may run on CPUs {allowed}, but not on {outside}; choose \
                 among those, or allow more with taskset, CPUAffinity= in the systemd unit or \
                 the container's cpuset"
            ));
        }
        let shards: Vec<usize> = listed.iter().copied().cycle().take(count).collect();
        let free = without(&allowed, &shards);
        Ok(Pinning { shards, others: if free.is_empty() { allowed } else { free } })
    }

    /// The log lines that describe the pinning.
    #[must_use]
    pub fn notices(&self) -> Vec<Notice> {
        let fields = vec![
            ("shards", self.shards.len().into()),
            ("shard-cpus", cpu_list::format(&self.shards).into()),
            ("other-threads-cpus", cpu_list::format(&self.others).into()),
        ];
        let mut notices = vec![Notice::info("pinning shards to CPUs", fields.clone())];
        if self.shards[1..].contains(&self.shards[0]) {
            let text = "several shards share a CPU and delay each other; lower --shards or add \
                        CPUs to --cpus";
            notices.push(Notice::warn(text, fields));
        }
        notices
    }
}

/// The message for a failed system call on CPU affinity.
#[must_use]
pub fn refused(error: &std::io::Error) -> String {
    let cause = error_text(error);
    format!("--cpus: cannot set CPU affinity: {cause}; allow sched_setaffinity, or omit --cpus")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other threads get every CPU without a shard, listed or not, and never an empty set.
    #[test]
    fn other_threads_avoid_the_shards() {
        let assign = |listed: &[usize], count| {
            let pinning = Pinning::assign(listed, count, vec![0, 1, 2, 3]).unwrap();
            let warnings = pinning.notices().len() - 1;
            (cpu_list::format(&pinning.shards), cpu_list::format(&pinning.others), warnings)
        };
        assert_eq!(assign(&[3, 1], 2), ("3,1".into(), "0,2".into(), 0));
        assert_eq!(assign(&[1, 2, 3], 1), ("1".into(), "0,2-3".into(), 0));
        assert_eq!(assign(&[2, 3], 3), ("2-3,2".into(), "0-1".into(), 1));
        assert_eq!(assign(&[0, 1, 2, 3], 4), ("0-3".into(), "0-3".into(), 0));
    }

    #[test]
    fn the_default_follows_the_keyspaces_the_cores_and_the_memory() {
        let by_cores = |keyspaces, mib: u64| {
            [1, 2, 4, 64].map(|cores| threads::default_shards(keyspaces, cores, mib << 20))
        };
        assert_eq!(by_cores(1, 128), [1, 1, 1, 1]);
        assert_eq!(by_cores(1, 512), [1, 1, 2, 2]);
        assert_eq!(by_cores(1, 256_000), [1, 1, 3, 7]);
        assert_eq!(by_cores(3, 128), [1, 2, 3, 3]);
        assert_eq!(by_cores(3, 256_000), [1, 2, 3, 9]);
    }
}
