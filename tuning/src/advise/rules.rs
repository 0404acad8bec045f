//! The settings that are calculated from a probe.

use crate::probe::model::{Probe, Storage};
use crate::profile::{Profile, Setting};
use crate::sizing::{self, MIB};
use crate::text::{bytes, micros};

const CALCULATED_KEYS: &str = "quota-backend-bytes, memory-budget, auto-compaction-retention, \
    election-timeout, heartbeat-interval, flush-interval, warning-unary-request-duration, \
    io-engine, shards and spin-us";
/// The smallest quota that is advised, even if the machine is too small for it.
const QUOTA_MIB_MIN: u64 = 16;
/// The server's default election timeout, and the longest that it accepts.
const ELECTION_TIMEOUT_MS_DEFAULT: u64 = 1000;
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;
/// A short timeout that is only suggested and never set, because the probe sees neither the network
/// nor the other members.
const ELECTION_TIMEOUT_MS_SHORT: u64 = 200;
const SHORT_ELECTION_OFFER: &str = " This machine allows election-timeout 200 with \
    heartbeat-interval 20. Set both if every member is offered them, none is etcd, and their \
    round trips stay below 20 ms.";
/// The highest value that is advised for `spin-us`, the time of busy polling.
const SPIN_US_MAX: u64 = 10_000;

/// The rules for one probe and one profile.
pub struct Rules<'a> {
    pub probe: &'a Probe,
    pub profile: &'a Profile,
}

/// A calculated value, and how it follows from the probe.
pub struct Calculated {
    /// `None` leaves the server's default.
    pub value: Option<String>,
    pub derivation: String,
}

