//! Tells why a member is not healthy, in the family `ringbolt_health_problem`.
//!
//! `/health` and `/readyz` try a read, which takes a whole request timeout to fail. A scrape must
//! not wait, so these reasons come only from what the member already knows.

use ringbolt_engine::Reason;
use ringbolt_engine::peer::PeerStatus;
use ringbolt_engine::replica::{Replica, Resource, Status};
use ringbolt_health::NEARLY_FULL_RATIO;

use super::text::{Exposition, Kind, float};

const HELP: &str = "1 while the member has this problem. A critical one keeps it from serving some \
                    calls, and a warning does not.";

/// Writes one series for each reason, so that an alert can tell "no problem" from "no data".
pub(super) fn write(
    out: &mut Exposition,
    replica: &Replica,
    status: &Status,
    peers: &[PeerStatus],
    fullness: &[(Resource, f64)],
) {
    let alarms = &replica.state().alarms;
    let is_memory_full = fullness.iter().any(|it| it.0 == Resource::Memory && it.1 >= 1.0);
    let critical = [
        ("log_failed", status.failure.is_some()),
        ("directory_gone", status.is_directory_gone),
        ("corrupt_alarm", alarms.corrupt()),
        ("no_quorum", lacks_quorum(replica, status, peers)),
        ("no_leader", status.leader.is_none()),
        ("disk_stalled", status.disk_stall >= replica.config().election_timeout()),
        ("nospace_alarm", alarms.no_space()),
        ("disk_full", status.is_disk_full),
        ("quorum_lacks_disks", status.lacks_disks),
        ("memory_full", is_memory_full),
        ("fallen_out", replica.fallen_out() == Some(Reason::FallenOut)),
        ("installing_snapshot", peers.iter().any(|peer| peer.is_receiving_snapshot)),
    ];
    let warnings = [
        ("recovering", status.is_recovering),
        ("history_conflict", status.conflicts > 0),
        ("members_differ", status.mixed.is_some_and(|mixed| mixed.differing_members > 0)),
        ("peer_unreachable", peers.iter().any(|peer| !peer.is_connected)),
        ("nearly_full", fullness.iter().any(|(_, ratio)| *ratio >= NEARLY_FULL_RATIO)),
    ];
    for (severity, reasons) in [("critical", &critical[..]), ("warning", &warnings)] {
        for (reason, holds) in reasons {
            let labels = [("reason", *reason), ("severity", severity)];
            out.value(
                Kind::Gauge,
                "ringbolt_health_problem",
                HELP,
                &labels,
                float((*holds).into()),
            );
        }
    }
}

/// Writes one series for each other keyspace of the process that has a problem.
pub(super) fn write_keyspaces(out: &mut Exposition, problems: &[(String, &str)]) {
    let help = "1 for each additional keyspace that is not ready or is out of space. Only the \
                keyspace named default reports this.";
    for (keyspace, cause) in problems {
        let labels = [("cause", *cause), ("keyspace", keyspace)];
        out.value(Kind::Gauge, "ringbolt_keyspace_problem", help, &labels, 1.0);
    }
}

/// Whether this member reaches fewer voters than a quorum. A follower that has a leader needs to
/// reach only that leader.
fn lacks_quorum(replica: &Replica, status: &Status, peers: &[PeerStatus]) -> bool {
    let own = status.member_id;
    let is_reached = |id| id == own || peers.iter().any(|peer| peer.id == id && peer.is_connected);
    let members = replica.members();
    let reached = members.voters().filter(|voter| is_reached(voter.id)).count();
    reached < members.quorum() && status.leader.is_none_or(|leader| leader == own)
}
