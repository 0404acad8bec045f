//! Connects the parts of `mixed` to the replica: gathers the facts for them, and acts on their
//! decisions.
//!
//! This file starts the mixed mode, handles the messages and events from etcd's members, and
//! finishes the move from etcd.
//!
//! Invariants:
//! - MW1 No Raft message is exchanged with etcd until the file `members` records that this member
//!   has met an etcd member.
//! - MW2 `Command::Finish` is the only command that is proposed in Ringbolt's own format, and only
//!   while every member runs Ringbolt.
//! - MW3 Nothing relies on a member catching up after a loss (the amnesia rule) or on a revision
//!   fence, because etcd has neither. A member that has lost entries stops instead.

mod calls;
mod proposals;
mod snapshots;

use ringbolt_consensus::{EntryKind, Inputs, Message, MessageKind};
use ringbolt_io::planted::{self, Planted};

use super::comparison::Comparer;
use super::proof::Prover;
use super::reception::Failure;
use super::requests::read_clock;
use super::roster::{Roster, Seen, named};
use super::{Mixed, MixedStatus, NotFinished};
use crate::error::Reason;
use crate::limits::ETCD_CLOCK_INTERVAL;
use crate::peer::Protocol;
use crate::peer::etcd::FromEtcd;
use crate::replica::Replica;
use crate::replica::cluster::Cluster;
use crate::replica::disk::space::wal_bytes;
use crate::replica::history::histories::is_counted_by_etcd;
use crate::replica::turn::Core;
use crate::state::{Command, Member, State, etcd};
use crate::store::member_record::MemberRecord;
use crate::store::mixed::{KEYSPACES_REFUSED, LogFormat, is_too_large, replace_member};
use crate::types::MemberId;

