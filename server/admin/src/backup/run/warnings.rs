//! Log lines about conditions that last. Each poll sees them again, but they are logged rarely.

use std::time::Instant;

use ringbolt_io::WarningLimiter;
use ringbolt_proto::ringboltpb::Source;
use ringbolt_server::log;

use super::limits::REPEATED_WARNING_INTERVAL;

/// What has been logged.
#[derive(Default)]
pub(super) struct Warnings {
    /// The errors of the polls that have failed since one last succeeded.
    failures: Option<WarningLimiter<Instant>>,
    corrupt_alarm: WarningLimiter<Instant>,
    memory_mode: bool,
    several_clusters: bool,
    other_keyspaces: Vec<String>,
    /// The member that was last read from.
    member: String,
}

impl Warnings {
    /// Logs `error` if it is new, or was last logged long ago.
    pub fn poll_failed(&mut self, error: &str) {
        if is_due(self.failures.get_or_insert_default(), error) {
            log::warn("the backup is behind; trying again", vec![("error", error.into())]);
        }
    }

    /// Logs the end of an outage.
    pub fn poll_succeeded(&mut self) {
        if self.failures.take().is_some() {
            log::info("the backup continues", Vec::new());
        }
    }

    /// Reports what the operator has to know about the member that is read from.
    pub fn reading_from(&mut self, member: String, source: &Source) {
        let fields = || vec![("member", member.as_str().into())];
        if member != self.member {
            let mut fields = fields();
            fields.push(("is-leader", source.is_leader.into()));
            fields.push(("cluster-id", format!("{:x}", source.cluster_id).into()));
            log::info("reading from a member", fields);
        }
        if !source.keeps_log && !std::mem::replace(&mut self.memory_mode, true) {
            let text = "the keyspace is in memory mode, so it has no log; taking only full \
                        backups, and /healthz fails unless --max-lag is at least their interval";
            log::warn(text, fields());
        }
        if source.has_corrupt_alarm && is_due(&self.corrupt_alarm, "corrupt") {
            let text = match source.is_corrupt {
                true => {
                    "CORRUPT alarm: THIS BACKUP MAY HOLD WRONG DATA; add an intact member to \
                         --endpoints"
                }
                false => "CORRUPT alarm on another member; the backup is read from an intact one",
            };
            log::warn(text, fields());
        }
        self.member = member;
    }

    /// Names the member's other keyspaces, unless they are the same as the last time.
    pub fn left_out(&mut self, keyspaces: Vec<String>) {
        if !keyspaces.is_empty() && keyspaces != self.other_keyspaces {
            let text = "the member has other keyspaces, which are not in this backup; each needs \
                        its own runner and location";
            log::warn(text, vec![("keyspaces", keyspaces.join(",").into())]);
            self.other_keyspaces = keyspaces;
        }
    }

    /// Warns once that the endpoints have different cluster ids or history ids.
    pub fn several_clusters(&mut self) {
        if !std::mem::replace(&mut self.several_clusters, true) {
            let text = "the endpoints belong to several clusters or histories, and only one is \
                        backed up at a time; correct --endpoints";
            log::warn(text, Vec::new());
        }
    }
}

fn is_due(limiter: &WarningLimiter<Instant>, topic: &str) -> bool {
    limiter.admits(topic, Instant::now(), REPEATED_WARNING_INTERVAL)
}
