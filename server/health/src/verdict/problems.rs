//! The problems that a member of Ringbolt reports about itself, in `ringbolt_health_problem`.
//!
//! The reasons that concern alarms, the leader, the peers and a nearly full store are missing here,
//! because the verdict finds those out for etcd too.

use super::{Cause, Severity};
use crate::view::{Member, View};

/// One value of the label `reason`.
struct Problem {
    reason: &'static str,
    severity: Severity,
    check: &'static str,
    state: &'static str,
    /// The rest of a sentence that begins with the member's name.
    cause: &'static str,
    next_step: &'static str,
}

const PROBLEMS: [Problem; 10] = [
    Problem {
        reason: "log_failed",
        severity: Severity::Problem,
        check: "disk",
        state: "WAL failed",
        cause: "cannot write to its WAL, and is stopping.",
        next_step: "Read the error in its log, check the disk, and start it again.",
    },
    Problem {
        reason: "directory_gone",
        severity: Severity::Problem,
        check: "disk",
        state: "data gone",
        cause: "has lost its data directory, which was deleted or moved.",
        next_step: "Its memory may be the only copy, so run `etcdctl snapshot save` on it before \
            you stop it.",
    },
    Problem {
        reason: "disk_stalled",
        severity: Severity::Problem,
        check: "disk",
        state: "disk hangs",
        cause: "has a hung disk, which completes no writes.",
        next_step: "Check the volume and the kernel's log, or replace the member.",
    },
    Problem {
        reason: "disk_full",
        severity: Severity::Problem,
        check: "disk",
        state: "disk full",
        cause: "has a full disk.",
        next_step: "Free space on it, or delete keys and compact.",
    },
    Problem {
        reason: "memory_full",
        severity: Severity::Problem,
        check: "memory",
        state: "memory full",
        cause: "has filled its memory limit.",
        next_step: "Delete keys and compact, or give it more memory.",
    },
    Problem {
        reason: "fallen_out",
        severity: Severity::Problem,
        check: "apply",
        state: "fallen out",
        cause: "has stopped applying writes, and sends its watchers and readers to the others.",
        next_step: "Check its disk, its memory and its link to the leader. It serves again by \
            itself once it applies writes.",
    },
    Problem {
        reason: "installing_snapshot",
        severity: Severity::Warning,
        check: "apply",
        state: "catching up",
        cause: "is far behind, and is loading a snapshot from the leader.",
        next_step: "Leave it running. It catches up by itself.",
    },
    Problem {
        reason: "recovering",
        severity: Severity::Warning,
        check: "recovery",
        state: "recovering",
        cause: "may have lost writes, and does not vote until it has caught up.",
        next_step: "Keep all other members running until a leader has caught it up.",
    },
    Problem {
        reason: "history_conflict",
        severity: Severity::Warning,
        check: "history",
        state: "conflict",
        cause: "has a peer with another history of this cluster's data.",
        next_step: "Decide which data to keep. See \"another history\" in reference/recovery.md.",
    },
    Problem {
        reason: "members_differ",
        severity: Severity::Warning,
        check: "history",
        state: "keys differ",
        cause: "has other keys than one of its peers.",
        next_step: "See \"If members differ\" in the manual's moving-from-etcd.md.",
    },
];

/// The causes for the problems that the member reports.
pub fn of(member: &Member) -> Vec<Cause> {
    let cause = |problem: &Problem| {
        let cause = format!("{} {}", member.label(), problem.cause);
        let cause = Cause::new(problem.severity, problem.check, cause, problem.next_step);
        let resource = problem.reason.strip_suffix("_full").map(str::to_owned);
        Cause { resource, ..cause.about(member, problem.state) }
    };
    reported(member).map(cause).collect()
}

/// The cause for full or hung disks that leave no quorum. Each member learns of them from its
/// peers, so this is known even if the members with those disks cannot be asked. A follower may not
/// hear from all peers, so it is believed only about its own calls.
pub fn of_quorum(view: &View) -> Option<Cause> {
    let cause = "Too many voters have a full or hung disk, so no quorum can store a write.";
    let next = "Check the disk of each member. Free space there, or delete keys and compact.";
    let mut believed = view.members.iter().filter(|it| it.is_leader || view.witness == Some(it.id));
    let is_reported = believed.any(|member| reports(member, "quorum_lacks_disks"));
    is_reported.then(|| Cause::new(Severity::Problem, "disk", cause.to_owned(), next))
}

/// The causes for the other keyspaces of the member's process. A learner is skipped, because it is
/// reported as not ready in every keyspace.
pub fn of_keyspaces(member: &Member) -> impl Iterator<Item = Cause> {
    let series = member.metrics.series("ringbolt_keyspace_problem");
    series.filter(|_| !member.is_learner).filter_map(|(labels, _)| {
        let (keyspace, cause) = (labels.get("keyspace")?, labels.get("cause")?);
        let cause =
            format!("The keyspace {keyspace} has a problem on {}: {cause}.", member.label());
        let next = format!(
            "For the details, run `ringbolt-admin status` with a client URL of the keyspace \
             {keyspace}."
        );
        Some(Cause::new(Severity::Problem, "keyspaces", cause, &next).about(member, "keyspace"))
    })
}

/// Whether the member cannot store writes, so that it does not count for their quorum.
pub fn keeps_from_writing(member: &Member) -> bool {
    reported(member).any(|problem| problem.severity == Severity::Problem)
}

/// Whether the member reports a problem with this value of the label `reason`.
pub fn reports(member: &Member, reason: &str) -> bool {
    let mut series = member.metrics.series("ringbolt_health_problem");
    series.any(|(labels, value)| value > 0.0 && labels.get("reason") == Some(reason))
}

fn reported(member: &Member) -> impl Iterator<Item = &'static Problem> {
    PROBLEMS.iter().filter(|problem| reports(member, problem.reason))
}
