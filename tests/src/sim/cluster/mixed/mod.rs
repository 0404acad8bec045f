//! Mixed clusters, which are in the middle of the move from etcd: the log is in etcd's format, and
//! members switch between etcd and Ringbolt at restarts.
//!
//! No real etcd runs here. A member that *poses* as etcd (a *poser*) is our own engine behind a
//! port that speaks only etcd's protocol.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the converted store, and which program a process runs |
//! | `port` | the peer port and the transports, which make a member look like etcd |
//! | `referee` | fails the run on anything that would harm a real etcd |
//! | `moves` | the operator, who switches members and finishes the move |
//!
//! Such a run has no damaged files, because a member does not repair itself during the move. It has
//! no episodes (availability tests) either, because their time limits need Ringbolt's own peer
//! protocol.

mod moves;
mod port;
mod referee;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use ringbolt_engine::peer::Network;
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::{self, ForeignState, Members, etcd};
use ringbolt_engine::store::{MEMBER_FILE, NewStore, OfflineStore, StorePaths};
use ringbolt_engine::wal::HardState;
use ringbolt_engine::{ClusterId, MemberId, RaftIndex, Revision, Term};
use ringbolt_io::{Io, MonoTime};

use self::referee::{Fields, Referee};
use super::member::{Member, Shared};
use super::network::peer_url;
use super::options::Fault;

/// The faults that a mixed run never draws.
pub(super) const EXCLUDED_FAULTS: [Fault; 8] = [
    Fault::Damage,
    Fault::AllSlow,
    Fault::AllFull,
    Fault::LargeEntry,
    Fault::BareQuorum,
    Fault::LastWrite,
    Fault::Blackout,
    Fault::LostMachine,
];

/// The situations that a batch of mixed runs is expected to reach.
pub(super) const SITUATIONS: [&str; 15] = [
    "to-ringbolt",
    "to-etcd",
    "to-etcd-refused",
    "etcd-joined",
    "etcd-leaders",
    "etcd-snapshots",
    "etcd-told-removed",
    "foreign-proposals",
    "proposals-passed-on",
    "voters-killed",
    "hashes-equal",
    "finish-refused",
    "finish-raced",
    "finished",
    "etcd-stranded",
];

/// What the members and the operator of a mixed run share. Members are named by their machines.
#[derive(Default)]
pub(super) struct Mixed {
    /// The members whose next process is to pose as etcd.
    wanted: RefCell<BTreeSet<usize>>,
    /// The members whose latest process poses as etcd.
    posers: RefCell<BTreeSet<usize>>,
    /// The number of requests to finish the move (`finish_mixed`) that may have added an entry to
    /// the log.
    finishes: Cell<u32>,
    /// Proposals that reached a member posing as etcd, with that member and the time. As etcd does,
    /// it passes them on once it follows a leader.
    held: RefCell<Vec<(usize, MonoTime, Fields)>>,
    /// The highest revision at which a member has found its key hash equal to that of a member
    /// posing as etcd.
    equal: Cell<Revision>,
    referee: RefCell<Referee>,
}

impl Mixed {
    pub(super) fn is_poser(&self, machine: usize) -> bool {
        self.posers.borrow().contains(&machine)
    }

    /// Whether some log may have the entry that finishes the move.
    pub(super) fn may_have_finished(&self) -> bool {
        self.finishes.get() > 0
    }

    /// Whether a majority may be unable to serve: a member with the entry that finishes the move
    /// can neither send it to etcd nor vote for an etcd without it.
    pub(super) fn may_block_majority(&self) -> bool {
        let may_have_entry = self.may_have_finished() || !self.referee.borrow().has_seen_raft;
        may_have_entry && !(self.posers.borrow().is_empty() && self.wanted.borrow().is_empty())
    }
}

/// Decides whether a new process runs as Ringbolt or poses as etcd, and binds its peer port.
pub(super) async fn start(shared: &Rc<Shared>, member: &Rc<Member>, io: &Io) -> Rc<Network> {
    let (mixed, machine) = (&shared.mixed, member.index);
    let (was_etcd, mut is_etcd) =
        (mixed.is_poser(machine), mixed.wanted.borrow().contains(&machine));
    if is_etcd && !was_etcd {
        is_etcd = may_return(io, &paths(shared)).await;
        shared.count(if is_etcd { "to-etcd" } else { "to-etcd-refused" });
    } else if was_etcd && !is_etcd {
        shared.count("to-ringbolt");
    }
    tracing::info!("m{machine} runs {}", if is_etcd { "etcd" } else { "Ringbolt" });
    if is_etcd {
        mixed.posers.borrow_mut().insert(machine);
    } else {
        mixed.posers.borrow_mut().remove(&machine);
    }
    port::start(shared, member, io)
}

/// Whether the member may go back to etcd, as `convert --to-etcd` checks it: the move is not
/// finished, and the log has only entries in etcd's format.
async fn may_return(io: &Io, paths: &StorePaths) -> bool {
    if !matches!(io.disk().size(&paths.directory.join(MEMBER_FILE)).await, Ok(Some(_))) {
        return false;
    }
    // If the store cannot be read, the start that follows reports that.
    let Ok(store) = OfflineStore::read_unapplied(io, paths).await else { return false };
    let is_etcds = store.entries.iter().all(|entry| etcd::unwrap(&entry.data).is_some());
    store.state.is_mixed() && is_etcds
}

fn paths(shared: &Shared) -> StorePaths {
    StorePaths { directory: shared.settings.setup.directory.clone(), wal: None }
}

/// The store that converting etcd's data directory would give, for one of `count` members of an
/// empty etcd cluster.
fn converted_store(machine: usize, count: usize) -> NewStore {
    let id = |machine: usize| MemberId(0xe7cd_0001 + machine as u64);
    let member = |machine| state::Member {
        name: format!("m{machine}"),
        ..state::Member::new(id(machine), vec![peer_url(machine)])
    };
    let members = Members::of((0..count).map(member));
    let (applied, term) = (RaftIndex(2 * count as u64), Term(2));
    let foreign = ForeignState { members, applied, term, ..ForeignState::default() };
    let (mut state, _) = foreign.into_state().expect("the state is valid");
    state.begin_mixed();
    "3.7.0".clone_into(&mut state.cluster_version);
    let identity = Identity { cluster_id: ClusterId(0xe7cd), member_id: id(machine) };
    NewStore { identity, state, hard_state: HardState::default(), entries: Vec::new() }
}
