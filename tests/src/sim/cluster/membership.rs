//! The operator who replaces a member, one step at a time, while faults continue.
//!
//! Each attempt first reads the member list linearizably, so it can be repeated after an unknown
//! outcome.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use ringbolt_engine::Error;
use ringbolt_engine::replica::{Bootstrap, InitialMember, Replica};
use ringbolt_engine::state::{MemberChange, Members};

use super::member::Process;
use super::network::peer_url;
use super::run::Run;

/// A run replaces no more members once it has this many machines.
const MACHINES_MAX: usize = 12;

/// A change of the member on one machine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Add { machine: usize, is_learner: bool },
    Promote(usize),
    Remove(usize),
    Update { from: usize, to: usize },
}

/// The remaining steps of a replacement.
#[derive(Debug, Default)]
pub(super) struct Replacement {
    steps: VecDeque<Step>,
    /// The member list, once the step at the front of `steps` has succeeded. The attempt in flight
    /// holds a clone of this `Rc`.
    result: Rc<RefCell<Option<Members>>>,
    /// The old member leaves first, so the cluster has a voter less for a while.
    pub(super) shrinks: bool,
}

impl Replacement {
    pub(super) fn is_active(&self) -> bool {
        !self.steps.is_empty()
    }
}

impl Run {
    /// Plans to replace a member. Returns false if the cluster is in no state for it.
    pub(super) fn begin_replacement(&mut self) -> bool {
        let may_lose = self.shared.history.borrow().may_lose;
        let is_busy = self.replacement.is_active() || may_lose || self.amnesiacs() > 0;
        if is_busy || self.nodes.len() >= MACHINES_MAX || !self.has_formed {
            return false;
        }
        let (old, machine) = (self.pick(), self.nodes.len());
        let is_learner = self.rng.below(4) > 0;
        let mut steps = VecDeque::from([Step::Add { machine, is_learner }]);
        steps.extend(is_learner.then_some(Step::Promote(machine)));
        let shrinks = self.rng.below(3) == 0 && self.bad_disk.is_none();
        steps.insert(if shrinks { 0 } else { steps.len() }, Step::Remove(old));
        tracing::info!("replacement: {steps:?}");
        self.replacement = Replacement { steps, result: Rc::default(), shrinks };
        true
    }

    /// Takes the result of the last attempt, and starts another one if steps remain.
    pub(super) fn continue_replacement(&mut self) {
        let Some(step) = self.replacement.steps.front().copied() else { return };
        if Rc::strong_count(&self.replacement.result) > 1 {
            return;
        }
        if let Some(members) = self.replacement.result.take() {
            return self.finish_step(step, &members);
        }
        let through = self.pick();
        let Some(Process { io, replica, .. }) = self.nodes[through].member.serving() else {
            return;
        };
        if let Step::Remove(old) = step {
            // Remove nobody until every member has served: a joining member compares its initial
            // cluster with the current one, and a removal would make them differ.
            if self.current().iter().any(|node| !self.nodes[*node].has_served) {
                return;
            }
            self.nodes[old].is_leaving = true;
            self.nodes[old].led_last = self.leader() == Some(old);
        }
        let (result, timeout) = (self.replacement.result.clone(), self.elections(10));
        io.clone().spawn("operator", async move {
            let outcome = io.timeout(timeout, attempt(&replica, step)).await;
            tracing::info!(
                "{step:?} through m{through}: {:?}",
                outcome.as_ref().map(Result::as_ref).map(Result::err)
            );
            *result.borrow_mut() = outcome.and_then(Result::ok).or_else(|| added(&replica, step));
        });
    }

    fn finish_step(&mut self, step: Step, members: &Members) {
        self.replacement.steps.pop_front();
        self.replacement.shrinks &= self.replacement.is_active();
        match step {
            Step::Add { machine, .. } => {
                self.shared.count("added");
                let listed = (0..=machine).filter(|index| find(members, *index).is_some());
                if self.shared.settings.is_mixed {
                    self.choose_program(machine);
                }
                self.add_node(Bootstrap::Existing(listed.map(initial_member).collect()));
            }
            Step::Update { .. } => unreachable!("a replacement changes no URL"),
            Step::Promote(_) => self.shared.count("promoted"),
            Step::Remove(old) => {
                self.shared.count("removed");
                if self.nodes[old].led_last {
                    self.shared.count("leaders-removed");
                }
                self.nodes[old].is_removed = true;
            }
        }
    }
}

/// The entry of the member on machine `index` in `--initial-cluster`.
pub(crate) fn initial_member(index: usize) -> InitialMember {
    InitialMember { name: format!("m{index}"), peer_urls: vec![peer_url(index)] }
}

/// The member on `machine`.
pub(crate) fn find(members: &Members, machine: usize) -> Option<&ringbolt_engine::state::Member> {
    members.iter().find(|member| member.peer_urls == [peer_url(machine)])
}

/// If `step` adds a voter, and this replica's local member list already has it, returns that list.
/// A quorum may now need that voter, so the operator starts it without waiting for a linearizable
/// read.
fn added(replica: &Replica, step: Step) -> Option<Members> {
    let Step::Add { machine, is_learner: false } = step else { return None };
    let members = replica.members();
    find(&members, machine).map(|_| members.clone())
}

/// Makes the change unless it has been made, and returns the member list after it.
pub(crate) async fn attempt(replica: &Replica, step: Step) -> Result<Members, Error> {
    replica.read_barrier().await?;
    let members = replica.members().clone();
    let (Step::Add { machine, .. }
    | Step::Promote(machine)
    | Step::Remove(machine)
    | Step::Update { from: machine, .. }) = step;
    match (step, find(&members, machine)) {
        (Step::Add { is_learner, .. }, None) => {
            Ok(replica.add_member(vec![peer_url(machine)], is_learner).await?.1)
        }
        (Step::Promote(_), Some(member)) if member.is_learner => {
            replica.promote_member(member.id, None).await
        }
        (Step::Remove(_), Some(member)) => {
            replica.change_members(MemberChange::Remove(member.id)).await
        }
        (Step::Update { to, .. }, Some(member)) => {
            let peer_urls = vec![peer_url(to)];
            replica.change_members(MemberChange::Update { id: member.id, peer_urls }).await
        }
        _ => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringbolt_io::sim::CrashKind;

    use super::*;
    use crate::sim::cluster::options::{Faults, Options};
    use crate::sim::oracle::Verdict;
    use crate::sim::pace::Pace;
    use crate::sim::store::Mode;

    /// The answer to `member add` is lost, and then the leader restarts in memory mode. No quorum
    /// exists until the operator starts the new voter.
    #[test]
    fn a_voter_whose_addition_was_not_confirmed_is_started() -> Verdict {
        let mut run = Run::new(&Options {
            seed: 1,
            members: 3,
            span: Duration::ZERO,
            mode: Some(Mode::Memory),
            faults: Some(Faults(Vec::new())),
            pace: Some(Pace::Dense),
            is_mixed: false,
            has_both_modes: false,
            has_detector: true,
        });
        run.demand("the cluster does not form", |run| run.has_formed)?;
        // A voter is added only to members that have been connected for a while.
        run.run_for(run.elections(6))?;
        run.replacement.steps.push_back(Step::Add { machine: 3, is_learner: false });
        run.continue_replacement();
        // Without the supervisor, the operator does not see the answer.
        run.world.run_for(run.elections(1));
        assert_eq!(run.replacement.result.take().map(|members| members.len()), Some(4));
        run.crash(run.leader().expect("a leader"), CrashKind::Process, Duration::ZERO);
        run.check_all_serve()
    }
}