impl Replica {
    /// Whether the log is etcd's, as far as this member has applied it.
    #[inline]
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        self.cluster.record.log_format() == LogFormat::Etcd
    }

    /// `None` unless the cluster is mixed.
    #[must_use]
    pub fn mixed_status(&self) -> Option<MixedStatus> {
        self.is_mixed().then(|| MixedStatus {
            etcd_members: self.roster().ids(|it| it.protocol == Protocol::Etcd).len(),
            equal_revision: self.cluster.mixed.proof.equal_revision(),
            differing_members: self.cluster.mixed.proof.differing().len(),
        })
    }

    /// Ends the mixed mode for good. Returns false if the cluster was not mixed.
    ///
    /// # Errors
    /// A member runs etcd, is down or has other keys; or the proposal has failed.
    pub async fn finish_mixed(&self) -> Result<bool, NotFinished> {
        if !self.is_mixed() {
            return Ok(false);
        }
        let missing = self.roster().ids(|it| !it.has_native_link);
        if !missing.is_empty() {
            return Err(NotFinished::Refused(format!(
                "not every member runs Ringbolt and is up: {}; start Ringbolt there, or do as its \
                 log says, and finish then",
                named(&self.members(), &missing)
            )));
        }
        let compared = self.prover().check_all().await;
        if self.is_mixed() {
            compared.map_err(NotFinished::Refused)?;
            self.propose(Command::Finish).await.map_err(NotFinished::Failed)?;
        }
        Ok(true)
    }

    /// Whether this member must be compared with its peers before it serves.
    pub(in crate::replica) fn awaits_proof(&self) -> bool {
        let is_outvoted = self.cluster.record.get().mixed.has_differed;
        self.cluster.mixed.proof.is_awaited(is_outvoted, || self.io.now())
    }

    fn roster(&self) -> Roster {
        let (members, network) = (self.members(), &self.cluster.network);
        let seen = |&Member { id, is_learner, .. }| Seen {
            id,
            is_voter: !is_learner,
            protocol: network.protocol(id),
            since: network.active_since(id),
            has_native_link: network.has_link(id),
            is_short_of_memory: self.cluster.peer_status(id, |it| it.is_short_of_memory),
        };
        let peers =
            members.iter().filter(|it| it.id != self.identity.member_id).map(seen).collect();
        Roster { peers, quorum: members.quorum(), has_met_etcd: self.has_met_etcd() == Some(true) }
    }

    fn prover(&self) -> Prover<'_> {
        let comparer = Comparer {
            io: &self.io,
            network: &self.cluster.network,
            state: &self.state,
            view: &self.view,
            tick: self.config.heartbeat_interval,
            roster: Box::new(|| self.roster()),
            matched: Box::new(|id| self.core.borrow().node.matched(id.0)),
            read_index: Box::new(|| Box::pin(async { self.read_index().await.ok() })),
            hash_kv: Box::new(|revision| Box::pin(self.hash_kv(revision))),
        };
        let Cluster { mixed: Mixed { proof, .. }, record, duty_due, .. } = &self.cluster;
        Prover { proof, comparer, config: &self.config, record, round_ended: duty_due }
    }

    /// If the cluster is mixed, admits etcd's members and starts the tasks of the mixed mode.
    /// Called before the first turn.
    pub(in crate::replica) fn begin_mixed(&self, core: &mut Core) {
        if !self.is_mixed() {
            return;
        }
        core.node.set_commit_notices(false);
        core.node.set_first_entry(etcd::wrap(EntryKind::Command, &[]));
        self.cluster.network.admit_etcd(self.this.clone());
        self.cluster.mixed.reception.resume(self.memory.is_some());
        self.spawn("replica-hold-off", |replica| async move {
            match is_too_large(&replica.io, &replica.config).await {
                true => drop(replica.fail_reception(Failure::NoMemory)),
                false => replica.cluster.mixed.reception.resume(false),
            }
        });
        self.spawn("replica-pace", |replica| async move {
            let Cluster { mixed, network, .. } = &replica.cluster;
            loop {
                mixed.window.refill(&replica.io, network, || replica.roster()).await;
                replica.signals.room.notify();
            }
        });
        self.spawn("replica-clocks", |replica| async move {
            while replica.is_mixed() {
                replica.io.sleep(ETCD_CLOCK_INTERVAL).await;
                let is_up_etcd = |it: &Seen| it.protocol == Protocol::Etcd && it.since.is_some();
                for id in replica.roster().ids(is_up_etcd) {
                    let asked = replica.io.now();
                    if let Some(clock) = read_clock(&replica.cluster.network, id).await {
                        let (io, is_default) = (&replica.io, !replica.follows_default());
                        replica.cluster.compare_clock(io, id, asked, clock, is_default);
                    }
                }
            }
        });
        self.spawn("replica-proof", |replica| async move {
            replica.prover().keep_comparing(|| replica.stay_follower()).await;
        });
    }

    fn stay_follower(&self) {
        let mut core = self.core.borrow_mut();
        if let Some(successor) = self.fittest(&core) {
            core.node.transfer_leadership(successor.0);
            self.signals.turn.notify();
        }
    }

    /// Leaves the mixed mode if `state` has just left it. Called after each entry or snapshot.
    #[inline]
    pub(in crate::replica) fn follow_mixed(&self, core: &mut Core, state: &State) {
        if !self.is_mixed() || state.is_mixed() {
            return;
        }
        self.cluster.record.end_mixed();
        core.node.set_commit_notices(true);
        core.node.set_first_entry(bytes::Bytes::new());
        core.members_changed = true;
        self.cluster.network.refuse_etcd();
        self.cluster.duty_due.notify();
        tracing::info!("the move from etcd is finished; etcd can no longer be a member");
    }

    /// Whether some member has linked to etcd, as this member tells its Ringbolt peers. `None`
    /// unless the cluster is mixed.
    pub(in crate::replica) fn has_met_etcd(&self) -> Option<bool> {
        self.is_mixed().then(|| self.cluster.record.get().mixed.has_met_etcd)
    }

    /// Records that some member has linked to etcd. From now on, etcd may count on what this member
    /// acknowledges.
    pub(in crate::replica) fn on_etcd_met(&self) {
        if !self.is_mixed() {
            return;
        }
        if !self.cluster.network.siblings.reports.borrow().is_empty() {
            self.lifecycle.fail(KEYSPACES_REFUSED.to_owned());
        } else if !self.cluster.record.get().mixed.has_met_etcd {
            self.cluster.record.meet_etcd();
        }
    }

    /// Handles an event from the etcd member `from`. `ahead` counts the bytes of this turn's
    /// entries.
    pub(in crate::replica) fn receive_from_etcd(
        &self,
        core: &mut Core,
        (from, event): (MemberId, FromEtcd),
        inputs: &mut Inputs,
        ahead: &mut usize,
    ) {
        match event {
            FromEtcd::Stranger { leads } => {
                if is_counted_by_etcd(&self.cluster.record.get(), from, leads) {
                    self.bar(None);
                }
            }
            _ if !self.is_mixed() => {}
            FromEtcd::Met => {
                self.on_etcd_met();
                self.cluster.peers.borrow_mut().entry(from).or_default().status = None;
                core.node.report_connected(from.0);
            }
            _ if !may_talk_to_etcd(&self.cluster.record) || self.cluster.record.is_ending() => {}
            FromEtcd::Proposals(entries) => self.receive_etcd_proposals(core, from, entries),
            FromEtcd::Raft(Message { kind: MessageKind::Heartbeat, .. })
                if self.cluster.mixed.reception.holds_off() => {}
            FromEtcd::Raft(mut message) => {
                if has_gone_back(core, self.identity.member_id, &message) {
                    self.stop_for_loss();
                }
                // etcd sends no status, and its heartbeats tell only of entries that we have.
                if message.kind == MessageKind::Append && from.0 == self.view.get().leader {
                    self.cluster.fallout.note_leader(message.commit);
                }
                if self.admit_message(core, &mut message, *ahead) {
                    *ahead += wal_bytes(&message.entries);
                    inputs.messages.push(message);
                }
            }
        }
    }

    pub(in crate::replica) fn stop_for_loss(&self) {
        let cause = "this member lacks entries that it has acknowledged, as after a start from an \
                     old copy";
        self.cluster.record.end_for_loss(replace_member(cause, self.identity.member_id));
    }

    /// Whether a message may be sent to its recipient. As a side effect, a leader steps down if its
    /// `Finish` entry can never commit because members have gone back to etcd since.
    #[inline]
    pub(in crate::replica) fn may_send(&self, core: &mut Core, message: &Message) -> bool {
        if !self.is_mixed()
            || self.cluster.network.protocol(MemberId(message.to)) == Protocol::Native
        {
            return true;
        }
        if message.entries.first().is_some_and(|entry| etcd::unwrap(&entry.data).is_none()) {
            let members = self.members();
            let others = members
                .voters()
                .filter(|it| self.cluster.network.protocol(it.id) == Protocol::Native);
            if others.count() < members.quorum() {
                core.node.step_down();
            }
        }
        // Ask for no votes while ignoring heartbeats: without pre-vote, that would depose the
        // leader.
        let is_futile =
            message.kind == MessageKind::Vote && self.cluster.mixed.reception.holds_off();
        !is_futile && may_talk_to_etcd(&self.cluster.record)
    }

    /// The mixed mode's work at each tick: clears a held alarm, keeps a record of each etcd member,
    /// and forgets the links to those that have left.
    pub(in crate::replica) fn tick_mixed(&self) {
        self.release_alarm();
        let network = &self.cluster.network;
        for id in network.etcd_peers() {
            if self.members().get(id).is_some() {
                self.cluster.peers.borrow_mut().entry(id).or_default();
            } else if self.members().is_removed(id) || network.active_since(id).is_none() {
                network.forget_etcd(id);
            }
        }
    }

    /// On the leader, checks that every member is known to run Ringbolt before `Finish` is appended
    /// (MW2).
    pub(in crate::replica) fn check_finish(&self) -> Result<(), Reason> {
        let missing = self.roster().unconfirmed();
        if missing.is_empty() || !self.is_mixed() || planted::is(Planted::NativeEntrySentToEtcd) {
            return Ok(());
        }
        let (keyspace, members) = (&self.config.cluster.keyspace, named(&self.members(), &missing));
        tracing::warn!(keyspace, members, "cannot finish: these members run etcd, or are down");
        Err(Reason::NotAllRingbolt)
    }

    /// The next command that the leader of a mixed cluster proposes by itself. It lowers the
    /// cluster version for a downgrade. And it finishes the move if the cluster was converted as a
    /// whole, because no etcd member then needs the way back.
    pub(in crate::replica) fn next_mixed_duty(&self) -> Option<Command> {
        let state = self.state.borrow();
        if let Some(target) = state.etcd_downgrade().filter(|it| *it != state.cluster_version) {
            return Some(Command::ClusterVersion(target.to_owned()));
        }
        let is_due = self.has_met_etcd() == Some(false)
            && self.roster().unconfirmed().is_empty()
            && self.cluster.mixed.proof.is_complete(&self.roster());
        is_due.then_some(Command::Finish)
    }
}

/// Whether the file `members` on disk records that etcd was met. No Raft message is exchanged with
/// etcd before that (MW1).
fn may_talk_to_etcd(record: &MemberRecord) -> bool {
    record.is_saved(|file| file.mixed.has_met_etcd)
}

/// Whether `message` proves that this member has lost entries (MW3). etcd's heartbeat commits only
/// what its recipient has acknowledged, so its commit index must not be beyond this log.
fn has_gone_back(core: &Core, own: MemberId, message: &Message) -> bool {
    message.kind == MessageKind::Heartbeat
        && message.to == own.0
        && message.term >= core.node.term()
        && message.commit > core.node.status().last
}
