//! Decides whether this process may clear the NOSPACE alarm by itself.
//!
//! A shortage of memory can pass without anything being wrong with the store, for example when an
//! autoscaler lowers the limit for a moment. So a process that has raised the alarm because of its
//! own memory clears the alarm once it has room again. As in etcd, every other alarm stays until
//! the operator clears it. The alarm does not record its cause, so after a restart an alarm for
//! memory stays too.
//!
//! Invariant SA1: `should_clear` returns true only if this process made the latest known request to
//! raise its member's alarm, and made it for lack of memory.

use std::cell::Cell;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::fullness::Resource;
use crate::limits::{MEMORY_ALARM_CALM_DIVISOR, MEMORY_ALARM_CALM_TIME};
use crate::state::{Command, State};
use crate::store::memory_limit::MemoryGuard;
use crate::types::MemberId;

/// What this process knows about the NOSPACE alarm that has its member's id.
pub(in crate::replica) struct SpaceAlarm {
    member: MemberId,
    is_for_memory: Cell<bool>,
    has_room_since: Cell<Option<MonoTime>>,
}

impl SpaceAlarm {
    pub(in crate::replica) fn new(member: MemberId) -> SpaceAlarm {
        SpaceAlarm { member, is_for_memory: Cell::new(false), has_room_since: Cell::new(None) }
    }

    /// The command that raises the alarm, because `resource` is used up.
    pub(in crate::replica) fn raise(&self, resource: Resource) -> Command {
        self.is_for_memory.set(resource == Resource::Memory);
        self.has_room_since.set(None);
        State::no_space_alarm(self.member)
    }

    /// The command that clears the alarm.
    pub(in crate::replica) fn clear(&self) -> Command {
        let (action, alarm) = (AlarmAction::Deactivate as i32, AlarmType::Nospace as i32);
        Command::Alarm(AlarmRequest { action, member_id: self.member.0, alarm })
    }

    /// Called for an applied alarm command that this process has not proposed by itself. If someone
    /// else has raised this member's alarm, it is no longer ours to clear.
    pub(in crate::replica) fn on_foreign(&self, command: &Command) {
        if *command == State::no_space_alarm(self.member) {
            self.is_for_memory.set(false);
        }
    }

    pub(in crate::replica) fn is_raised(&self, state: &State) -> bool {
        state.alarms.iter().any(|alarm| alarm == (AlarmType::Nospace as i32, self.member))
    }

    /// Called at each tick. Returns whether to propose the end of the alarm, and does so again
    /// later in case that proposal is lost.
    pub(in crate::replica) fn should_clear(
        &self,
        now: MonoTime,
        memory: &MemoryGuard,
        state: &mut State,
    ) -> bool {
        let may_clear =
            self.is_for_memory.get() && self.is_raised(state) && has_room(memory, state);
        let since = may_clear.then(|| self.has_room_since.get().unwrap_or(now));
        let is_due = since.is_some_and(|since| now.since(since) >= MEMORY_ALARM_CALM_TIME);
        self.has_room_since.set(since.filter(|_| !is_due));
        is_due
    }
}

/// Whether memory has a clear margin again and the quota is not exceeded. This reads a file.
fn has_room(memory: &MemoryGuard, state: &mut State) -> bool {
    // This only reports the size, which a removal changes without an applied write.
    let _ = memory.after_apply(state);
    memory.usage().into_iter().all(|(used, most)| used < most - most / MEMORY_ALARM_CALM_DIVISOR)
        && state.quota_usage().is_none_or(|(used, most)| used < most)
}
