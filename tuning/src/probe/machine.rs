//! Reads the CPUs, the memory and the limits of this process.

use std::path::{Path, PathBuf};

use procfs::{FromRead, ProcessCGroup, ProcessCGroups};
use ringbolt_io::process;
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::model::{Cgroup, Machine};

/// Inspects the machine. `io_engine` is the sentence of `ringbolt_io` on its automatic choice.
pub fn inspect(io_engine: String) -> Machine {
    let cores = process::cores() as u64;
    let cpus = match sched_getaffinity(None) {
        Ok(set) => (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).map(|n| n as u64).collect(),
        Err(_) => (0..cores).collect::<Vec<_>>(),
    };
    let governor = |cpu| format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
    let system = rustix::system::sysinfo();
    let groups = ProcessCGroups::from_file("/proc/self/cgroup").map_or(Vec::new(), |it| it.0);
    Machine {
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        cores,
        cpu_governor: cpus.last().and_then(|cpu| read(governor(cpu))),
        cpus,
        memory_bytes: system.totalram.saturating_mul(system.mem_unit.into()),
        cgroup: version(&groups).map(|version| Cgroup {
            version,
            memory_bytes_max: process::group_memory_limit_bytes(),
            cpu_quota_cores: cpu_quota_cores(&groups, read),
        }),
        open_files_max: getrlimit(Resource::Nofile).maximum,
        locked_memory_bytes_max: getrlimit(Resource::Memlock).current,
        io_uring: io_engine.starts_with("io_uring"),
        io_engine,
    }
}

/// The trimmed text of a file of the kernel.
pub fn read(path: impl AsRef<Path>) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// The path of the group in the v1 hierarchy with this controller.
fn v1_group<'a>(groups: &'a [ProcessCGroup], controller: &str) -> Option<&'a str> {
    let group = groups.iter().find(|it| it.controllers.iter().any(|name| name == controller))?;
    Some(&group.pathname)
}

fn v2_group(groups: &[ProcessCGroup]) -> Option<&str> {
    Some(&groups.iter().find(|it| it.hierarchy == 0)?.pathname)
}

/// A hybrid system has both versions, with the controllers in v1.
fn version(groups: &[ProcessCGroup]) -> Option<u8> {
    let v1 = v1_group(groups, "memory").or(v1_group(groups, "cpu"));
    v1.map(|_| 1).or(v2_group(groups).map(|_| 2))
}

/// The lowest CPU quota of the group and its ancestors (`cgroups(7)`).
fn cpu_quota_cores(
    groups: &[ProcessCGroup],
    read: impl Fn(PathBuf) -> Option<String>,
) -> Option<f64> {
    let v1 = v1_group(groups, "cpu");
    let root = Path::new(if v1.is_some() { "/sys/fs/cgroup/cpu" } else { "/sys/fs/cgroup" });
    let quota_of = |group: &Path| {
        let file = |name| read(root.join(group).join(name));
        let text = match v1 {
            Some(_) => format!("{} {}", file("cpu.cfs_quota_us")?, file("cpu.cfs_period_us")?),
            None => file("cpu.max")?,
        };
        // Without a quota, v1 has -1 and v2 has `max`.
        let (quota, period) = text.split_once(' ')?;
        Some(quota.parse::<u64>().ok()? as f64 / period.parse::<u64>().ok()?.max(1) as f64)
    };
    let own = v1.or(v2_group(groups))?.trim_start_matches('/');
    Path::new(own).ancestors().filter_map(quota_of).reduce(f64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_cpu_quota_counts_in_both_versions() {
        let files = |path: PathBuf| {
            let text = match path.to_str()?.strip_prefix("/sys/fs/cgroup/")? {
                "a/b/cpu.max" => "max 100000",
                "a/cpu.max" => "150000 100000",
                "cpu.max" => "400000 100000",
                "cpu/a/cpu.cfs_quota_us" => "-1",
                "cpu/cpu.cfs_quota_us" => "50000",
                "cpu/a/cpu.cfs_period_us" | "cpu/cpu.cfs_period_us" => "100000",
                _ => return None,
            };
            Some(text.to_owned())
        };
        for (text, expected) in [
            ("0::/a/b", (Some(2), Some(1.5))),
            ("3:cpuset:/\n2:cpu,cpuacct:/a\n0::/a/b", (Some(1), Some(0.5))),
            ("", (None, None)),
        ] {
            let ProcessCGroups(groups) = FromRead::from_read(text.as_bytes()).unwrap();
            assert_eq!((version(&groups), cpu_quota_cores(&groups, files)), expected);
        }
    }
}
