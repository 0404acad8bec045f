//! The memory limit of the process, and whether the configuration fits in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringbolt_engine::replica::MemoryLimit;
use ringbolt_io::process;

use crate::budget::{self, Measure, Memory};
use crate::config::Config;
use crate::config::notice::{Audience, Notice};
use crate::log;

/// The resident size from which freed memory is returned to the system at once. It is twice as far
/// below the memory limit as the NOSPACE alarm.
static PURGE_FROM_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
/// Whether the limit is the machine's RAM.
static IS_SHARED: AtomicBool = AtomicBool::new(false);

/// The memory limit that the replicas must stay within: that of the control group, or else the
/// machine's RAM. The quota cannot serve as this limit, because it counts values that share their
/// bytes in full.
#[must_use]
pub fn of_process(config: &Config) -> Option<MemoryLimit> {
    process::memory_bytes().inspect(|bytes| note(*bytes)).map(|bytes| within(config, bytes))
}

/// Reads the limit again, because a container or a unit can be resized while it runs.
pub fn follow(config: &Config, limit: &MemoryLimit) {
    let before = limit.limit_bytes();
    // A file that could not be read looks like a lifted limit, so a change is read twice.
    let is_new = |bytes: &u64| *bytes != before && process::memory_bytes() == Some(*bytes);
    let Some(bytes) = process::memory_bytes().filter(is_new) else { return };
    note(bytes);
    limit.resize(bytes, budget_bytes(config, bytes));
    let fields = vec![("memory-limit-bytes", bytes.into()), ("previous-bytes", before.into())];
    log::info("the memory limit has changed", fields);
    notice(config).iter().for_each(log::write);
}

/// Starts the thread that returns freed memory. If that fails, the shards return it themselves.
pub fn purge_in_background(limit: Option<Arc<MemoryLimit>>) {
    let keep = move |pays| limit.as_ref().is_some_and(|limit| limit.keep_freed(pays));
    let _no_thread = process::purge_in_background(keep);
}

/// The function with which the memory budget measures the process, to derive its size.
pub fn measure(limit: Arc<MemoryLimit>) -> Measure {
    Box::new(move || Memory {
        limit_bytes: limit.limit_bytes(),
        is_shared: IS_SHARED.load(Ordering::Relaxed),
        free_bytes: limit.free_bytes(),
        resident_bytes: limit.measure(),
    })
}

/// The warning for a control group that is too small for the quotas.
#[must_use]
pub fn notice(config: &Config) -> Option<Notice> {
    notice_for(config, process::group_memory_limit_bytes()?)
}

/// The smallest memory limit under which a store with this stored size and number of keys accepts
/// writes. `configured_budget` is `--memory-budget`.
#[must_use]
pub fn least_bytes(stored_bytes: u64, keys: u64, configured_budget: u64) -> u64 {
    let (counted, mut limit) = (MemoryLimit::counted_bytes(stored_bytes, keys), 0);
    // The default budget grows with the limit.
    loop {
        let budget = budget::process_bytes(configured_budget, limit) as u64;
        match MemoryLimit::least_bytes(counted, budget) {
            least if least > limit => limit = least,
            _ => return limit,
        }
    }
}

fn note(limit_bytes: u64) {
    let margin = limit_bytes - MemoryLimit::alarm_bytes(limit_bytes);
    PURGE_FROM_BYTES.store(limit_bytes - 2 * margin, Ordering::Relaxed);
    IS_SHARED.store(process::group_memory_limit_bytes().is_none(), Ordering::Relaxed);
}

fn within(config: &Config, limit_bytes: u64) -> MemoryLimit {
    let budget_bytes = budget_bytes(config, limit_bytes);
    MemoryLimit::new(limit_bytes, budget_bytes, resident_bytes)
        .for_keyspaces(config.keyspaces.len())
}

