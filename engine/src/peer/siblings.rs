//! Lets the keyspaces of one process coordinate, although they may live on different shards.
//!
//! Each keyspace is a Raft group of its own, but all must have the members of `default`, and
//! `default` records which keyspaces exist. Shards share no state, so the keyspaces send each other
//! *notes*:
//!
//! ```text
//! default ── Reference: its members and its table of keyspaces ──► every other keyspace
//! default ◄── Report: its group, its health, what it wants recorded ── every other keyspace
//! ```
//!
//! Each note replaces the previous note of its sender, so nothing queues up. The caller carries the
//! notes between the shards: it takes them from [`Network::next_note`], and passes them to
//! [`Network::deliver`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::network::Network;
use super::standing::Standing;
use crate::state::members::cluster_id;
use crate::state::{KeyspaceRecord, KeyspaceStep, Keyspaces, Members};
use crate::types::{ClusterId, HistoryId, MemberId};

/// A message between two keyspaces of one process.
#[derive(Clone, Debug)]
pub struct Note(Box<Contents>);

#[derive(Clone, Debug)]
enum Contents {
    Reference(Reference),
    Report(String, Report),
    /// `default` is about to force a new cluster. It asks each keyspace to compare its log with
    /// those of the peers at these URLs, and to answer with `Compared`.
    Compare(Vec<Vec<String>>),
    Compared(String, Option<MemberId>),
}

/// What `default` tells the other keyspaces of its process, above all the member list that they
/// copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    /// The ids of this process in `default`.
    pub(crate) cluster_id: ClusterId,
    pub(crate) member_id: MemberId,
    pub(crate) members: Members,
    pub(crate) keyspaces: Keyspaces,
    /// Whether `keyspaces` has all that was recorded before this process started, and `default` can
    /// record more.
    pub(crate) is_current: bool,
    /// The history of `default`, once its id is known.
    pub(crate) history: Option<HistoryId>,
    pub(crate) standing: Standing,
}

/// The state of a keyspace other than `default` on this member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// The change that this keyspace wants `default` to make next in its table of keyspaces.
    pub(crate) wanted: Option<KeyspaceStep>,
    /// Why the process is not ready.
    pub(crate) problem: Option<&'static str>,
    /// Set while the keyspace has never been served, and waits until other members are configured
    /// with it.
    pub(crate) is_new: bool,
    /// `None` while it has no store.
    pub(crate) group: Option<Group>,
}

/// A keyspace's Raft group as this member sees it. All ids are those of `default`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    pub(crate) has_leader: bool,
    /// Whether it has the alarm NOSPACE.
    pub(crate) has_no_space: bool,
    pub(crate) voters: BTreeSet<MemberId>,
    pub(crate) learners: BTreeSet<MemberId>,
    /// The members that are connected and have lost nothing.
    pub(crate) intact: BTreeSet<MemberId>,
    /// The members in `intact` that have caught up.
    pub(crate) in_sync: BTreeSet<MemberId>,
    /// Whether a quorum of `voters` knows this membership, and so needs no former member.
    pub(crate) is_settled: bool,
}

/// The messages that one keyspace has to send to the other keyspaces of its process, and those that
/// it has received.
#[derive(Default)]
pub(crate) struct Siblings {
    outgoing: RefCell<Option<Note>>,
    on_outgoing: Notify,
    /// In `default`, the last `Reference` that it sent. In the other keyspaces, the last one
    /// received.
    pub(crate) reference: RefCell<Option<Reference>>,
    /// In `default`, each other keyspace of the process, with its last report and the time of that.
    pub(crate) reports: RefCell<BTreeMap<String, Option<(Report, MonoTime)>>>,
    /// Set while the keyspace `default` waits for this keyspace to compare its log with the logs of
    /// the listed peers. Each peer is given by its URLs.
    pub(crate) must_compare: Cell<Option<Vec<Vec<String>>>>,
    /// In `default`, each keyspace that has compared its log, with a peer that has committed more,
    /// if it found one.
    pub(crate) compared: RefCell<BTreeMap<String, Option<MemberId>>>,
    /// Wakes the one task that acts on `reference` or `reports`.
    pub(crate) changed: Notify,
}

