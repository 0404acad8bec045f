//! Compares this member's rolling hash with its peers', and raises CORRUPT if it is the odd one
//! out.

use std::collections::{BTreeMap, VecDeque};

use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

use crate::limits::HASHES_KEPT;
use crate::replica::Replica;
use crate::replica::proposals::Source;
use crate::replica::turn::Core;
use crate::state::Command;
use crate::types::MemberId;

/// The hashes after the latest applied entries, and how they compare with the peers'.
#[derive(Default)]
pub(in crate::replica) struct Hashes {
    recent: VecDeque<u64>,
    /// The index of the last hash in `recent`.
    last: u64,
    /// For each peer, a reported (index, hash) that this member has not reached yet.
    ahead: BTreeMap<MemberId, (u64, u64)>,
    /// Whether the last comparison with each peer found equal hashes.
    agrees: BTreeMap<MemberId, bool>,
}

impl Hashes {
    pub(in crate::replica) fn record(&mut self, index: u64, hash: u64) {
        if index != self.last + 1 {
            self.recent.clear();
        } else if self.recent.len() == HASHES_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(hash);
        self.last = index;
    }

    /// The hash after the entry at `index`, if that is recent.
    pub(in crate::replica) fn at(&self, index: u64) -> Option<u64> {
        let age = usize::try_from(self.last.checked_sub(index)?).ok()?;
        self.recent.iter().rev().nth(age).copied()
    }

    pub(super) fn clear(&mut self) {
        *self = Hashes::default();
    }

    pub(super) fn receive(&mut self, peer: MemberId, reported: (u64, u64)) {
        for (index, hash) in self.ahead.remove(&peer).into_iter().chain([reported]) {
            if index > self.last {
                self.ahead.entry(peer).or_insert((index, hash));
            } else if let Some(own) = self.at(index) {
                self.agrees.insert(peer, own == hash);
            }
        }
    }
}

impl Replica {
    /// A member that differs from a quorum raises the alarm for itself. If no quorum agrees at all,
    /// the leader raises it for member 0, as etcd does.
    pub(super) fn check_hashes(&self, core: &Core) {
        let (members, own) = (self.members(), self.identity.member_id);
        let count = |verdict| {
            let voters = members.voters();
            voters.filter(|it| core.hashes.agrees.get(&it.id) == Some(&verdict)).count()
        };
        let (agreeing, differing) = (count(true) + 1, count(false));
        if differing == 0 {
            return;
        }
        let is_undecidable = agreeing + differing == members.voters().count()
            && agreeing < members.quorum()
            && core.node.is_leader();
        let culprit = match differing >= members.quorum() {
            true => own,
            false if is_undecidable => MemberId(0),
            false => return,
        };
        let alarm = AlarmType::Corrupt as i32;
        let is_raised = self.state.borrow().alarms.iter().any(|it| it == (alarm, culprit));
        if is_raised || self.admission.is_alarm_pending() {
            return;
        }
        tracing::error!(
            "member-id" = %culprit,
            "the state of this member differs from that of its peers; replace it with: etcdctl \
             member remove, etcdctl member add; then run: etcdctl alarm disarm"
        );
        let action = AlarmAction::Activate as i32;
        let command = Command::Alarm(AlarmRequest { action, member_id: culprit.0, alarm });
        // The receipt is not needed: the state shows the alarm once it is applied.
        self.admission.set_alarm_pending(self.submit_internal(command, Source::Member).is_ok());
    }
}
