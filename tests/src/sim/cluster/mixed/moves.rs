//! The operator of a mixed run, who moves members to Ringbolt and back while faults continue, and
//! tries to finish the move at any time.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::NotFinished;
use ringbolt_engine::state::Command;
use ringbolt_engine::{Error, Reason};
use ringbolt_io::sim::{CrashKind, MachineId};

use super::{converted_store, paths};
use crate::sim::cluster::clients;
use crate::sim::cluster::member::Process;
use crate::sim::cluster::options::up_to;
use crate::sim::cluster::run::Run;
use crate::sim::oracle::Verdict;

/// If the move from etcd has finished while some members run etcd, they keep running for this many
/// election timeouts before they are switched to Ringbolt.
const STRANDED_ELECTIONS: u32 = 3;
/// Election timeouts for which the operator waits for a step that faults may prevent.
const PATIENCE_ELECTIONS: u32 = 6;
/// The longest pauses after a request to finish the move: the time in which it is usually
/// committed, and a little more.
const FINISH_TIMES: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(20)];
/// How many puts fill more than a WAL segment, and the size of their values.
const FILL_PUTS: u32 = 8;
const FILL_VALUE_BYTES: usize = 50_000;

impl Run {
    /// Writes the store of each initial member, as converted from etcd. Nearly every run begins
    /// with some members that run etcd.
    pub(in crate::sim::cluster) fn convert_founders(&mut self) {
        self.shared.history.borrow_mut().oracle.is_mixed = true;
        let count = self.nodes.len();
        let posers = if self.rng.below(16) == 0 { 0 } else { 1 + self.rng.index(count) };
        self.shared.mixed.wanted.borrow_mut().extend(0..posers);
        self.shared.mixed.posers.borrow_mut().extend(0..posers);
        for machine in 0..count {
            let (paths, is_written) = (paths(&self.shared), Rc::new(Cell::new(false)));
            let flag = is_written.clone();
            self.world.make_dir(MachineId(machine), &paths.directory);
            self.world.start(MachineId(machine), |io| {
                let own = io.clone();
                io.spawn("conversion", async move {
                    let written = converted_store(machine, count).write(&own, &paths, |_| ()).await;
                    written.expect("the disk has no faults yet");
                    flag.set(true);
                });
            });
            assert!(self.world.run_until(Duration::from_secs(60), |_| is_written.get()));
            self.world.crash(MachineId(machine), CrashKind::Process);
        }
    }

    /// Chooses whether the member that is about to be added runs etcd or Ringbolt.
    pub(in crate::sim::cluster) fn choose_program(&mut self, machine: usize) {
        if self.finished_at.is_none() && self.rng.coin() {
            self.shared.mixed.wanted.borrow_mut().insert(machine);
            self.shared.mixed.posers.borrow_mut().insert(machine);
            self.shared.count("etcd-joined");
        }
    }

    /// Takes one random operator action. Only late in the run (`is_late`) may that be a serious
    /// attempt to finish the move, with all members switched to Ringbolt first.
    pub(in crate::sim::cluster) fn make_move(&mut self, is_late: bool) -> Verdict {
        let node = self.pick();
        match self.rng.below(10) {
            0 => self.request_finish(node, false),
            1 | 2 if self.finished_at.is_none() => self.kill_next_voter()?,
            3 if is_late => self.race_finish()?,
            4 | 5 => self.leave_behind(node)?,
            _ => self.switch(node, !self.shared.mixed.is_poser(node)),
        }
        Ok(())
    }

    /// Stops or kills a member, and restarts it as etcd or as Ringbolt.
    fn switch(&mut self, node: usize, to_etcd: bool) {
        tracing::info!("m{node} is switched, to etcd: {to_etcd}");
        let shared = self.shared.clone();
        if to_etcd {
            shared.mixed.wanted.borrow_mut().insert(node);
        } else {
            shared.mixed.wanted.borrow_mut().remove(&node);
        }
        let down = up_to(&mut self.rng, shared.settings.elections(1) / 4);
        if self.rng.coin() && self.nodes[node].member.stop(&shared) {
            self.nodes[node].start_at = self.world.now() + down;
        } else {
            self.crash(node, CrashKind::Process, down);
        }
    }

