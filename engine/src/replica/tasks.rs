//! The long-running tasks of a replica: its main loop, its timers and its background jobs.
//!
//! Most of them are short loops that pass a part, such as the lessor or the checkpointer, the
//! inputs that it needs. `Replica::start` spawns the tasks, and `Replica::close` aborts them.

use std::cell::RefCell;
use std::rc::Rc;

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};

use super::capacity::fullness::{Relief, Step};
use super::disk::space::refusal;
use super::disk::wiring::forget_leader;
use super::lessor::Lessor;
use super::page_cache::PageCache;
use super::proposals::{Proposal, Source};
use super::rebaser::Job;
use super::{Mode, Observation, Replica};
use crate::error::Reason;
use crate::limits::{IDLE_TICKS, LEASE_REVOKES_INTERVAL, LEASE_TICK, MEMORY_PEAK_INTERVAL};
use crate::peer::frame::Room;
use crate::peer::watch_leader;
use crate::state::quota::adds_data;
use crate::store::storage::ceiling_for;

impl Replica {
    pub(super) fn spawn_tasks(self: &Rc<Self>) {
        let (io, replica) = (&self.io, self.clone());
        let tasks = [
            io.spawn("replica", self.clone().run()),
            io.spawn("replica-ticks", self.clone().tick()),
            io.spawn("replica-lease-clock", async move {
                sample_clock(&replica.io, &replica.lessor).await
            }),
            io.spawn("replica-revisions", self.clone().reserve_revisions()),
            io.spawn("replica-compaction", self.clone().remove_history()),
            io.spawn("replica-rebase", self.clone().rebase()),
            io.spawn("replica-peak", checkpoint_after_shrinking(self.clone())),
            io.spawn("replica-directory", self.clone().watch_directory()),
        ];
        self.tasks.borrow_mut().extend(tasks);
        let network = &self.cluster.network;
        network.spawn("replica-leases", self.clone().revoke_expired_leases());
        network.spawn("replica-checkpoints", self.clone().write_checkpoints());
        network.spawn("replica-members", self.clone().save_members());
        network.spawn("replica-set-aside", self.clone().measure_set_aside());
        network.spawn("replica-duties", self.clone().perform_duties());
        network.spawn("replica-notes", self.clone().receive_notes());
        network.spawn("replica-failover", self.clone().fail_over());
        network.spawn("peer-detector", watch_leader(network.clone()));
        network.spawn("replica-snapshots", self.clone().receive_snapshots());
        if let Some(wal) = self.wal().filter(|_| self.config.mode != Mode::Memory) {
            let replica = self.clone();
            network.spawn("replica-page-cache", async move {
                let Replica { io, config, checkpointer, state, .. } = &*replica;
                let stored_bytes = &|| state.borrow().stored_bytes();
                PageCache { io, config, checkpointer, wal: &wal, stored_bytes }.run().await;
            });
        }
    }

    /// The main task: runs a turn whenever one is requested. A wake-up queues this task behind all
    /// tasks that are already runnable, so their proposals join the same group commit.
    async fn run(self: Rc<Self>) {
        loop {
            self.signals.turn.notified().await;
            if self.lifecycle.has_failed() {
                return;
            }
            if self.turn() {
                // The next turn is already requested. Yield, or it would start before any I/O.
                self.io.yield_foreground().await;
                if let Some(time) = self.config.slow_slices {
                    self.io.sleep(time).await;
                }
            }
        }
    }

