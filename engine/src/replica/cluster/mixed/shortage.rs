//! Keeps a shortage that only Ringbolt has from stopping the writes of etcd's members.
//!
//! A member that is short refuses its own clients, and stops before the kernel would kill it. It
//! raises NOSPACE only if the members with room are no quorum, or no etcd is left. If they are
//! one, but too few are up when it must stop, it *holds* the alarm until they are back.

use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType};

use crate::mvcc::ExportForm;
use crate::replica::Replica;
use crate::replica::proposals::Source;
use crate::state::Command;
use crate::store::memory_limit::{MemoryGuard, Shortage};
use crate::types::MemberId;

pub(super) const MORE_MEMORY: &str = "raise the memory limit, or put an empty etcd in its place \
    with etcdctl member remove and member add";

/// Deals with a shortage of memory that needs no alarm. Returns false if it needs one.
pub(in crate::replica) fn contain_memory(
    replica: &Replica,
    memory: &MemoryGuard,
    shortage: Shortage,
) -> bool {
    let cluster = &replica.cluster;
    if !may_have_etcd(replica) || !has_quorum_of_others(replica, |id| has_room(replica, id)) {
        return false;
    }
    if shortage == Shortage::Stores && memory.is_exhausted_with(0) {
        if !is_spare(replica) {
            cluster.mixed.holds_alarm.set(true);
            return false;
        }
        // The alarm must be gone before this member is.
        if cluster.mixed.holds_alarm.get() {
            return true;
        }
        replica.lifecycle.fail(format!(
            "the store has outgrown this member's memory; the others go on; {MORE_MEMORY}"
        ));
    } else if cluster.network.should_warn("short of memory") {
        tracing::warn!(
            "stored-bytes" = replica.state.borrow().stored_bytes(),
            advice = format!("delete keys and compact, {MORE_MEMORY}"),
            "this member is short of memory, and refuses its own clients' writes"
        );
    }
    true
}

/// Clears an alarm that this member holds, once the others can go on without it.
pub(super) fn release_alarm(replica: &Replica) {
    let (holds_alarm, own) = (&replica.cluster.mixed.holds_alarm, replica.identity.member_id);
    if !holds_alarm.get() || !is_spare(replica) || replica.proposals.borrow().has_alarm() {
        return;
    }
    let (action, alarm) = (AlarmAction::Deactivate as i32, AlarmType::Nospace as i32);
    holds_alarm.set(replica.state.borrow().alarms.iter().any(|it| it == (alarm, own)));
    if holds_alarm.get() {
        tracing::info!("clearing this member's NOSPACE alarm, because the others have a quorum");
        let command = Command::Alarm(AlarmRequest { action, member_id: own.0, alarm });
        let _repeated_at_the_next_tick = replica.submit_internal(command, Source::Member);
    }
}

/// Like `contain_memory`, for the quota, which small keys fill much sooner here than in etcd.
pub(in crate::replica) fn contain_quota(replica: &Replica) -> bool {
    let state = replica.state.borrow();
    let is_own = may_have_etcd(replica)
        && state.export_bytes(ExportForm::Whole) < state.size_bytes() / 4 * 3;
    if is_own && replica.cluster.network.should_warn("short of quota") {
        tracing::warn!(
            "db-size-bytes" = state.size_bytes(),
            advice = "delete keys and compact, or raise --quota-backend-bytes",
            "this member has reached its quota, and refuses its own clients' writes"
        );
    }
    is_own
}

/// Whether the other voters for which `counts` holds are a quorum.
pub(super) fn has_quorum_of_others(replica: &Replica, counts: impl Fn(MemberId) -> bool) -> bool {
    let (members, own) = (replica.members(), replica.identity.member_id);
    members.voters().filter(|it| it.id != own && counts(it.id)).count() >= members.quorum()
}

fn has_room(replica: &Replica, id: MemberId) -> bool {
    replica.cluster.peer_status(id, |status| status.is_short_of_memory) != Some(true)
}

fn is_spare(replica: &Replica) -> bool {
    has_quorum_of_others(replica, |id| {
        has_room(replica, id) && replica.cluster.network.active_since(id).is_some()
    })
}

fn may_have_etcd(replica: &Replica) -> bool {
    replica.has_met_etcd() == Some(true) && !replica.unconfirmed_members().is_empty()
}
