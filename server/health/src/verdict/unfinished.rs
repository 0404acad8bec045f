//! The causes for a change that an operator has begun and not finished: a new member that is still
//! a learner, and a move from etcd.

use super::{Cause, Severity, voters};
use crate::metrics::whole;
use crate::view::{Member, Presence, View};

/// The causes for the learners that run. Beside an odd number of voters, a promotion would not let
/// the cluster survive more failures, so such a learner may well be kept on purpose.
pub fn learners(view: &View) -> impl Iterator<Item = Cause> {
    let count = voters(view).count();
    let is_up = |it: &&Member| it.runs() || it.presence == Presence::Connected;
    view.members.iter().filter(|it| it.is_learner).filter(is_up).map(move |learner| {
        let (name, id) = (learner.label(), learner.id);
        if !count.is_multiple_of(2) {
            let next = format!("To give it one, run `etcdctl member promote {id:x}`.");
            let cause = format!("{name} is a learner, so it has no vote.");
            return Cause::new(Severity::Note, "members", cause, &next);
        }
        let risk = match count / 2 {
            1 => "any failure of a voter stops".to_owned(),
            failures => format!("the failure of {failures} voters stops"),
        };
        let cause =
            format!("{name} is still a learner. With only {count} voters, {risk} the cluster.");
        let next = format!("Promote it with `etcdctl member promote {id:x}`.");
        Cause::new(Severity::Warning, "members", cause, &next)
    })
}

/// The cause for a move from etcd that is not finished. It leaves the cluster healthy, because a
/// move waits for a healthy cluster after each member, and its last step cannot be undone.
pub fn move_from_etcd(view: &View) -> Option<Cause> {
    if !view.is_moving() {
        return None;
    }
    let named = Vec::from_iter(view.members.iter().filter(|it| it.runs_etcd()).map(Member::label));
    // Only a count is known of the members that could not be asked.
    let unasked = view.members.iter().filter(|it| it.server().is_none()).count();
    let counts =
        view.members.iter().filter_map(|it| it.metrics.value("ringbolt_mixed_etcd_members"));
    let count = counts.map(whole).max().unwrap_or(0).min((named.len() + unasked) as u64);
    let progress = match (count, &named[..]) {
        (0, []) => "No member is known to run etcd any more".to_owned(),
        (..=1, [name]) => format!("{name} still runs etcd"),
        (1, []) => "1 member still runs etcd".to_owned(),
        _ if count > named.len() as u64 => format!("{count} members still run etcd"),
        _ => format!("{} still run etcd", named.join(" and ")),
    };
    let cause = format!("{progress}. Until the move is finished, no member can repair itself.");
    let next = match count == 0 && named.is_empty() {
        true => "Run `ringbolt-admin finish` as soon as you no longer need the way back to etcd.",
        false => "Move one member at a time to Ringbolt, and then run `ringbolt-admin finish`.",
    };
    Some(Cause::new(Severity::Caution, "move", cause, next))
}