    /// Ticks Raft and times out requests. A leader without peers needs no Raft ticks.
    async fn tick(self: Rc<Self>) {
        loop {
            let view = self.view.get();
            let alone = view.is_alone && view.is_leader;
            let interval = self.config.heartbeat_interval;
            let wait = if alone { interval * IDLE_TICKS } else { interval };
            let start = self.io.now();
            self.io.sleep(wait).await;
            if self.lifecycle.is_gone() {
                // A message that arrived before the pause may have named a leader since.
                if self.cluster.network.is_paused.get() && self.has_leader() {
                    forget_leader(&self.core, &self.signals.turn);
                }
                self.tell_siblings();
                continue;
            }
            if !alone {
                if view.is_leader && self.io.now().since(start) > 2 * interval {
                    let followers = self.members().len().saturating_sub(1) as u64;
                    self.cluster.counters.borrow_mut().late_heartbeats += followers;
                    if followers > 0 && self.cluster.network.should_warn("late heartbeat") {
                        tracing::warn!(
                            "heartbeat-interval" = ?interval,
                            "exceeded-duration" = ?self.io.now().since(start + 2 * interval),
                            "leader failed to send out heartbeat on time; its thread was busy or \
                             got no CPU"
                        );
                    }
                }
                self.core.borrow_mut().ticks += 1;
                self.signals.turn.notify();
                self.tick_peers();
            }
            self.tick_health(wait);
            self.tell_siblings();
            if !self.state.borrow().keyspaces.is_empty() {
                self.cluster.network.siblings.changed.notify();
            }
            if view.is_leader && self.lifecycle.is_past_recovery() {
                self.cluster.duty_due.notify();
            }
            if self.is_alarm_pending.get() && !self.proposals.borrow().has_alarm() {
                // The alarm was lost on its way to the leader.
                self.is_alarm_pending.set(false);
            }
            self.tick_no_space_alarm();
            self.refuse_writes_without_space();
            self.expire_requests();
            self.update_log_retention();
        }
    }

    /// Refuses the writes at the head of the queue that have waited for disk space in vain.
    fn refuse_writes_without_space(&self) {
        let Some(wal) = self.wal() else { return };
        let space = self.space(&wal);
        let is_quorum_full = self.cluster.health.quorum_room() == Room::Exhausted;
        let is_hopeless = |first: &Proposal| match adds_data(&first.command) {
            true => is_quorum_full || !space.space_for(0, first.bytes),
            false => space.is_at_limit(&self.state.borrow(), self.io.now(), first),
        };
        loop {
            let first = self.proposals.borrow_mut().take_first_if(is_hopeless);
            let Some(first) = first else { break };
            if adds_data(&first.command) {
                if !is_quorum_full {
                    space.count_refusal(first.bytes);
                }
            } else if self.cluster.network.should_warn("small deletes") {
                tracing::warn!(
                    keyspace = self.config.cluster.keyspace,
                    "refusing small deletes, because no checkpoint fits on the disk; compact, \
                     delete many keys in one call, or free some space"
                );
            }
            self.refuse(first, refusal(&wal));
            self.signals.turn.notify();
        }
    }

    /// Fails the proposals and reads that have exceeded their deadline or the request timeout.
    fn expire_requests(&self) {
        let now = self.io.now();
        let age = now.since(MonoTime::default());
        let timeout = self.config.request_timeout();
        if age > timeout {
            let cutoff = MonoTime::default() + (age - timeout);
            // Report a full disk as such: etcd's Go client treats `DeadlineExceeded` as transient
            // and sends the request again.
            let full = self.wal().filter(|wal| !wal.admits_write(0));
            let reason = full.as_ref().map_or(Reason::DeadlineExceeded, refusal);
            self.proposals.borrow_mut().expire(now, cutoff, reason);
            self.reads.borrow_mut().expire(cutoff);
        }
    }

    async fn revoke_expired_leases(self: Rc<Self>) {
        let completed = Rc::new(Notify::default());
        loop {
            let pause = self.lessor.borrow_mut().time_to_next_check();
            self.io.sleep(pause).await;
            // Revoke all expired leases, in throttled batches so that client requests still run.
            while self.lessor.borrow_mut().collect_expired() {
                let mut next = self.io.now() + LEASE_REVOKES_INTERVAL;
                while self.propose_revocations(&completed) {
                    completed.notified().await;
                    self.io.sleep_until(next).await;
                    next = self.io.now() + LEASE_REVOKES_INTERVAL;
                }
            }
        }
    }

    /// Proposes revocations up to the in-flight limit. Returns true if expired leases remain.
    fn propose_revocations(self: &Rc<Self>, completed: &Rc<Notify>) -> bool {
        let regranted = self.proposals.borrow().regranted_leases();
        let mut lessor = self.lessor.borrow_mut();
        let state = self.state.borrow();
        while let Some((id, command)) = lessor.next_revocation(&state, &regranted) {
            match self.submit_internal(command, Source::Leader) {
                Ok(receipt) => {
                    self.observe(&Observation::LeaseExpired);
                    let (replica, completed) = (self.clone(), completed.clone());
                    self.io.spawn("replica-revoke", async move {
                        // An error can be ignored: a lease that still exists expires again.
                        let _ = receipt.await;
                        replica.lessor.borrow_mut().finish_revocation(id);
                        completed.notify();
                    });
                }
                Err(_) => lessor.finish_revocation(id),
            }
        }
        lessor.has_expired()
    }

