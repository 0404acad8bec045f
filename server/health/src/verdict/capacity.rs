//! Judges how full a member's quota, memory and disk are, and says how to make room.

use super::{Cause, Severity};
use crate::view::{Member, View};

/// The verdict, the log and the metrics warn once this fraction of the quota, the memory or the
/// disk is used.
pub const NEARLY_FULL_RATIO: f64 = 0.8;
/// A large write can raise NOSPACE well below the quota. Below this fullness, a lack of space is
/// taken to be over even if there is history left to compact.
const ROOMY_RATIO: f64 = 0.5;

/// The cause for a member whose fullest resource is nearly full, or full.
pub fn of(member: &Member) -> Option<Cause> {
    let (resource, ratio) = member.fullest()?;
    let (severity, state) = match ratio {
        1.0.. => (Severity::Problem, "full"),
        NEARLY_FULL_RATIO.. => (Severity::Caution, "nearly full"),
        _ => return None,
    };
    let (name, used) = (member.label(), percent(ratio));
    let cause = format!("{name} has used {used} of its {resource}. Writes stop at 100 %.");
    let next = format!("{}.", make_room(member, resource));
    Some(Cause::new(severity, "fullness", cause, &next).about(member, state).lacking(resource))
}

/// The cause for a NOSPACE alarm. `raiser` is `None` if that member is not known.
pub fn no_space(raiser: Option<&Member>, view: &View) -> Cause {
    let name = raiser.map_or("A member".to_owned(), Member::label);
    let alarm = format!("{name} has the alarm NOSPACE");
    // All members have the same store and usually the same limits, so another one can stand in for
    // a member that has not told its figures. A full disk raises no alarm.
    let figures = raiser.into_iter().chain(&view.members).find_map(|member| {
        let ratios = member.fullness().into_iter().filter(|(resource, _)| *resource != "disk");
        Some((member, ratios.max_by(|one, other| one.1.total_cmp(&other.1))?))
    });
    let problem = |cause, next: &str| Cause::new(Severity::Problem, "alarms", cause, next);
    let Some((member, (resource, ratio))) = figures else {
        let next = "Compact the history, or delete keys and compact. On etcd, also defragment. \
            Then run `etcdctl alarm disarm`.";
        return problem(format!("{alarm}: its store has reached a limit."), next);
    };
    let is_raiser = raiser.is_some_and(|raiser| raiser.id == member.id);
    let whose = match is_raiser {
        true => format!("its {resource}"),
        false => format!("the {resource} of {}", member.label()),
    };
    let used = percent(ratio);
    if ratio < if has_history(member) { ROOMY_RATIO } else { NEARLY_FULL_RATIO } {
        let cause = format!("{alarm}, although only {used} of {whose} is used now.");
        let next = "Run `etcdctl alarm disarm`, because the alarm does not end by itself. If it \
            returns, that member's log says what is full.";
        return problem(cause, next);
    }
    let cause = format!("{alarm}: a write has not fit into {whose}, of which {used} is used.");
    let next = match compaction(member) {
        Some(compaction) => format!(
            "{compaction}, and then run `etcdctl alarm disarm`. If the alarm returns, {}.",
            last_resort(member, resource)
        ),
        None => format!("{}. Then run `etcdctl alarm disarm`.", make_room(member, resource)),
    };
    problem(cause, &next).lacking(resource)
}

/// The advice for a resource that runs out, without a full stop. A compaction comes first, because
/// it deletes no key.
fn make_room(member: &Member, resource: &str) -> String {
    let last_resort = last_resort(member, resource);
    match compaction(member) {
        Some(compaction) if resource != "disk" => {
            format!("{compaction}. If that is not enough, {last_resort}")
        }
        _ if member.runs_etcd() => format!("Run `etcdctl defrag` on each member, or {last_resort}"),
        _ => format!("To make room, {last_resort}"),
    }
}

/// The advice to compact, without a full stop. `None` if that would free nothing.
fn compaction(member: &Member) -> Option<String> {
    let revision = member.revision().filter(|_| has_history(member))?;
    let defrag = if member.runs_etcd() { " and `etcdctl defrag --cluster`" } else { "" };
    Some(format!(
        "Discard the old versions of the keys with `etcdctl compaction --physical {revision}`\
         {defrag}"
    ))
}

fn last_resort(member: &Member, resource: &str) -> &'static str {
    match resource {
        "quota" if member.runs_etcd() => {
            "raise --quota-backend-bytes, or delete keys, compact and defragment"
        }
        "quota" => "raise --quota-backend-bytes, or delete keys and compact",
        "disk" => "free space on the disk, or delete keys and compact",
        _ => "give the member more memory, or delete keys, compact and run `etcdctl defrag`",
    }
}

/// Whether the store may have versions that a compaction would remove.
fn has_history(member: &Member) -> bool {
    let compacted = member.metrics.value("etcd_debugging_mvcc_compact_revision");
    compacted.zip(member.revision()).is_none_or(|(compacted, now)| compacted < now as f64)
}

/// Rounds down, because 100 % means that writes are refused.
fn percent(ratio: f64) -> String {
    format!("{} %", (ratio * 100.0 + 1e-9).floor())
}