impl Rules<'_> {
    /// Calculates a setting that has no fixed value.
    pub fn calculate(&self, setting: &Setting) -> Result<Calculated, String> {
        let ms = |(ms, how)| (Some(format!("{ms}ms")), how);
        let mib = |(mib, how): (u64, _)| (Some(sizing::setting(mib.saturating_mul(MIB))), how);
        let number = |(number, how): (u64, _)| (Some(number.to_string()), how);
        let key = setting.key.as_str();
        let (value, derivation) = match key {
            "quota-backend-bytes" => mib(self.quota_mib()),
            "memory-budget" => mib(self.budget_mib()),
            "auto-compaction-retention" => mib(self.retention_mib()?),
            "election-timeout" => number(self.election_timeout_ms()),
            "heartbeat-interval" => number(self.heartbeat_interval_ms()),
            "flush-interval" => ms(self.times_p99(key, 100)),
            "warning-unary-request-duration" => ms(self.times_p99(key, 20)),
            "shards" => number(self.shards()),
            "io-engine" => self.io_engine(),
            "spin-us" if self.probe.machine.cores < 2 => {
                (None, "Left out: the only core is needed for clients and the kernel too.".into())
            }
            "spin-us" => number(self.spin_us()),
            _ => {
                let only = format!("only {CALCULATED_KEYS} can be calculated");
                return Err(format!("the setting {key:?} needs a value; {only}"));
            }
        };
        Ok(Calculated { value, derivation })
    }

    /// The largest stored size that the RAM holds, and that the disk holds if it is used.
    pub fn capacity_bytes(&self) -> (u64, Option<u64>) {
        let budget = self.fixed_bytes("memory-budget");
        let budget = budget.unwrap_or(self.budget_mib().0.saturating_mul(MIB));
        let mut in_ram = sizing::stored_in_ram(self.share_bytes(), budget);
        if self.profile.fsync() == "memory" {
            return (in_ram, None);
        }
        if self.probe.disk.storage == Storage::Memory {
            // On a RAM disk, the files take another four times the RAM of the store.
            in_ram /= 5;
        }
        (in_ram, self.probe.disk.free_bytes.map(sizing::stored_on_disk))
    }

    /// The quota that the configuration ends up with.
    pub fn quota_bytes(&self) -> u64 {
        let default = 2048 * MIB;
        match self.profile.setting("quota-backend-bytes").map(Setting::value) {
            Some(None) => self.quota_mib().0.saturating_mul(MIB),
            _ => self.fixed_bytes("quota-backend-bytes").unwrap_or(default),
        }
    }

    fn fixed_bytes(&self, key: &str) -> Option<u64> {
        let size = ringbolt_connect::quantity::size::bytes(&self.profile.setting(key)?.value()?);
        size.ok().filter(|bytes| *bytes > 0)
    }

    fn fixed_number(&self, key: &str) -> Option<u64> {
        self.profile.setting(key)?.value()?.parse().ok()
    }

    /// The RAM that the server may use.
    fn share_bytes(&self) -> u64 {
        let share = self.probe.machine.memory_bytes / 100 * self.profile.memory_percent;
        self.probe.memory_limit_bytes().map_or(share, |_| self.probe.memory_bytes())
    }

    fn share(&self) -> String {
        let (ram, percent) = (bytes(self.probe.memory_bytes()), self.profile.memory_percent);
        match self.probe.memory_limit_bytes() {
            Some(_) => format!("the control group's {ram}"),
            None => format!("{percent} % of {ram} of RAM"),
        }
    }

    /// Keeps a value within the profile's bounds for `key`, and says so if that changes it.
    fn bounded(&self, key: &str, value: u64, how: String) -> (u64, String) {
        let setting = self.profile.setting(key);
        let (min, max) = setting.map_or((None, None), |setting| (setting.min, setting.max));
        match (min, max) {
            (Some(min), _) if value < min => (min, how + " Raised to the profile's minimum."),
            (_, Some(max)) if value > max => (max, how + " Lowered to the profile's maximum."),
            _ => (value, how),
        }
    }

    fn budget_mib(&self) -> (u64, String) {
        let mib = sizing::memory_budget_bytes(self.share_bytes()) / MIB;
        let how = format!("A sixteenth of {}, and at least 64 MiB.", self.share());
        self.bounded("memory-budget", mib, how)
    }

    fn quota_mib(&self) -> (u64, String) {
        let (in_ram, on_disk) = self.capacity_bytes();
        let mut how = format!("A member holds {} in {}", bytes(in_ram), self.share());
        if let (Some(on_disk), Some(free)) = (on_disk, self.probe.disk.free_bytes) {
            how += &format!(", and {} on {} of free disk", bytes(on_disk), bytes(free));
        }
        how += ". This is safe for values that share nothing. Kubernetes' take less, \
            and `plan` gives the quota for them.";
        let mib = in_ram.min(on_disk.unwrap_or(u64::MAX)) / MIB;
        let rounded = (mib - mib % QUOTA_MIB_MIN).max(QUOTA_MIB_MIN);
        self.bounded("quota-backend-bytes", rounded, how)
    }

    fn retention_mib(&self) -> Result<(u64, String), String> {
        let mode = self.profile.setting("auto-compaction-mode").and_then(Setting::value);
        if mode.as_deref() != Some("size") {
            let next = "give it a value, or set auto-compaction-mode to size";
            return Err(format!("auto-compaction-retention is calculated as a size: {next}"));
        }
        let mib = (self.quota_bytes() / MIB / 4).max(1);
        Ok(self.bounded("auto-compaction-retention", mib, "A quarter of the quota.".into()))
    }

    /// A multiple of the p99 of a durable write, in milliseconds.
    fn times_p99(&self, key: &str, factor: u64) -> (u64, String) {
        let p99 = self.probe.write_latency_us().p99;
        let how = format!("{factor} times the p99 of a durable write, which is {}.", micros(p99));
        self.bounded(key, (factor * p99).div_ceil(1000).max(1), how)
    }

    /// Ten times the slowest durable write, because an election needs durable writes on the
    /// candidate and on each voter. Also returns the explanation.
    fn election_timeout_ms(&self) -> (u64, String) {
        let slowest = self.probe.write_latency_us().max;
        let ms = (10 * slowest).div_ceil(100_000) * 100;
        let how = format!("10 times the slowest durable write, which took {}.", micros(slowest));
        let (chosen, mut how) =
            self.bounded("election-timeout", ms.clamp(100, ELECTION_TIMEOUT_MS_MAX), how);
        // Suggest the short timeout only if no long stalls are expected. A profile with a higher
        // minimum expects stalls that a short probe does not see, and a CPU quota stops the process
        // for up to 100 ms.
        let machine = &self.probe.machine;
        if ms <= ELECTION_TIMEOUT_MS_SHORT
            && (ELECTION_TIMEOUT_MS_SHORT + 1..=ELECTION_TIMEOUT_MS_DEFAULT).contains(&chosen)
            && machine.cores >= 2
            && machine.cgroup.as_ref().is_none_or(|it| it.cpu_quota_cores.is_none())
        {
            how += SHORT_ELECTION_OFFER;
        }
        (chosen, how)
    }

    fn heartbeat_interval_ms(&self) -> (u64, String) {
        let election_ms = match self.profile.setting("election-timeout").map(Setting::value) {
            Some(None) => self.election_timeout_ms().0,
            _ => self.fixed_number("election-timeout").unwrap_or(ELECTION_TIMEOUT_MS_DEFAULT),
        };
        let how = "A tenth of the election timeout.".to_owned();
        self.bounded("heartbeat-interval", (election_ms / 10).max(1), how)
    }

    fn shards(&self) -> (u64, String) {
        let cores = self.probe.machine.cores;
        let (count, memory) = (cores.try_into().unwrap_or(usize::MAX), self.probe.memory_bytes());
        let how = format!(
            "The server's default for one keyspace, these cores ({cores}) and {}.",
            bytes(memory)
        );
        self.bounded("shards", ringbolt_io::threads::default_shards(1, count, memory) as u64, how)
    }

    fn io_engine(&self) -> (Option<String>, String) {
        // Advise `auto` and never `uring`, with which the start would fail if the service has a
        // stricter seccomp filter.
        let (engine, how) = match self.probe.machine.io_uring {
            true => {
                ("auto", "The probe could use it; auto falls back if the server cannot.".into())
            }
            false => {
                ("epoll", format!("But the probe had to use {}.", self.probe.machine.io_engine))
            }
        };
        (Some(engine.to_owned()), how)
    }

    fn spin_us(&self) -> (u64, String) {
        let slowest = self.probe.round_trips.iter().map(|it| it.series.latency_us.p99).max();
        let p99 = slowest.unwrap_or(0).min(SPIN_US_MAX);
        let how = format!("4 times the p99 of a local round trip, which is {}.", micros(p99));
        self.bounded("spin-us", (4 * p99).min(SPIN_US_MAX), how)
    }
}
