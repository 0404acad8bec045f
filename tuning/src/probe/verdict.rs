//! Judges a probe in words.

use serde::Serialize;

use super::model::{Probe, Storage};
use crate::text::{self, micros};

/// The highest p99 of a durable write for each grade. 10 ms is also etcd's recommendation.
pub const FAST_US_MAX: u64 = 2_000;
pub const ADEQUATE_US_MAX: u64 = 10_000;
const SLOW_US_MAX: u64 = 100_000;
/// An apiserver opens some 70 connections, and the server keeps about 450 files for itself.
const OPEN_FILES_MIN: u64 = 4096;

/// The verdict on the disk, and what else deserves attention.
#[derive(Serialize)]
pub struct Verdict {
    pub grade: &'static str,
    pub text: String,
    /// What endangers data or latency under any profile that uses the disk.
    pub disk_warnings: Vec<String>,
    pub machine_warnings: Vec<String>,
    pub notes: Vec<String>,
}

/// Judges by the p99 of a lone durable write, unless the storage is not durable at all.
pub fn judge(probe: &Probe) -> Verdict {
    let latency = probe.write_latency_us();
    let (grade, meaning) = match latency.p99 {
        _ if probe.disk.storage == Storage::Memory => {
            ("not durable", "These are writes to memory, and say nothing about a disk.")
        }
        p99 if p99 <= FAST_US_MAX => ("fast", "It suits fsync=safe at any size of cluster."),
        p99 if p99 <= ADEQUATE_US_MAX => {
            ("adequate", "It suits fsync=safe, and sets the latency of every write.")
        }
        p99 if p99 <= SLOW_US_MAX => (
            "slow",
            "With fsync=safe, one write in a hundred or more takes over 10 ms. That is enough \
             for a small cluster; for a large one, put --wal-dir on a faster disk.",
        ),
        _ => (
            "too slow",
            "With fsync=safe, clients will see stalls and timeouts. Use another disk, or accept \
             what the profile sd-card can lose.",
        ),
    };
    let text = format!(
        "A durable write takes {} (p99 {}), and large ones reach {}/s. {meaning}",
        micros(latency.p50),
        micros(latency.p99),
        text::bytes(text::whole(probe.write_bytes_per_s())),
    );
    let (disk_warnings, machine_warnings) = (disk_warnings(probe), machine_warnings(probe));
    Verdict { grade, text, disk_warnings, machine_warnings, notes: notes(probe) }
}

fn disk_warnings(probe: &Probe) -> Vec<String> {
    let storage = match probe.disk.storage {
        Storage::Memory => {
            "The directory is in memory: a reboot loses everything, even with fsync=safe, and the \
             files count against the RAM. Choose a directory on a disk."
        }
        Storage::Overlay => {
            "The directory is in a container's own layer, which is deleted with the container. \
             Mount a volume there."
        }
        Storage::Network => {
            "The directory is on a network file system: its outages stall every write, and \
             durability depends on its server. Prefer ext4 or xfs on a block device."
        }
        Storage::SdCard => {
            "Small flash devices wear out under frequent flushes, and some lose flushed data in a \
             power loss. Keep a backup on another device."
        }
        _ => "",
    };
    let metadata = "The file system is copy-on-write, so each WAL write also writes metadata. \
        Prefer ext4 or xfs.";
    present([(!storage.is_empty(), storage.into()), (probe.disk.copies_on_write, metadata.into())])
}

fn machine_warnings(probe: &Probe) -> Vec<String> {
    let machine = &probe.machine;
    let files = machine.open_files_max.unwrap_or(u64::MAX);
    let quota = machine.cgroup.as_ref().and_then(|cgroup| cgroup.cpu_quota_cores);
    let quota = quota.unwrap_or(f64::MAX);
    present([
        (
            files < OPEN_FILES_MIN,
            format!(
                "The limit of {files} open files leaves room for few clients. Raise it to 65536 \
                 (ulimit -n, LimitNOFILE=)."
            ),
        ),
        (
            quota < machine.cpus.len() as f64,
            format!(
                "The control group has a CPU quota of {quota:.1} cores. Once that is used up, the \
                 kernel stops the server until the next period, usually for up to 100 ms. Prefer \
                 a cpuset or CPU weights."
            ),
        ),
    ])
}

fn notes(probe: &Probe) -> Vec<String> {
    let disk = &probe.disk;
    let notes = [
        (
            disk.volatile_write_cache == Some(true),
            "The device has a volatile write cache. The figures include flushing it, and \
             durability relies on the device to honor that.",
        ),
        (
            disk.storage == Storage::Virtual,
            "A virtual disk may be throttled under sustained load, which a probe of seconds does \
             not show. Compare its provisioned IOPS and throughput with `ringbolt-tuning plan`.",
        ),
        (
            disk.storage == Storage::Rotational,
            "Any other I/O on a rotational disk, checkpoints included, makes WAL writes wait for \
             seeks. Give --wal-dir a disk of its own.",
        ),
        (
            !disk.direct_io && disk.storage != Storage::Memory,
            "On this file system the WAL uses the page cache and fdatasync, and is as durable.",
        ),
    ];
    present(notes.map(|(applies, text)| (applies, text.to_owned())))
}

/// The texts whose condition holds.
pub fn present(texts: impl IntoIterator<Item = (bool, String)>) -> Vec<String> {
    texts.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::model::tests::sample;

    #[test]
    fn the_grade_follows_the_p99_and_memory_is_never_fast() {
        let grades = [100, 2000, 20_000, 200_000].map(|us| judge(&sample(Storage::Ssd, us)).grade);
        assert_eq!(grades, ["fast", "adequate", "slow", "too slow"]);
        let verdict = judge(&sample(Storage::Memory, 2));
        assert_eq!(verdict.grade, "not durable");
        assert!(verdict.disk_warnings[0].contains("a reboot loses everything"));
    }
}
