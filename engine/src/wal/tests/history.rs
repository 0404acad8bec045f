//! The model of a WAL: the operations appended to it, and the states allowed after a crash.
//!
//! Recovery must return a prefix of the operations that includes all acknowledged ones.

use std::collections::BTreeMap;

use crate::wal::{Checkpoint, Entry, HardState, Recovered, Ticket};

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Entry(Entry),
    State(HardState),
    Checkpoint(Checkpoint),
}

/// The state after a prefix of the operations.
#[derive(Clone, Default)]
pub(super) struct Model {
    pub state: HardState,
    pub entries: BTreeMap<u64, Entry>,
    pub checkpoint: Option<Checkpoint>,
}

#[derive(Default)]
pub(super) struct OperationLog {
    operations: Vec<Operation>,
    /// The number of acknowledged operations; `flushed` counts those known to be synced.
    pub acknowledged: usize,
    pub flushed: usize,
    tickets: Vec<(Ticket, usize, bool)>,
    /// Recoveries that found a torn tail; `released` counts those that found entries released.
    pub torn_tails: usize,
    pub released: usize,
    /// The state after all operations.
    pub model: Model,
}

impl Model {
    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Entry(entry) => {
                self.entries.split_off(&entry.index.0);
                self.entries.insert(entry.index.0, entry.clone());
            }
            Operation::State(state) => self.state = *state,
            Operation::Checkpoint(checkpoint) => self.checkpoint = Some(checkpoint.clone()),
        }
    }

    pub fn last_index(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Entries below the checkpoint may be missing, and the commit index may differ because it is
    /// written lazily. Everything else must be equal.
    fn matches(&self, recovered: &Recovered) -> bool {
        let covered = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
        let first = recovered.entries.first().map_or(covered + 1, |entry| entry.index.0);
        let last = recovered.entries.last().map_or(covered, |entry| entry.index.0);
        let state = recovered.hard_state;
        (state.term, state.vote) == (self.state.term, self.state.vote)
            && recovered.checkpoint == self.checkpoint
            && first <= covered + 1
            && last == self.last_index()
            && recovered.entries.iter().zip(first..).all(|(entry, index)| entry.index.0 == index)
            && recovered.entries.iter().all(|entry| self.entries.get(&entry.index.0) == Some(entry))
            && state.commit.0 <= last
    }
}

impl OperationLog {
    /// Records operations that are about to be appended.
    pub fn record(&mut self, operations: Vec<Operation>) {
        for operation in operations {
            self.model.apply(&operation);
            self.operations.push(operation);
        }
    }

    /// Records the ticket that covers all operations so far.
    pub fn record_ticket(&mut self, ticket: Ticket, must_sync: bool) {
        self.tickets.push((ticket, self.operations.len(), must_sync));
    }

    /// Records that the WAL acknowledged all tickets up to `ticket`.
    pub fn acknowledge(&mut self, ticket: Ticket) {
        for (_, operations, must_sync) in self.tickets.iter().filter(|(noted, ..)| *noted <= ticket)
        {
            self.acknowledged = self.acknowledged.max(*operations);
            if *must_sync {
                self.flushed = self.flushed.max(*operations);
            }
        }
    }

    /// Allows the next recovery to lose operations that were acknowledged but not flushed.
    pub fn lose_unflushed(&mut self) {
        self.acknowledged = self.flushed;
    }

    /// Checks that `recovered` matches an allowed prefix, and continues from that prefix.
    pub fn recover(&mut self, recovered: &Recovered) {
        let mut model = Model::default();
        let mut best = None;
        for count in 0..=self.operations.len() {
            if count > 0 {
                model.apply(&self.operations[count - 1]);
            }
            if count >= self.acknowledged && model.matches(recovered) {
                best = Some((count, model.clone()));
            }
        }
        let Some((count, model)) = best else {
            let indexes: Vec<u64> = recovered.entries.iter().map(|entry| entry.index.0).collect();
            panic!(
                "no prefix of {} operations from {} on was recovered: {:?}, entries {indexes:?}, \
                 checkpoint {:?}, cut {:?}; the model ends at {:?}, {:?}, {:?}",
                self.operations.len(),
                self.acknowledged,
                recovered.hard_state,
                recovered.checkpoint,
                recovered.torn_tail,
                self.model.state,
                self.model.last_index(),
                self.model.checkpoint
            );
        };
        self.torn_tails += usize::from(recovered.torn_tail.is_some());
        self.released +=
            usize::from(recovered.entries.first().is_some_and(|entry| entry.index.0 > 1));
        self.operations.truncate(count);
        self.acknowledged = count;
        self.flushed = count;
        self.tickets.clear();
        self.model = model;
    }
}