    fn switch_all_to_ringbolt(&mut self) {
        let mixed = &self.shared.mixed;
        // Include the members that are only meant to run etcd: a process that is being started may
        // have read `wanted` already.
        let nodes = mixed.wanted.take().into_iter().chain(mixed.posers.borrow().clone());
        for node in nodes.collect::<BTreeSet<_>>() {
            self.switch(node, false);
        }
    }

    /// Cuts off a follower while the others fill segments, so that it may need a snapshot.
    fn leave_behind(&mut self, node: usize) -> Verdict {
        let Some(leader) = self.leader().filter(|leader| *leader != node) else { return Ok(()) };
        self.isolate(&[node], self.elections(1));
        self.world.break_connections(MachineId(node), MachineId(leader));
        for _ in 0..FILL_PUTS {
            let put = self.unique_put(FILL_VALUE_BYTES);
            clients::submit(&self.shared, &self.nodes[leader].member, put, drop);
            self.run_for(self.elections(1) / (2 * FILL_PUTS))?;
        }
        Ok(())
    }

    /// Forces an election, and crashes the first member that votes before its vote reaches the
    /// network. It restarts at once, and must not vote differently in that term.
    fn kill_next_voter(&mut self) -> Verdict {
        let Some(leader) = self.leader() else { return Ok(()) };
        let shared = self.shared.clone();
        self.isolate(&[leader], self.elections(4));
        shared.mixed.referee.borrow_mut().awaits_voter = true;
        self.run_until(self.elections(3), |_| shared.mixed.referee.borrow().voter.is_some())?;
        let mut referee = shared.mixed.referee.borrow_mut();
        referee.awaits_voter = false;
        if let Some(voter) = referee.voter.take() {
            let kind = self.draw_crash();
            self.crash(voter, kind, Duration::ZERO);
            shared.count("voters-killed");
        }
        Ok(())
    }

    fn draw_crash(&mut self) -> CrashKind {
        if self.rng.coin() { CrashKind::Power } else { CrashKind::Process }
    }

    /// Asks a member to finish the move from etcd, unless it poses as etcd. With `is_compared`, the
    /// comparison of the members' keys is skipped, and the finishing entry is proposed directly.
    fn request_finish(&mut self, node: usize, is_compared: bool) {
        let Some(Process { io, replica, .. }) = self.nodes[node].member.serving() else { return };
        let shared = self.shared.clone();
        if shared.mixed.is_poser(node) {
            return;
        }
        shared.mixed.finishes.update(|count| count + 1);
        io.spawn("operator", async move {
            let outcome = match replica.mixed_status() {
                Some(status) if is_compared && status.etcd_members == 0 => replica
                    .propose(Command::Finish)
                    .await
                    .map(|_| true)
                    .map_err(NotFinished::Failed),
                _ => replica.finish_mixed().await,
            };
            tracing::info!("finish through m{node}: {outcome:?}");
            let by_leader = NotFinished::Failed(Error::from(Reason::NotAllRingbolt));
            if outcome.is_err_and(|it| it == by_leader || matches!(it, NotFinished::Refused(_))) {
                shared.mixed.finishes.update(|count| count - 1);
                shared.count("finish-refused");
            }
        });
    }