impl Reference {
    /// The record of a keyspace, which is blank if there is none.
    pub(crate) fn record(&self, name: &str) -> KeyspaceRecord {
        self.keyspaces.get(name).cloned().unwrap_or_default()
    }

    /// Whether `id` is or was a member of `default`.
    pub(crate) fn knows(&self, id: MemberId) -> bool {
        self.members.get(id).is_some() || self.members.is_removed(id)
    }

    /// The id in `default` of a `member` of the keyspace `name`, whose cluster id is `cluster`. It
    /// is the same, unless one of the two was restored, or the member started its cluster alone and
    /// so has derived an id for each keyspace.
    pub(crate) fn counterpart(&self, name: &str, cluster: ClusterId, member: MemberId) -> MemberId {
        let alias = self.keyspaces.get(name).and_then(|record| record.aliases.get(&member));
        let ids = self.members.iter().map(|one| one.id).chain(self.members.removed());
        let mut founders = ids.filter(|id| is_founder(self.cluster_id, *id));
        let founder = || founders.next().filter(|_| is_founder(cluster, member));
        alias.copied().or_else(founder).unwrap_or(member)
    }
}

/// Whether `member` started its cluster alone: the cluster id is then derived from its id.
pub(crate) fn is_founder(cluster: ClusterId, member: MemberId) -> bool {
    cluster_id(&[member]) == cluster
}

impl Network {
    /// Tells `default` the names of the other keyspaces of the process. Call it before
    /// `Replica::start`.
    pub fn set_keyspaces(&self, names: impl IntoIterator<Item = String>) {
        *self.siblings.reports.borrow_mut() = names.into_iter().map(|name| (name, None)).collect();
    }

    /// Waits for this keyspace's next outgoing note. A note from `default` is for all other
    /// keyspaces, and any other note is for `default`. Only one task may wait.
    pub async fn next_note(&self) -> Note {
        loop {
            if let Some(note) = self.siblings.outgoing.take() {
                return note;
            }
            self.siblings.on_outgoing.notified().await;
        }
    }

    /// Receives a note from another keyspace. The notes of one sender must arrive in order.
    pub fn deliver(&self, note: Note) {
        match *note.0 {
            Contents::Reference(reference) => {
                self.set_standing(reference.standing);
                *self.siblings.reference.borrow_mut() = Some(reference);
            }
            Contents::Compare(peers) => self.siblings.must_compare.set(Some(peers)),
            Contents::Compared(name, ahead) => {
                self.siblings.compared.borrow_mut().insert(name, ahead);
            }
            Contents::Report(name, report) => {
                self.siblings.reports.borrow_mut().insert(name, Some((report, self.io.now())));
            }
        }
        self.siblings.changed.notify();
    }

    /// Wires `default` to `others` on the same shard, with tasks that never end.
    pub fn wire_keyspaces(self: &Rc<Self>, others: &[(String, Rc<Network>)]) {
        self.set_keyspaces(others.iter().map(|(name, _)| name.clone()));
        let carry = |from: &Rc<Network>, to: Vec<Rc<Network>>| {
            let from = from.clone();
            self.io.spawn("keyspace-notes", async move {
                loop {
                    let note = from.next_note().await;
                    to.iter().for_each(|network| network.deliver(note.clone()));
                }
            });
        };
        carry(self, others.iter().map(|(_, network)| network.clone()).collect());
        others.iter().for_each(|(_, network)| carry(network, vec![self.clone()]));
    }

    pub(crate) fn post_reference(&self, reference: Reference) {
        if self.siblings.reference.borrow().as_ref() != Some(&reference) {
            *self.siblings.reference.borrow_mut() = Some(reference.clone());
            self.siblings.post(Contents::Reference(reference));
        }
    }

    pub(crate) fn post_report(&self, report: Report) {
        self.siblings.post(Contents::Report(self.keyspace.borrow().clone(), report));
    }
}

impl Siblings {
    pub(crate) fn ask_to_compare(&self, peers: Vec<Vec<String>>) {
        self.post(Contents::Compare(peers));
    }

    pub(crate) fn post_compared(&self, keyspace: String, ahead: Option<MemberId>) {
        self.post(Contents::Compared(keyspace, ahead));
    }

    fn post(&self, contents: Contents) {
        *self.outgoing.borrow_mut() = Some(Note(Box::new(contents)));
        self.on_outgoing.notify();
    }
}
