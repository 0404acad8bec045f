//! The result of a probe, which is also the format of its JSON file.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::output::file_error;

/// The version of the JSON format. Added fields do not change it.
pub const FORMAT: u32 = 1;
/// The size of the WAL's smallest write.
pub const BLOCK_BYTES: u64 = 4096;
const FILE_BYTES_MAX: usize = 1024 * 1024;
/// A file with a longer latency is damaged: the probe gives up long before an hour.
const LATENCY_US_MAX: u64 = 3_600_000_000;

/// Everything that is known about one machine and one directory on it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    pub format: u32,
    pub machine: Machine,
    pub disk: Disk,
    pub writes: Vec<Writes>,
    pub round_trips: Vec<RoundTrips>,
}

/// The CPUs, memory and limits of the probing process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    pub kernel: String,
    /// The cores that the affinity mask and the CPU quota leave.
    pub cores: u64,
    /// The CPUs of the affinity mask.
    pub cpus: Vec<u64>,
    pub cpu_governor: Option<String>,
    pub memory_bytes: u64,
    pub cgroup: Option<Cgroup>,
    /// The hard limit, to which the server raises its own. `None` is unlimited.
    pub open_files_max: Option<u64>,
    /// `None` is unlimited.
    pub locked_memory_bytes_max: Option<u64>,
    pub io_uring: bool,
    /// The engine that the server would choose, and why.
    pub io_engine: String,
}

/// The lowest limits of the control group and its ancestors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cgroup {
    pub version: u8,
    pub memory_bytes_max: Option<u64>,
    pub cpu_quota_cores: Option<f64>,
}

/// The file system and device below the probed directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    /// An absolute path.
    pub directory: String,
    /// Whether it is the data directory of Ringbolt or etcd.
    pub holds_store: bool,
    pub file_system: String,
    pub storage: Storage,
    pub device: Option<String>,
    pub volatile_write_cache: Option<bool>,
    pub copies_on_write: bool,
    pub direct_io: bool,
    /// `None` if the file system reports no size.
    pub free_bytes: Option<u64>,
}

/// The kind of storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Storage {
    Ssd,
    Virtual,
    Rotational,
    SdCard,
    Network,
    Overlay,
    Memory,
    Unknown,
}

/// Durable writes of one size at one queue depth.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Writes {
    pub bytes: u64,
    pub depth: u64,
    #[serde(flatten)]
    pub series: Series,
}

/// Round trips of one byte, with both ends on one thread.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoundTrips {
    pub socket: String,
    #[serde(flatten)]
    pub series: Series,
}

/// The measurements of one kind of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    pub count: u64,
    pub per_second: f64,
    pub latency_us: Latency,
}

/// Percentiles in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub p50: u64,
    pub p99: u64,
    pub max: u64,
}

impl Probe {
    /// Reads the file that `probe --json` has written.
    pub fn read(path: &Path) -> Result<Probe, String> {
        let text = ringbolt_io::process::read_text(path, FILE_BYTES_MAX)
            .map_err(|error| file_error("cannot read the probe", path, &error))?;
        Probe::parse(&text).map_err(|cause| {
            let next = "write one with: ringbolt-tuning probe --json FILE";
            format!("{} is not a valid probe: {cause}; {next}", path.display())
        })
    }