    /// Switches all members to Ringbolt and asks to finish the move. While that request is in
    /// flight, random members crash or go back to etcd.
    fn race_finish(&mut self) -> Verdict {
        self.switch_all_to_ringbolt();
        let end = self.world.now() + self.elections(PATIENCE_ELECTIONS);
        let is_moved = |run: &Run, node: usize| {
            let status = run.nodes[node].member.serving().map(|it| it.replica.mixed_status());
            status.is_some_and(|mixed| mixed.is_none_or(|it| it.etcd_members == 0))
        };
        while self.world.now() < end && !self.current().iter().all(|node| is_moved(self, *node)) {
            self.run_for(self.elections(1) / 4)?;
        }
        let Some(leader) = self.leader().filter(|_| self.finished_at.is_none()) else {
            return Ok(());
        };
        let mut through = self.pick();
        // Sometimes isolate the leader, so that the finishing entry reaches at most one other
        // member.
        if self.rng.coin() {
            let span = up_to(&mut self.rng, self.shared.settings.elections(2));
            let side = [leader, if self.shared.settings.members > 3 { through } else { leader }];
            self.isolate(&side, span);
            through = leader;
        }
        self.request_finish(through, true);
        let most = FINISH_TIMES[self.rng.index(FINISH_TIMES.len())];
        let pause = up_to(&mut self.rng, most);
        self.run_for(pause)?;
        for node in self.current() {
            match self.rng.below(5) {
                0 => {
                    let kind = self.draw_crash();
                    self.crash(node, kind, Duration::ZERO);
                }
                1..4 if node != leader || self.rng.coin() => self.switch(node, true),
                _ => {}
            }
        }
        self.shared.count("finish-raced");
        self.run_for(self.elections(2))
    }

    /// Checks what the referee of etcd's protocol has recorded. Once the move has finished, also
    /// switches the members that still run etcd to Ringbolt.
    pub(in crate::sim::cluster) fn supervise_mixed(&mut self) -> Verdict {
        let (shared, now) = (self.shared.clone(), self.world.now());
        for node in std::mem::take(&mut shared.mixed.referee.borrow_mut().told_removed) {
            if !self.nodes[node].is_leaving {
                return Err(format!("etcd: m{node} is told to exit, but was never removed"));
            }
            shared.count("etcd-told-removed");
        }
        for (node, member) in self.nodes.iter().map(|node| &node.member).enumerate() {
            let Some(Process { replica, .. }) = member.serving() else { continue };
            match replica.mixed_status() {
                None if shared.mixed.is_poser(node) => {
                    return Err(format!("etcd: m{node} runs etcd, and has finished the move"));
                }
                None if self.finished_at.is_none() => {
                    self.finished_at = Some(now);
                    shared.count("finished");
                }
                Some(status) if shared.mixed.equal.get() < status.equal_revision => {
                    shared.mixed.equal.set(status.equal_revision);
                    shared.count("hashes-equal");
                }
                _ => {}
            }
        }
        let is_due =
            self.finished_at.is_some_and(|at| now >= at + self.elections(STRANDED_ELECTIONS));
        let stranded =
            shared.mixed.wanted.borrow().intersection(&shared.mixed.posers.borrow()).count();
        if is_due && stranded > 0 {
            shared.count("etcd-stranded");
            self.switch_all_to_ringbolt();
        }
        Ok(())
    }

    /// Ends a mixed run: all members become Ringbolt, and the move must finish.
    pub(in crate::sim::cluster) fn complete_move(&mut self) -> Verdict {
        if self.finished_at.is_none() {
            self.race_finish()?;
            self.check_all_serve()?;
        }
        self.switch_all_to_ringbolt();
        self.check_all_serve()?;
        for _ in 0..PATIENCE_ELECTIONS {
            if self.finished_at.is_none() {
                let node = self.pick();
                self.request_finish(node, false);
                self.run_for(self.elections(1))?;
            }
        }
        self.demand("the move does not finish", |run| {
            let has_finished = |it: Process| !it.replica.is_mixed();
            run.current().iter().all(|it| run.nodes[*it].member.serving().is_some_and(has_finished))
        })?;
        self.check_all_serve()
    }
}
