//! Raises and clears the NOSPACE alarm, which makes all members refuse writes that add data.
//!
//! As in etcd, a member raises the alarm when its quota is used up. The store lives in memory, so
//! it also raises the alarm when its memory is used up. `space_alarm` decides when the member may
//! clear the alarm without the operator.

use crate::error::Reason;
use crate::mvcc::{Kind, Mvcc};
use crate::replica::proposals::Source;
use crate::replica::{Replica, Resource};
use crate::state::Command;
use crate::state::quota::cost_bytes;
use crate::store::memory_limit::{MemoryGuard, Shortage};

impl Replica {
    /// The reason to report for a write that the caller has rejected for `reason`. If the write
    /// also exceeds the quota, `NoSpace` takes precedence and the NOSPACE alarm is raised. Source:
    /// etcd `v3rpc/quota.go`.
    pub fn rejection_reason(&self, command: &Command, reason: Reason) -> Reason {
        if !self.state.borrow().exceeds_quota(command) {
            return reason;
        }
        if self.raise_no_space_alarm(Resource::Quota) {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                "db-size-bytes" = self.state.borrow().db_size_bytes(),
                advice = "delete keys and compact with --physical, or raise \
                          --quota-backend-bytes; then run: etcdctl alarm disarm",
                "the store has filled its quota; raising the NOSPACE alarm"
            );
        }
        Reason::NoSpace
    }

    /// Refuses a command that adds data while memory is short.
    #[inline]
    pub(in crate::replica) fn admit_to_memory(&self, command: &Command) -> Result<(), Reason> {
        let Some(memory) = &self.memory else { return Ok(()) };
        let (cost, pending) = (cost_bytes(command), self.proposals.borrow().bytes() as u64);
        if cost > 0
            && let Err(shortage) = memory.admit(cost, pending)
            && !(pending == 0 && releases_tombstones(&self.state.borrow().mvcc, command))
        {
            self.on_memory_shortage(memory, shortage);
            return Err(Reason::NoSpace);
        }
        Ok(())
    }

    /// Reacts to a shortage of memory, normally by raising the NOSPACE alarm. A member that still
    /// catches up after its start raises no alarm, because the cluster's store may have shrunk
    /// since.
    #[cold]
    pub(in crate::replica) fn on_memory_shortage(&self, memory: &MemoryGuard, shortage: Shortage) {
        if shortage == Shortage::Process && self.cluster.intake.is_returning(self.io.now()) {
            return;
        }
        if self.contain_memory(memory, shortage) || self.lifecycle.check().is_err() {
            return;
        }
        if self.raise_no_space_alarm(Resource::Memory) {
            memory.warn(shortage, &self.config.cluster.keyspace, &self.state.borrow());
        }
    }

    /// Clears the alarm that this process has raised for its memory, once there is a clear margin.
    pub(in crate::replica) fn tick_no_space_alarm(&self) {
        // Do nothing without a leader: the proposal would wait, and could take effect when memory
        // is short again.
        let Some(memory) = self.memory.as_ref().filter(|_| self.view.get().leader != 0) else {
            return;
        };
        if self.space_alarm.should_clear(self.io.now(), memory, &mut self.state.borrow_mut()) {
            tracing::info!(
                keyspace = self.config.cluster.keyspace,
                "there is enough memory again; clearing this member's NOSPACE alarm"
            );
            let _repeated_if_lost = self.submit_internal(self.space_alarm.clear(), Source::Member);
        }
    }

    /// Proposes the alarm unless it is raised or pending, and returns whether it did.
    fn raise_no_space_alarm(&self, resource: Resource) -> bool {
        if self.state.borrow().alarms.no_space() || self.is_alarm_pending.get() {
            return false;
        }
        // The receipt is not needed: the state shows the alarm once it is applied.
        let alarm = self.space_alarm.raise(resource);
        self.is_alarm_pending.set(self.submit_internal(alarm, Source::Member).is_ok());
        self.is_alarm_pending.get()
    }
}

/// Whether `command` is the first write after a compaction that has kept the tombstones of its own
/// revision. Only a compaction at a later revision frees them, and an emptied store has no other
/// way to reach one.
#[cold]
fn releases_tombstones(mvcc: &Mvcc, command: &Command) -> bool {
    !matches!(command, Command::LeaseGrant(_))
        && mvcc.revision() == mvcc.compacted()
        && mvcc.events(mvcc.compacted()).next().is_some_and(|it| it.kind == Kind::Delete)
}
