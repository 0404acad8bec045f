//! Acts on what `alarm` decides about a shortage of memory or quota.

use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType};

use crate::mvcc::ExportForm;
use crate::replica::Replica;
use crate::replica::cluster::mixed::alarm::{MORE_MEMORY, Reaction, is_own_quota};
use crate::replica::proposals::Source;
use crate::state::Command;
use crate::store::memory_limit::{MemoryGuard, Shortage};

/// Deals with a shortage of memory that needs no alarm. Returns false if it needs one.
pub(in crate::replica) fn contain_memory(
    replica: &Replica,
    memory: &MemoryGuard,
    shortage: Shortage,
) -> bool {
    let cluster = &replica.cluster;
    let is_exhausted = || shortage == Shortage::Stores && memory.is_exhausted_with(0);
    match cluster.mixed.alarm.react(&replica.roster(), is_exhausted) {
        Reaction::Raise => return false,
        Reaction::Stop => replica.lifecycle.fail(format!(
            "the store has outgrown this member's memory; the others go on; {MORE_MEMORY}"
        )),
        Reaction::Warn if cluster.network.should_warn("short of memory") => tracing::warn!(
            "stored-bytes" = replica.state.borrow().stored_bytes(),
            advice = format!("delete keys and compact, {MORE_MEMORY}"),
            "this member is short of memory, and refuses its own clients' writes"
        ),
        Reaction::Warn | Reaction::AwaitRelease => {}
    }
    true
}

/// Clears an alarm that this member holds, once the others can go on without it.
pub(super) fn release_alarm(replica: &Replica) {
    let (own_alarm, own) = (&replica.cluster.mixed.alarm, replica.identity.member_id);
    if !own_alarm.is_held() || replica.proposals.borrow().has_alarm() {
        return;
    }
    let (action, alarm) = (AlarmAction::Deactivate as i32, AlarmType::Nospace as i32);
    let is_raised = replica.state.borrow().alarms.iter().any(|it| it == (alarm, own));
    if own_alarm.release(&replica.roster(), is_raised) {
        tracing::info!("clearing this member's NOSPACE alarm, because the others have a quorum");
        let command = Command::Alarm(AlarmRequest { action, member_id: own.0, alarm });
        let _repeated_at_the_next_tick = replica.submit_internal(command, Source::Member);
    }
}

/// Like `contain_memory`, for the quota.
pub(in crate::replica) fn contain_quota(replica: &Replica) -> bool {
    let state = replica.state.borrow();
    let is_own =
        is_own_quota(&replica.roster(), state.export_bytes(ExportForm::Whole), state.size_bytes());
    if is_own && replica.cluster.network.should_warn("short of quota") {
        tracing::warn!(
            "db-size-bytes" = state.size_bytes(),
            advice = "delete keys and compact, or raise --quota-backend-bytes",
            "this member has reached its quota, and refuses its own clients' writes"
        );
    }
    is_own
}
