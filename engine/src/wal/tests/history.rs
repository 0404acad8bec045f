//! The model: what was asked of a log, in order, and what it may look like after a crash.
//!
//! A log keeps a prefix of what was asked, at least as long as what it acknowledged.

use std::collections::BTreeMap;

use crate::wal::{Checkpoint, Entry, HardState, Recovered, Ticket};

/// One thing asked of a log.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Entry(Entry),
    State(HardState),
    Checkpoint(Checkpoint),
}

/// What a prefix of the acts amounts to.
#[derive(Clone, Default)]
pub(super) struct Model {
    pub state: HardState,
    pub entries: BTreeMap<u64, Entry>,
    pub checkpoint: Option<Checkpoint>,
}

#[derive(Default)]
pub(super) struct History {
    operations: Vec<Operation>,
    /// How many acts are acknowledged, and how many by an append that asked for a flush.
    pub acknowledged: usize,
    pub flushed: usize,
    tickets: Vec<(Ticket, usize, bool)>,
    /// Torn tails and logs without their first entries that were met.
    pub torn_tails: usize,
    pub released: usize,
    /// The state after every act.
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

    /// Entries below the checkpoint may be gone; nothing else may differ but a commit that rose
    /// without a write.
    fn matches(&self, recovered: &Recovered) -> bool {
        let named = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
        let first = recovered.entries.first().map_or(named + 1, |entry| entry.index.0);
        let last = recovered.entries.last().map_or(named, |entry| entry.index.0);
        let state = recovered.hard_state;
        (state.term, state.vote) == (self.state.term, self.state.vote)
            && recovered.checkpoint == self.checkpoint
            && first <= named + 1
            && last == self.last_index()
            && recovered.entries.iter().zip(first..).all(|(entry, index)| entry.index.0 == index)
            && recovered.entries.iter().all(|entry| self.entries.get(&entry.index.0) == Some(entry))
            && state.commit.0 <= last
    }
}

impl History {
    /// Notes acts that are about to be appended.
    pub fn record(&mut self, operations: Vec<Operation>) {
        for operation in operations {
            self.model.apply(&operation);
            self.operations.push(operation);
        }
    }

    /// Notes the ticket of everything asked so far.
    pub fn record_ticket(&mut self, ticket: Ticket, must_sync: bool) {
        self.tickets.push((ticket, self.operations.len(), must_sync));
    }

    /// Notes that a log acknowledged up to `ticket`.
    pub fn acknowledge(&mut self, ticket: Ticket) {
        for (_, operations, must_sync) in self.tickets.iter().filter(|(noted, ..)| *noted <= ticket)
        {
            self.acknowledged = self.acknowledged.max(*operations);
            if *must_sync {
                self.flushed = self.flushed.max(*operations);
            }
        }
    }

    /// What was acknowledged and not flushed may be gone from now on.
    pub fn lose_unflushed(&mut self) {
        self.acknowledged = self.flushed;
    }

    /// Checks what an open found, and goes on from there.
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
                "no prefix of {} acts from {} on is what was found: {:?}, entries {indexes:?}, \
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
