//! The apply stage of a turn: runs committed entries against the state machine.

use ringbolt_consensus::{Entry, EntryKind};
use ringbolt_io::MonoTime;
use ringbolt_io::local::Promise;

use super::Replica;
use super::proposals::{InFlight, ProposalResult};
use super::stage::Observation;
use super::turn::Core;
use crate::error::Error;
use crate::limits::TURN_TIME_MAX;
use crate::state::{Command, Reply, State};
use crate::types::{RaftIndex, Revision, Term};

/// The output of the apply stage, consumed by the publish and reply stages.
pub(super) struct Outcome {
    /// The store's revision before the stage; `to` is the one after it.
    pub(super) from: Revision,
    pub(super) to: Revision,
    compacted: bool,
    pub(super) results: Vec<(Promise<ProposalResult>, ProposalResult)>,
}

impl Outcome {
    /// Whether there are new events or a compaction to publish to watchers.
    pub(super) fn changed(&self) -> bool {
        self.from != self.to || self.compacted
    }
}

/// A committed entry that is not applied yet.
pub(super) struct Committed {
    pub(super) entry: Entry,
    /// When the entry was committed.
    pub(super) at: MonoTime,
}

/// The checks of a stored command that depend on the current state. WAL recovery has already run
/// the stateless ones (`check_entry`).
pub(super) fn check_stored(state: &State, command: &Command) -> Result<(), String> {
    let now = state.mvcc.revision();
    match command {
        Command::Fence { revision, .. } if *revision < now => {
            Err(format!("a fence to revision {revision}, below the current revision {now}"))
        }
        _ => Ok(()),
    }
}

impl Replica {
    /// Applies committed entries in index order, until `TURN_TIME_MAX` has passed. The next turn
    /// applies the rest.
    pub(super) fn apply(&self, core: &mut Core) -> Outcome {
        let mut state = self.state.borrow_mut();
        let (from, compacted) = (state.mvcc.revision(), state.mvcc.compacted());
        let mut results = Vec::new();
        let mut count = 0;
        let start = self.io.now();
        let mut clock = start;
        while let Some(Committed { entry, at }) = core.to_apply.pop_front() {
            assert_eq!(entry.index, core.applied + 1, "R2: in index order, each once");
            let mut proposal = self.proposals.borrow_mut().take_in_flight(entry.index, entry.term);
            if let Some(proposal) = &mut proposal {
                proposal.times.durable = at;
            }
            match self.apply_entry(core, &mut state, &entry, proposal, &mut clock) {
                Ok(Some(result)) => results.push(result),
                Ok(None) => {}
                Err(found) => {
                    self.lifecycle.fail_on_entry(RaftIndex(entry.index), found);
                    break;
                }
            }
            core.applied = entry.index;
            core.applied_term = entry.term;
            count += 1;
            if clock.since(start) > TURN_TIME_MAX {
                break;
            }
        }
        if !core.to_apply.is_empty() {
            self.signals.turn.notify();
        }
        if count > 0 {
            self.observe(&Observation::Applied { count, took: clock.since(start) });
        }
        let compacted = compacted != state.mvcc.compacted();
        if compacted {
            self.compactor.start(state.size_bytes());
        }
        Outcome { from, to: state.mvcc.revision(), compacted, results }
    }

    /// Applies one entry and advances `clock`. Returns the result if a proposer waits for it, and
    /// an error if the entry is invalid.
    fn apply_entry(
        &self,
        core: &mut Core,
        state: &mut State,
        entry: &Entry,
        proposal: Option<InFlight>,
        clock: &mut MonoTime,
    ) -> Result<Option<(Promise<ProposalResult>, ProposalResult)>, String> {
        if entry.kind == EntryKind::Membership {
            core.node.apply_membership(entry)?;
            return Ok(None);
        }
        let decoded;
        let command = match &proposal {
            Some(proposal) => &proposal.command,
            None => {
                decoded = Command::decode(entry.data.clone())?;
                check_stored(state, &decoded)?;
                &decoded
            }
        };
        let is_revoke = matches!(command, Command::LeaseRevoke(_));
        let keys = if is_revoke { state.mvcc.keys_count() } else { 0 };
        let result = state.apply(RaftIndex(entry.index), Term(entry.term), command);
        let applied = self.io.now();
        let took = applied.since(std::mem::replace(clock, applied));
        if let Some(name) = command.apply_name() {
            let expired = if is_revoke { keys - state.mvcc.keys_count() } else { 0 };
            self.observe(&Observation::Entry { name, success: result.is_ok(), expired, took });
        }
        if let Ok(reply) = &result {
            self.on_applied(command, reply);
        }
        let Some(InFlight { promise: Some(promise), mut times, .. }) = proposal else {
            return Ok(None);
        };
        times.applied = applied;
        self.observe(&Observation::Proposal(times));
        Ok(Some((promise, result.map_err(Error::from))))
    }

    fn on_applied(&self, command: &Command, reply: &Reply) {
        match command {
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) => {
                self.lessor.borrow_mut().on_applied(command, reply);
            }
            Command::Alarm(_) => self.admission.set_alarm_pending(false),
            _ => {}
        }
    }
}
