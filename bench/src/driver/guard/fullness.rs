//! Reads how full the memory and the disk of a Ringbolt member are. They are guarded even if the
//! store is empty, because other keyspaces may share them.
//!
//! A member reports only the used fraction of a resource. A lower bound of the bytes in use,
//! divided by that fraction, is a lower bound of the capacity. The bound gets closer as the store
//! grows.

use ringbolt_proto::ringboltpb::TopResponse;

use super::{CREDIT_SHARE_MAX, FILL_SHARE_MAX, Resource, Room};
use crate::client::{Code, Metrics, Status, Target};
use crate::driver::float;
use crate::limits::METRICS_TIME_MAX;

const RATIO: &str = "ringbolt_fullness_ratio";
const MIB: f64 = 1024.0 * 1024.0;
/// A charged byte may take this much, with the index and the allocator's waste.
const GROWTH_FACTOR: f64 = 1.5;
/// The most that mapped files, such as the program, add to the resident memory in `/metrics`.
const MAPPED_BYTES_MAX: f64 = 64.0 * MIB;
/// No server process takes less memory.
const RESIDENT_BYTES_MIN: f64 = 2.0 * MIB;
/// The least disk space that a member needs for its WAL.
const WAL_BYTES_MIN: f64 = 6.0 * MIB;

/// One member, and the ways in which it answers. `/metrics` may be on another port, and `Top` needs
/// the role root.
pub struct Fullness {
    member: Target,
    has_metrics: bool,
    has_top: bool,
}

/// What a member has reported.
struct Figures {
    ratios: Vec<(Resource, f64)>,
    resident_bytes: f64,
    stored_bytes: f64,
}

impl Fullness {
    /// Returns `None` if the server reports no fullness, as etcd and kine do.
    pub fn open(member: Target) -> Option<(Fullness, Room)> {
        let (metrics, top) = (metrics(&member), member.top());
        let is_denied =
            |error| Status::of(error).is_some_and(|it| it.code == Code::PermissionDenied);
        if metrics.is_none() && top.as_ref().is_err_and(is_denied) {
            eprintln!(
                "warning: {} serves no /metrics, and tells only root how full its memory and disk \
                 are, so the run may fill them",
                member.label()
            );
        }
        let fullness = Fullness { member, has_metrics: metrics.is_some(), has_top: top.is_ok() };
        Some((fullness, Figures::of(metrics.as_ref(), top.ok())?.room()?))
    }

    /// Returns the resource with the least room, or `None` if the member does not answer.
    pub fn read(&self) -> Option<Room> {
        let metrics = self.has_metrics.then(|| metrics(&self.member)).flatten();
        let top = self.has_top.then(|| self.member.top().ok()).flatten();
        Figures::of(metrics.as_ref(), top)?.room()
    }
}

impl Figures {
    /// `/metrics` has the ratio of each resource, and `Top` only the highest. But only `Top` has
    /// the resident memory without mapped files.
    fn of(metrics: Option<&Metrics>, top: Option<TopResponse>) -> Option<Figures> {
        let Some(metrics) = metrics else {
            let top = top?;
            let resource =
                Resource::ALL.into_iter().find(|it| it.name() == top.fullest_resource)?;
            return Some(Figures {
                ratios: vec![(resource, float(top.fullness_millionths.max(1)) / 1e6)],
                resident_bytes: float(top.resident_bytes),
                stored_bytes: float(top.stored_bytes),
            });
        };
        let ratio = |resource: Resource| {
            let series = format!("{RATIO}{{resource=\"{}\"}}", resource.name());
            Some((resource, metrics.number(&series)?))
        };
        let resident_bytes = match top {
            Some(top) => float(top.resident_bytes),
            None => metrics.number("process_resident_memory_bytes")? - MAPPED_BYTES_MAX,
        };
        Some(Figures {
            ratios: [Resource::Memory, Resource::Disk].into_iter().filter_map(ratio).collect(),
            resident_bytes,
            stored_bytes: metrics.number("ringbolt_store_stored_bytes")?,
        })
    }

    fn room(&self) -> Option<Room> {
        let room = |&(resource, ratio): &(Resource, f64)| {
            let bytes = match resource {
                // The disk holds two checkpoints, so it has room for half as many stored bytes.
                Resource::Disk => self.stored_bytes + WAL_BYTES_MIN / 2.0,
                // The stores may use at least half of the memory limit. If the quota is the fullest
                // resource, its ratio is an upper bound of the memory's.
                Resource::Memory | Resource::Quota => {
                    self.stored_bytes.max(self.resident_bytes.max(RESIDENT_BYTES_MIN) / 2.0)
                }
            };
            let used_bytes = bytes / GROWTH_FACTOR;
            Room { resource, used_bytes, capacity_bytes: used_bytes / ratio }
        };
        let credit = |room: &Room| CREDIT_SHARE_MAX * room.capacity_bytes - room.used_bytes;
        let full = self.ratios.iter().find(|(_, ratio)| *ratio > FILL_SHARE_MAX).map(room);
        full.or(self.ratios.iter().map(room).min_by(|a, b| credit(a).total_cmp(&credit(b))))
    }
}

fn metrics(member: &Target) -> Option<Metrics> {
    let metrics = member.metrics(member.endpoint(0), METRICS_TIME_MAX).ok();
    metrics.filter(|metrics| metrics.numbers(RATIO).next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The metrics begin with malformed lines, which must not hide the rest.
    fn room(memory: f64, disk: f64, top: Option<TopResponse>) -> (Resource, f64) {
        let text = format!(
            "<html>\n# TYPE\nodd{{a=\"1}} 2\nringbolt_store_stored_bytes many\n\
             ringbolt_fullness_ratio{{resource=\"quota\"}} 0.99\n\
             ringbolt_fullness_ratio{{resource=\"memory\"}} {memory}\n\
             ringbolt_fullness_ratio{{resource=\"disk\"}} {disk}\n\
             process_resident_memory_bytes {:e}\nringbolt_store_stored_bytes 0",
            124.0 * MIB
        );
        let figures = Figures::of(Some(&Metrics::parse(&text)), top);
        let room = figures.and_then(|it| it.room()).expect("figures");
        (room.resource, room.capacity_bytes / MIB)
    }

    #[test]
    fn the_resource_with_the_least_room_counts_unless_another_is_full() {
        assert_eq!(room(0.5, 0.001, None), (Resource::Memory, 40.0));
        assert_eq!(room(0.5, 0.25, None), (Resource::Disk, 8.0));
        assert_eq!(room(0.91, 0.89, None).0, Resource::Memory);
        let top = TopResponse { resident_bytes: 120 << 20, ..TopResponse::default() };
        assert_eq!(room(0.5, 0.0, Some(top)), (Resource::Memory, 80.0));
    }
}
