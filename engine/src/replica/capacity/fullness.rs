//! Measures how close a member is to refusing writes, and keeps slow readers from pushing it there.
//!
//! A member refuses writes when its quota, its memory or its disk is used up. `ratios` reports the
//! used fraction of each, from the same sizes that admission control checks.
//!
//! A slow reader can pin compacted history that takes up the quota or the memory that writes need.
//! [`Relief`] first hurries the removal of that history, so that it frees all that no export needs.
//! If that is not enough, it expires the readers' pins. It changes nothing else in the state.
//!
//! Invariant FU1: a pin is expired only after the removal has been hurried.

use std::cell::Cell;

use ringbolt_io::MonoTime;

use crate::limits::PIN_HELD_DIVISOR;
use crate::mvcc::held_bytes;
use crate::state::{Priority, State};
use crate::store::config::ReplicaConfig;
use crate::store::memory_limit::{MemoryGuard, MemoryLimit};
use crate::wal::Wal;

/// Only a failed allocation shows that a disk is full, so the estimate stays below 1 until then.
const DISK_ESTIMATE_MAX: f64 = 0.99;

/// What a member can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The keyspace's quota.
    Quota,
    /// The memory limit of the process.
    Memory,
    /// The space for the keyspace's WAL and checkpoints.
    Disk,
}

impl Resource {
    /// Every resource, in the order of the variants.
    pub const ALL: [Resource; 3] = [Resource::Quota, Resource::Memory, Resource::Disk];

    /// The name in metrics, reports and the log.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Resource::Quota => "quota",
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        }
    }
}

/// The used fraction of each resource that has a limit. This reads a file.
pub(in crate::replica) fn ratios(
    state: &State,
    memory: Option<&MemoryGuard>,
    wal: Option<&Wal>,
    is_disk_refusing: bool,
) -> impl Iterator<Item = (Resource, f64)> + use<> {
    let memory = memory.and_then(|memory| highest_ratio(memory.usage()));
    let disk = wal.and_then(|wal| {
        if is_disk_refusing && wal.fault().is_none() {
            return Some(1.0);
        }
        Some(highest_ratio(wal.disk_usage(state.checkpoint_bytes()))?.min(DISK_ESTIMATE_MAX))
    });
    let ratios = Resource::ALL.into_iter().zip([highest_ratio(state.quota_usage()), memory, disk]);
    ratios.filter_map(|(resource, ratio)| Some((resource, ratio?)))
}

/// Ends a shortage of quota or memory that a pending history removal would cure, by hurrying the
/// removal and then ending the reads that hold it up.
pub(in crate::replica) struct Relief<'a> {
    config: &'a ReplicaConfig,
    memory: Option<&'a MemoryGuard>,
    /// The most free bytes that were seen during this shortage.
    most_room: Cell<u64>,
}

#[derive(PartialEq, Eq)]
pub(in crate::replica) enum Step {
    /// The removal frees what no export needs.
    Hurried,
    EndedPins,
}

impl<'a> Relief<'a> {
    pub(in crate::replica) fn new(
        config: &'a ReplicaConfig,
        memory: Option<&'a MemoryGuard>,
    ) -> Self {
        Relief { config, memory, most_room: Cell::new(0) }
    }

    /// Takes the next step against the shortage, if there is one. `is_paused` is true while a
    /// checkpoint has paused the removal.
    pub(in crate::replica) fn step(
        &self,
        state: &mut State,
        is_paused: bool,
        now: MonoTime,
    ) -> Option<Step> {
        let (resource, held_bytes, room) = shortage(self.memory, state)?;
        self.most_room.update(|most| most.max(room));
        if !state.mvcc.is_removal_hurried() {
            state.mvcc.hurry_removal();
            return state.mvcc.is_removal_hurried().then_some(Step::Hurried);
        }
        let most = self.priority_max(state.alarms.no_space(), is_paused, room, now);
        let clients = state.pins.expire(state.mvcc.compacted(), most, now);
        let client = clients.first()?;
        tracing::warn!(
            keyspace = self.config.cluster.keyspace,
            client,
            readers = clients.len(),
            resource = resource.as_str(),
            "held-bytes" = held_bytes,
            advice = "check that client, or give this member more of the resource",
            "ending a read that keeps compacted history, because writes need the room"
        );
        Some(Step::EndedPins)
    }

    /// The highest priority of the readers that may be ended while `room` bytes are left.
    fn priority_max(&self, has_alarm: bool, is_paused: bool, room: u64, now: MonoTime) -> Priority {
        let enough = (self.most_room.get() / 4 * 3).max(self.config.max_request_bytes as u64);
        match is_paused {
            // The alarm stops the store from growing, and its operator may be saving it, so end
            // only stalled readers.
            _ if has_alarm => Priority::Stalled,
            // Ending an export would free nothing, because the checkpoint holds the same history.
            true => Priority::Read,
            // Spare the exports: writes are not using the room up, and the next one fits.
            false if room > enough => Priority::Read,
            false => Priority::Export(now),
        }
    }
}

/// Finds a resource that is nearly used up, and whose free room the pending removal would at least
/// triple. Also returns the bytes that the removal would free, and those that are free now. This
/// reads a file.
fn shortage(memory: Option<&MemoryGuard>, state: &State) -> Option<(Resource, u64, u64)> {
    let (logical, stored) = held_bytes(&state.mvcc);
    // Use the memory of the whole process, because the stores' own accounting leaves out compacted
    // history.
    let process = memory.map(|memory| memory.usage()[1]);
    let all =
        [(Resource::Quota, state.quota_usage(), logical), (Resource::Memory, process, stored)];
    all.into_iter().find_map(|(resource, usage, held)| {
        let (used, most) = usage?;
        let is_worthwhile = held > most / PIN_HELD_DIVISOR && used + held / 2 >= most;
        let is_short = used >= MemoryLimit::alarm_bytes(most);
        (is_short && is_worthwhile).then_some((resource, held, most.saturating_sub(used)))
    })
}

#[allow(clippy::cast_precision_loss, reason = "a ratio needs no exact size")]
fn highest_ratio(usages: impl IntoIterator<Item = (u64, u64)>) -> Option<f64> {
    usages.into_iter().map(|(used, most)| used as f64 / most.max(1) as f64).reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Mode;
    use crate::replica::tests::harness::config;

    /// An export is ended only if writes are using up the room, and ending it would help them.
    /// Sizes are in KiB, and a request has at most 16.
    #[test]
    fn an_export_gives_way_only_if_that_helps_writes() {
        let (config, now) = (config(Mode::Safe), MonoTime(1));
        for (has_alarm, is_paused, most_room, room, expected) in [
            (true, false, 100, 0, Priority::Stalled),
            (false, true, 100, 0, Priority::Read),
            (false, false, 100, 76, Priority::Read),
            (false, false, 100, 75, Priority::Export(now)),
            (false, false, 16, 16, Priority::Export(now)),
        ] {
            let relief = Relief::new(&config, None);
            relief.most_room.set(most_room << 10);
            assert_eq!(relief.priority_max(has_alarm, is_paused, room << 10, now), expected);
        }
    }
}