    fn parse(text: &str) -> Result<Probe, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let Head { format } = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if format != FORMAT {
            return Err(format!("it has format {format}, and this program reads {FORMAT}"));
        }
        let probe: Probe = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let is_plausible = |writes: &Writes| {
            let Latency { p50, p99, max } = writes.series.latency_us;
            writes.series.per_second > 0.0 && p50 <= p99 && p99 <= max && max <= LATENCY_US_MAX
        };
        let faults = [
            (probe.machine.cores == 0 || probe.machine.cpus.is_empty(), "it has no CPU"),
            (probe.memory_bytes() == 0, "it has no memory"),
            (!probe.disk.directory.starts_with('/'), "its directory is not an absolute path"),
            (!probe.writes.iter().any(is_lone_block), "it has no writes of 4096 bytes at depth 1"),
            (!probe.writes.iter().all(is_plausible), "its writes have impossible figures"),
        ];
        match faults.into_iter().find(|(is_present, _)| *is_present) {
            Some((_, fault)) => Err(fault.to_owned()),
            None => Ok(probe),
        }
    }

    /// The latency of one durable block at a time, which is what a lone client waits for.
    pub fn write_latency_us(&self) -> Latency {
        let writes = self.writes.iter().find(|writes| is_lone_block(writes));
        writes.expect("a probe is checked when it is read").series.latency_us
    }

    /// The highest measured throughput of durable writes.
    pub fn write_bytes_per_s(&self) -> f64 {
        self.writes.iter().map(|it| it.bytes as f64 * it.series.per_second).fold(0.0, f64::max)
    }

    /// The memory limit of the control group, if there is one.
    pub fn memory_limit_bytes(&self) -> Option<u64> {
        self.machine.cgroup.as_ref()?.memory_bytes_max
    }

    /// The memory that a server may use.
    pub fn memory_bytes(&self) -> u64 {
        self.machine.memory_bytes.min(self.memory_limit_bytes().unwrap_or(u64::MAX))
    }
}

fn is_lone_block(writes: &Writes) -> bool {
    writes.bytes == BLOCK_BYTES && writes.depth == 1
}

impl Storage {
    /// The name in a sentence.
    pub fn describe(self) -> &'static str {
        match self {
            Storage::Ssd => "a local SSD",
            Storage::Virtual => "a virtual disk",
            Storage::Rotational => "a rotational disk",
            Storage::SdCard => "an SD card, eMMC or USB stick",
            Storage::Network => "a network file system",
            Storage::Overlay => "a container's overlay",
            Storage::Memory => "memory",
            Storage::Unknown => "an unidentified device",
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Eight cores, 32 GiB and 500 GB on `storage`, whose p99 is twice its `p50_us`.
    pub fn sample(storage: Storage, p50_us: u64) -> Probe {
        let latency_us = Latency { p50: p50_us, p99: 2 * p50_us, max: 4 * p50_us };
        let series = Series { count: 2000, per_second: 1e6 / p50_us as f64, latency_us };
        let machine = Machine {
            kernel: "6.12.0".into(),
            cores: 8,
            cpus: (0..8).collect(),
            cpu_governor: None,
            memory_bytes: 32 << 30,
            cgroup: None,
            open_files_max: Some(524_288),
            locked_memory_bytes_max: Some(8 << 20),
            io_uring: true,
            io_engine: "io_uring".into(),
        };
        let disk = Disk {
            directory: "/srv".into(),
            holds_store: false,
            file_system: "ext4".into(),
            storage,
            device: None,
            volatile_write_cache: None,
            copies_on_write: false,
            direct_io: true,
            free_bytes: Some(500_000_000_000),
        };
        let writes = [BLOCK_BYTES, 128 * 1024].map(|bytes| Writes { bytes, depth: 1, series });
        Probe { format: FORMAT, machine, disk, writes: writes.into(), round_trips: Vec::new() }
    }

    #[test]
    fn a_file_is_read_back_and_a_damaged_one_is_refused() {
        let probe = sample(Storage::SdCard, 4000);
        let json = serde_json::to_string(&probe).unwrap();
        assert_eq!(Probe::parse(&json), Ok(probe));
        for (from, to, cause) in [
            (r#""format":1"#, r#""format":2"#, "format 2"),
            (r#""cores":8"#, r#""cores":0"#, "no CPU"),
            (r#""depth":1"#, r#""depth":2"#, "depth 1"),
            (r#""max":16000"#, r#""max":18446744073709551615"#, "impossible"),
            ("sd-card", "tape", "unknown variant"),
        ] {
            assert!(Probe::parse(&json.replace(from, to)).unwrap_err().contains(cause), "{to}");
        }
    }
}
