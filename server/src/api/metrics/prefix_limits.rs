//! The metrics of `--limit`.

use super::text::{Exposition, Kind, float};
use crate::config::prefix_limit::RESOURCES;

/// Reads the state of each `--limit` of a keyspace during a metrics scrape.
pub type LimitsSource = Box<dyn Fn() -> Vec<LimitUse>>;

/// The maxima and the current usage of one `--limit` on a key prefix.
pub struct LimitUse {
    /// The key prefix that the limit applies to.
    pub prefix: String,
    /// The configured maximum for each of [`RESOURCES`], if it has one.
    pub maxima: [Option<u64>; RESOURCES.len()],
    /// The number of live keys below the prefix.
    pub keys: u64,
    /// The size of the live keys below the prefix, with their values.
    pub bytes: u64,
    /// The size of the prefix's history.
    pub history_bytes: u64,
    /// The number of writes that the limit has admitted.
    pub writes: u64,
    /// The number of writes that the limit has refused, for each of [`RESOURCES`].
    pub refused: [u64; RESOURCES.len()],
}

pub(super) fn write(out: &mut Exposition, limits: &[LimitUse]) {
    type Values = fn(&LimitUse) -> [Option<u64>; RESOURCES.len()];
    let families: [(Kind, _, _, Values); 3] = [
        (Kind::Gauge, "ringbolt_limit", "Maxima set with --limit.", |it| it.maxima),
        (Kind::Gauge, "ringbolt_limit_used", "Keys and bytes under a --limit prefix.", |it| {
            [Some(it.keys), Some(it.bytes), Some(it.history_bytes), None]
        }),
        (Kind::Counter, "ringbolt_limit_refused_total", "Writes that a limit has refused.", |it| {
            it.refused.map(Some)
        }),
    ];
    for (kind, name, help, values) in families {
        for limit in limits {
            for (resource, value) in RESOURCES.into_iter().zip(values(limit)) {
                let labels = [("prefix", limit.prefix.as_str()), ("resource", resource)];
                value
                    .into_iter()
                    .for_each(|value| out.value(kind, name, help, &labels, float(value)));
            }
        }
    }
    for LimitUse { prefix, writes, .. } in limits {
        let (name, help) = ("ringbolt_limit_writes_total", "Writes that a limit has admitted.");
        out.value(Kind::Counter, name, help, &[("prefix", prefix)], float(*writes));
    }
}
