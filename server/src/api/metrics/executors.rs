//! The `ringbolt_executor_*` families, which cover all shards, and the log line of a long pass.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ringbolt_io::Executor;
use ringbolt_io::exec::{LongPass, Times};
use ringbolt_io::limits::LONG_PASS_TIME;

use super::counter::Buckets;
use super::text::{Exposition, Kind};
use crate::config::number::GoDuration;
use crate::log;

static SHARDS: Mutex<BTreeMap<usize, Arc<Times>>> = Mutex::new(BTreeMap::new());

/// Includes the executor of `shard` in the metrics and the log.
pub fn observe(shard: usize, executor: &Executor) {
    let times = executor.observe(log_long_pass);
    SHARDS.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, times);
}

/// Logs a pass of the executor that took too long. This is not a warning, because a CPU limit or a
/// busy host can cause it too.
fn log_long_pass(pass: LongPass) {
    let mut fields = log::slow_fields(pass.took, LONG_PASS_TIME);
    fields.push(("task", pass.task.into()));
    fields.push(("task-took", GoDuration::from_std(pass.task_took).to_string().into()));
    fields.extend(std::thread::current().name().map(|name| ("thread", name.into())));
    log::info("executor pass took too long", fields);
}

pub(super) fn write(out: &mut Exposition) {
    let bounds = Vec::from_iter(Times::bounds().map(|bound| bound.as_secs_f64()));
    let mut passes = Buckets { bounds: &bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 };
    let shards = SHARDS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    for (shard, times) in shards {
        for (class, time) in times.classes() {
            let name = "ringbolt_executor_busy_seconds_total";
            let help = "Time that each shard (serving thread) spent running tasks, by task class.";
            let labels = [("class", class), ("shard", &shard.to_string())];
            out.value(Kind::Counter, name, help, &labels, time.as_secs_f64());
            passes.sum += time.as_secs_f64();
        }
        passes.counts.iter_mut().zip(times.passes()).for_each(|(total, count)| *total += count);
    }
    let help = "Time that a serving thread ran tasks between two polls for new requests.";
    out.histogram("ringbolt_executor_pass_duration_seconds", help, &[], passes);
}
