//! The apply stage of a turn.

use ringbolt_consensus::{Entry, EntryKind};
use ringbolt_io::MonoTime;
use ringbolt_io::local::Promise;

use super::proposals::{InFlight, ProposalResult};
use super::stage::Observation;
use super::{Core, Replica};
use crate::error::Error;
use crate::limits::TURN_TIME_MAX;
use crate::state::{Command, Reply, State};
use crate::types::{RaftIndex, Revision, Term};

/// What a turn's apply stage leaves for publish and reply.
pub(super) struct Outcome {
    pub(super) from: Revision,
    pub(super) to: Revision,
    compacted: bool,
    pub(super) results: Vec<(Promise<ProposalResult>, ProposalResult)>,
}

impl Outcome {
    /// Whether watchers have something to see.
    pub(super) fn changed(&self) -> bool {
        self.from != self.to || self.compacted
    }
}

/// An entry that waits for its turn to be applied.
pub(super) struct Committed {
    pub(super) entry: Entry,
    /// Since when.
    pub(super) at: MonoTime,
}

/// What depends on the state at a stored command's turn. What does not was checked before the log
/// was taken over.
pub(super) fn check_stored(state: &State, command: &Command) -> Result<(), String> {
    let now = state.mvcc.revision();
    match command {
        Command::Fence { revision, .. } if *revision < now => {
            Err(format!("a fence to {revision} at {now}"))
        }
        _ => Ok(()),
    }
}

impl Replica {
    /// Applies committed entries in index order, for at most the time of a turn. The rest comes
    /// with the next one.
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
                Ok(Some(answer)) => results.push(answer),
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
            self.notify.notify();
        }
        if count > 0 {
            self.observe(&Observation::Applied { count, took: clock.since(start) });
        }
        let compacted = compacted != state.mvcc.compacted();
        if compacted {
            self.compaction.start(state.size_bytes());
        }
        Outcome { from, to: state.mvcc.revision(), compacted, results }
    }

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
        let ends_lease = matches!(command, Command::LeaseRevoke(_));
        let keys = if ends_lease { state.mvcc.keys_count() } else { 0 };
        let result = state.apply(RaftIndex(entry.index), Term(entry.term), command);
        let applied = self.io.now();
        let took = applied.since(std::mem::replace(clock, applied));
        if let Some(name) = command.apply_name() {
            let expired = if ends_lease { keys - state.mvcc.keys_count() } else { 0 };
            self.observe(&Observation::Entry { name, success: result.is_ok(), expired, took });
        }
        if let Ok(reply) = &result {
            self.note_applied(command, reply);
        }
        let Some(InFlight { promise: Some(promise), mut times, .. }) = proposal else {
            return Ok(None);
        };
        times.applied = applied;
        self.observe(&Observation::Proposal(times));
        Ok(Some((promise, result.map_err(Error::from))))
    }

    fn note_applied(&self, command: &Command, reply: &Reply) {
        match command {
            Command::LeaseGrant(_) | Command::LeaseRevoke(_) => self.note_lease(command, reply),
            Command::Alarm(_) => self.alarm_proposed.set(false),
            _ => {}
        }
    }
}
