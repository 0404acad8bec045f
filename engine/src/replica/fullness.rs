//! How near a member is to refusing writes, from the sizes that admission compares, and how
//! readers give way before it does.

use std::cell::Cell;

use super::{MemoryLimit, Replica};
use crate::limits::PIN_HELD_DIVISOR;
use crate::mvcc::held_bytes;
use crate::peer::frame::Room;
use crate::state::{Priority, State};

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

impl Replica {
    /// The used part of each resource that has a limit. Writes are refused from 1. This reads a
    /// file of `/proc`. The disk is missing until the first [`Replica::measure_disks`].
    pub fn fullness(&self) -> impl Iterator<Item = (Resource, f64)> + use<> {
        let quota = highest_ratio(self.state().quota_usage());
        let memory = self.memory.as_ref().and_then(|memory| highest_ratio(memory.usage()));
        let ratios = Resource::ALL.into_iter().zip([quota, memory, self.disk_fullness()]);
        ratios.filter_map(|(resource, ratio)| Some((resource, ratio?)))
    }

    /// Measures the disk space, which other programs change too, for [`Replica::fullness`].
    pub async fn measure_disks(&self) {
        let checkpoint_bytes = self.state().checkpoint_bytes();
        if let Some(wal) = self.wal() {
            wal.measure_disks(checkpoint_bytes).await;
        }
    }

    fn disk_fullness(&self) -> Option<f64> {
        let wal = self.wal()?;
        if wal.has_refused() || self.disk.borrow().health().room == Room::Exhausted {
            return Some(1.0);
        }
        let estimate = highest_ratio(wal.disk_usage(self.state().checkpoint_bytes()))?;
        Some(estimate.min(DISK_ESTIMATE_MAX))
    }
}

/// Takes one step against a shortage that a waiting removal would end: first it hurries, which
/// frees what no export needs, and then pins expire by priority. Returns false if there is no step.
/// `most_room` keeps the most bytes that were left during this removal's shortage.
pub(super) fn make_room(replica: &Replica, most_room: &Cell<u64>) -> bool {
    let (mut state, now) = (replica.state.borrow_mut(), replica.io.now());
    let Some((resource, held_bytes, room)) = shortage(replica, &state) else { return false };
    most_room.update(|most| most.max(room));
    if !state.mvcc.is_removal_hurried() {
        state.mvcc.hurry_removal();
        return state.mvcc.is_removal_hurried();
    }
    let most = match replica.compactor.is_paused.get() {
        // The store cannot grow, and its operator may be saving it.
        _ if state.alarms.no_space() => Priority::Stalled,
        // The checkpoint holds what an export does.
        true => Priority::Read,
        // Writes are not using the room up, and the next one fits.
        false if room > (most_room.get() / 4 * 3).max(replica.config.max_request_bytes as u64) => {
            Priority::Read
        }
        false => Priority::Export(now),
    };
    let clients = state.pins.expire(state.mvcc.compacted(), most, now);
    let Some(client) = clients.first() else { return false };
    tracing::warn!(
        keyspace = replica.config.cluster.keyspace,
        client,
        readers = clients.len(),
        resource = resource.as_str(),
        "held-bytes" = held_bytes,
        advice = "check that client, or give this member more of the resource",
        "ending a read that keeps compacted history, because writes need the room"
    );
    // The hub must learn of the end of its pin before anything is removed.
    let revision = state.mvcc.revision();
    drop(state);
    let callbacks = replica.hooks.borrow().publish.clone();
    callbacks.iter().for_each(|callback| callback(revision, revision));
    true
}

/// A resource that is nearly used up and whose room the pending removal would at least triple, with
/// the bytes that it would free and those that are left. This reads a file.
fn shortage(replica: &Replica, state: &State) -> Option<(Resource, u64, u64)> {
    let (logical, stored) = held_bytes(&state.mvcc);
    // The stores' part of the memory does not count compacted history.
    let process = replica.memory.as_ref().map(|memory| memory.usage()[1]);
    let all =
        [(Resource::Quota, state.quota_usage(), logical), (Resource::Memory, process, stored)];
    all.into_iter().find_map(|(resource, usage, held)| {
        let (used, most) = usage?;
        let is_worthwhile = held > most / PIN_HELD_DIVISOR && used + held / 2 >= most;
        (used >= MemoryLimit::alarm_bytes(most) && is_worthwhile).then_some((
            resource,
            held,
            most.saturating_sub(used),
        ))
    })
}

#[allow(clippy::cast_precision_loss, reason = "a ratio needs no exact size")]
fn highest_ratio(usages: impl IntoIterator<Item = (u64, u64)>) -> Option<f64> {
    usages.into_iter().map(|(used, most)| used as f64 / most.max(1) as f64).reduce(f64::max)
}