    /// RP5: keeps the revision ceiling a block ahead of the current revision.
    async fn reserve_revisions(self: Rc<Self>) {
        loop {
            self.signals.ceiling_low.notified().await;
            let Some(wal) = self.wal() else { return };
            let revision =
                self.state.borrow().mvcc.revision().max(self.signals.revision_needed.get());
            // On a failure, the next turn sees it in the WAL and stops the member.
            let _ = wal.reserve_revisions(ceiling_for(revision)).await;
            self.signals.turn.notify();
        }
    }

    async fn remove_history(self: Rc<Self>) {
        let compacted_at_start = self.state().mvcc.compacted();
        loop {
            let is_disk_short = || self.wal().is_some_and(|wal| wal.is_short_of_space());
            let relief = Relief::new(&self.config, self.memory.as_ref());
            let make_room = || {
                let is_paused = self.compactor.is_paused();
                let step = relief.step(&mut self.state.borrow_mut(), is_paused, self.io.now());
                if step == Some(Step::EndedPins) {
                    assert!(self.state().mvcc.is_removal_hurried(), "FU1: that comes first");
                    // The watch hub must learn that its pin has ended before any history is
                    // removed.
                    let revision = self.state().mvcc.revision();
                    self.call_publish_hooks(revision, revision);
                }
                step.is_some()
            };
            // The removal with which every start begins is not a new compaction.
            let observe = |observation| {
                if self.state().mvcc.compacted() != compacted_at_start {
                    self.observe(&observation);
                }
            };
            self.compactor.run_once(&self.io, &self.state, is_disk_short, make_room, observe).await;
            // The state has shrunk, which may have made a checkpoint due.
            self.checkpointer.recheck();
        }
    }

    async fn rebase(self: Rc<Self>) {
        let Replica { rebaser, io, state, compactor, checkpointer, .. } = &*self;
        let memory = self.memory.as_ref();
        let snapshots_installed = &|| self.cluster.counters.borrow().snapshots_installed;
        let wal = &|| self.wal();
        Job { rebaser, io, state, memory, wal, compactor, checkpointer, snapshots_installed }
            .run()
            .await;
    }

    async fn write_checkpoints(self: Rc<Self>) {
        loop {
            self.checkpointer.triggered().await;
            let Some(wal) = self.wal() else { return };
            let tell = || self.report_disk(&mut self.core.borrow_mut());
            self.checkpointer.await_turn(self.store(&wal), &tell).await;
            match self.checkpointer.run_once(self.store(&wal), &tell).await {
                Ok(Some(observation)) => self.observe(&observation),
                Ok(None) => {}
                Err(failure) => {
                    tracing::error!(%failure, "the WAL failed during a checkpoint");
                    // The next turn sees the failure and stops the member (W7).
                    self.signals.turn.notify();
                    return;
                }
            }
            self.checkpointer.retire_superseded(self.store(&wal)).await;
        }
    }
}

/// Reads the lease clock regularly, because the clock treats a long gap between two reads as a
/// stall. This is a separate task since `revoke_expired_leases` can wait long for the disk.
async fn sample_clock(io: &Io, lessor: &RefCell<Lessor>) {
    loop {
        lessor.borrow_mut().now();
        io.sleep(LEASE_TICK).await;
    }
}

/// The task that requests a checkpoint after the store has shrunk. A restart of several keyspaces
/// could otherwise replay their old peak sizes together, and exceed the memory limit.
async fn checkpoint_after_shrinking(replica: Rc<Replica>) {
    let Replica { io, config, compactor, checkpointer, .. } = &*replica;
    let has_others = config.memory_limit.as_ref().is_some_and(|it| it.keyspaces_count() > 1);
    let memory = replica.memory.as_ref().filter(|_| has_others && config.mode != Mode::Memory);
    let Some(memory) = memory else { return };
    loop {
        io.sleep(MEMORY_PEAK_INTERVAL).await;
        let state = replica.state.borrow();
        // Wait until no history is being removed, because a checkpoint would pause that.
        let is_settled = state.is_loaded() && compactor.bytes_before().is_none();
        if is_settled && memory.needs_checkpoint(&state) {
            checkpointer.renew();
        }
    }
}
