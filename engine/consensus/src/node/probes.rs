//! Keeps the leader from sending large entries again while they are still on their way.
//!
//! raft-rs repeats a probe, with its entries, after every heartbeat response. Heartbeats overtake
//! appends, so a slow link would fill up with copies. We send the repetitions without entries
//! instead. They arrive after the first probe, and draw a response even if that probe was lost.

use std::collections::BTreeMap;

use raft::{ProgressState, ProgressTracker};

use crate::limits::PROBE_REPEAT_BYTES_MAX;
use crate::message::{Message, MessageKind};

/// For each follower, the (term, index) of a large probe that it has not answered.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<u64, (u64, u64)>);

impl Probes {
    /// Removes the entries from `message` if it repeats a large probe.
    pub(super) fn on_send(&mut self, message: &mut Message, followers: &ProgressTracker) {
        let is_probe = message.kind == MessageKind::Append
            && followers.get(message.to).is_some_and(|it| it.state == ProgressState::Probe);
        if !is_probe {
            return;
        }
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        let probe = (message.term, message.index);
        if bytes > PROBE_REPEAT_BYTES_MAX && self.0.insert(message.to, probe) == Some(probe) {
            message.entries.clear();
        }
    }

    /// Forgets a follower's large probe if the `AppendResponse` answers it. A rejection names the
    /// index of the probe that it answers.
    pub(super) fn on_response(&mut self, response: &Message) {
        let Some(&(_, index)) = self.0.get(&response.from) else { return };
        if response.index == index || (response.index > index && !response.reject) {
            self.forget(response.from);
        }
    }

    /// Lets the next probe to `follower` carry entries again, because the last one was answered or
    /// may have been dropped.
    pub(super) fn forget(&mut self, follower: u64) {
        self.0.remove(&follower);
    }
}