/// Measures the process. Freed memory is resident until it is purged, and must not raise NOSPACE.
/// So this asks for a purge when the process nears its limit.
fn resident_bytes() -> u64 {
    let bytes = process::anonymous_memory_bytes();
    if bytes > PURGE_FROM_BYTES.load(Ordering::Relaxed) {
        process::purge_soon();
    }
    bytes
}

fn budget_bytes(config: &Config, limit_bytes: u64) -> u64 {
    budget::process_bytes(config.memory_budget_bytes, limit_bytes) as u64
}

fn notice_for(config: &Config, limit_bytes: u64) -> Option<Notice> {
    let mut quotas = config.keyspaces.iter().map(|keyspace| keyspace.quota_bytes);
    let quota_bytes = quotas.try_fold(0, |sum: u64, quota| Some(sum.saturating_add(quota?)));
    let stored_bytes_max = within(config, limit_bytes).stored_bytes_max();
    if quota_bytes.is_some_and(|quota| quota <= stored_bytes_max) {
        return None;
    }
    let budget_bytes = budget_bytes(config, limit_bytes);
    let mut fields = vec![
        ("memory-limit-bytes", limit_bytes.into()),
        ("memory-budget", budget_bytes.into()),
        ("total-quota-bytes", quota_bytes.map_or("none".into(), Into::into)),
        ("nospace-at-db-size-bytes", stored_bytes_max.into()),
    ];
    let needed = quota_bytes.map(|quota| MemoryLimit::needed_bytes(quota, budget_bytes));
    fields.extend(needed.map(|bytes| ("memory-needed-bytes", bytes.into())));
    let text = "the memory limit of the control group is too small for the quota, so NOSPACE is \
                raised earlier unless values are shared; raise the limit, or lower \
                --quota-backend-bytes";
    // The human format leaves this warning out if the operator has kept the default quota.
    let is_default = config.keyspaces.len() == 1 && !config.settings.is_set("quota-backend-bytes");
    let audience = if is_default { Audience::Programs } else { Audience::Everyone };
    Some(Notice::warn(text, fields).to(audience))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{expect_run, load_args};

    /// `least_bytes` is enough for a store to accept writes, and 4 MiB less is not. This covers
    /// small stores, where the budget counts as at most half, and large ones, where the default
    /// budget grows with the limit.
    #[test]
    fn the_least_limit_takes_writes_and_a_lower_one_does_not() {
        for (mib, budget) in [(40, 0), (155, 0), (155, 1 << 30), (8000, 0), (8000, 1 << 27)] {
            let flag = format!("--memory-budget={budget}");
            let (config, _) = expect_run(load_args(&["ringbolt", &flag]));
            let least = least_bytes(mib << 20, 0, budget);
            let holds = |limit| within(&config, limit).stored_bytes_max() > mib << 20;
            assert!(holds(least) && !holds(least - (4 << 20)), "{mib} MiB, {flag}");
        }
        assert_eq!(least_bytes(160 << 20, 1 << 20, 0), (200 + 128 + 64 + 32 + 2) << 20);
    }

    /// The limit that the warning asks for is enough, and a second keyspace or no quota needs more.
    #[test]
    fn the_warning_counts_all_quotas_and_the_budget() {
        let needed = |limit_bytes, more: &[&str]| {
            let flags =
                ["ringbolt", "--quota-backend-bytes=1073741824", "--memory-budget=134217728"];
            let (config, _) = expect_run(load_args(&[&flags, more].concat()));
            let fields = notice_for(&config, limit_bytes)?.fields;
            let field = fields.iter().find(|(key, _)| *key == "memory-needed-bytes");
            Some(field.and_then(|(_, bytes)| bytes.as_u64()))
        };
        assert_eq!(needed(1 << 30, &[]), Some(Some(1440 << 20)));
        assert_eq!(needed(1440 << 20, &[]), None);
        let second = "--keyspace=events,listen-client-urls=http://127.0.0.1:2479";
        assert_eq!(needed(1440 << 20, &[second]), Some(Some(2720 << 20)));
        assert_eq!(needed(1 << 40, &["--quota-backend-bytes=-1"]), Some(None));
    }
}
