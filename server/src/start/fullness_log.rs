//! Warns in the log before a keyspace refuses writes. Every member looks at its own resources.

use std::rc::Rc;
use std::sync::Arc;

use ringbolt_engine::replica::{MemoryLimit, Replica, Resource};
use ringbolt_io::{Io, MonoTime};

use super::limits::{
    DISK_MEASURE_INTERVAL, FULLNESS_CALM_TIME, FULLNESS_INTERVAL, FULLNESS_WARNING_RATIOS,
    START_MEMORY_INTERVAL,
};
use crate::log;

/// What the log has said about one resource.
#[derive(Default)]
struct Warnings {
    /// How many of `FULLNESS_WARNING_RATIOS` the log has reported as reached.
    count: usize,
    /// When the resource's fullness was last at or above the first of `FULLNESS_WARNING_RATIOS`.
    last_high: MonoTime,
}

#[derive(Debug, PartialEq)]
enum Change {
    Rose,
    Fell,
}

/// Logs when a resource becomes nearly full or has room again, until the task is aborted. It also
/// keeps the disk's fullness current for the metrics and `top`.
pub async fn run(io: Io, replica: Rc<Replica>) {
    let mut warnings = Resource::ALL.map(|_| Warnings::default());
    let mut measure_at = io.now();
    loop {
        if io.now() >= measure_at {
            replica.measure_disks().await;
            measure_at = io.now() + DISK_MEASURE_INTERVAL;
        }
        for (resource, ratio) in replica.fullness() {
            let Some(change) = warnings[resource as usize].note(ratio, io.now()) else { continue };
            let mut fields = vec![
                ("keyspace", replica.config().cluster.keyspace.as_str().into()),
                ("resource", resource.as_str().into()),
                ("fullness", ((ratio * 100.0).round() / 100.0).into()),
            ];
            if change == Change::Rose {
                fields.push(("advice", advice(resource).into()));
                log::warn("this member is nearly full; it refuses writes at fullness 1", fields);
            } else {
                log::notable("this member has room again", fields);
            }
        }
        io.sleep(FULLNESS_INTERVAL).await;
    }
}

/// Warns if the memory limit is reached while a keyspace loads. It does not stop the start, because
/// the store may just fit.
pub async fn watch_start(io: Io, limit: Option<Arc<MemoryLimit>>) {
    let Some(limit) = limit else { return };
    while !limit.is_process_full() {
        io.sleep(START_MEMORY_INTERVAL).await;
    }
    let text = "the stored data nearly fills the memory limit while it loads; if the kernel kills \
                this process, nothing is lost: start it with a higher limit";
    log::warn(text, Vec::new());
}

fn advice(resource: Resource) -> &'static str {
    match resource {
        Resource::Quota => "delete keys and compact, or raise --quota-backend-bytes",
        Resource::Memory => {
            "raise its memory limit, or delete keys and compact; if the fullness stays high \
             after that, restart it"
        }
        Resource::Disk => "free space on its disk, or delete keys and compact",
    }
}

impl Warnings {
    fn note(&mut self, ratio: f64, now: MonoTime) -> Option<Change> {
        let reached = FULLNESS_WARNING_RATIOS.iter().filter(|least| ratio >= **least).count();
        if reached > 0 {
            self.last_high = now;
        }
        let change = if reached > self.count {
            Change::Rose
        } else if self.count > 0 && now.since(self.last_high) >= FULLNESS_CALM_TIME {
            Change::Fell
        } else {
            return None;
        };
        self.count = reached;
        Some(change)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Change::{Fell, Rose};
    use super::*;

    /// A fullness that crosses the threshold before every compaction gets one warning, not one each
    /// time. There is one sample a minute, and at first a compaction every five.
    #[test]
    fn a_store_that_swings_with_its_compactions_warns_once() {
        let swings = [0.5, 0.6, 0.7, 0.79, 0.85].repeat(4);
        let ratios = [&swings[..], &[0.96, 0.9, 0.97], &[0.3; 15], &[0.8]].concat();
        let mut warnings = Warnings::default();
        let changes = (0..).zip(ratios).filter_map(|(minute, ratio)| {
            let now = MonoTime::default() + Duration::from_secs(60 * minute);
            Some((minute, warnings.note(ratio, now)?))
        });
        assert_eq!(Vec::from_iter(changes), [(4, Rose), (20, Rose), (32, Fell), (38, Rose)]);
    }
}
