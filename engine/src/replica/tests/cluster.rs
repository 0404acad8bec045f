//! Three members on the simulated network, in the situations that random faults rarely reach.

use std::cell::RefCell;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{CrashKind, MachineId, SimConfig, World};
use ringbolt_io::{Address, Io};

use super::harness::{compact, config, grant, put, put_revision, put_with_lease, value};
use super::log_export::export;
use super::memory_limit::{LIMIT_BYTES, fill, limit};
use super::offline::{converted, paths};
use crate::error::Reason;
use crate::limits::{PROPOSALS_RESERVED, PROPOSALS_WAITING_MAX, READS_WAITING_MAX};
use crate::mvcc::ExportForm;
use crate::mvcc::KeyRange;
use crate::peer::frame::Frame;
use crate::peer::{Dialer, Incoming, LocalFuture, Network, Transport};
use crate::replica::proposals::Source;
use crate::replica::read_index::Wait;
use crate::replica::{
    Bootstrap, InitialMember, Mode, OpenError, ProposalResult, Replica, ReplicaConfig,
};
use crate::state::{Command, Member, MemberChange, Members, RollingHash};
use crate::types::{LeaseId, MemberId, RaftIndex, Term};
use crate::watch::{DirtyQueue, Hub, Pull, Spec};

const SECOND: Duration = Duration::from_secs(1);

pub(super) struct SimDialer(pub(super) Io);

impl Dialer for SimDialer {
    fn dial<'a>(&'a self, url: &'a str) -> LocalFuture<'a, std::io::Result<Rc<dyn Transport>>> {
        Box::pin(async move {
            let stream = self.0.connect(&Address::Tcp(url.parse().expect("an address"))).await?;
            Ok(Rc::new(stream) as Rc<dyn Transport>)
        })
    }
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) configs: Vec<ReplicaConfig>,
    /// The replicas that are ready.
    pub(super) replicas: Rc<RefCell<[Option<Rc<Replica>>; 3]>>,
    /// The latest replica of each member, also before it is ready.
    started: Rc<RefCell<[Weak<Replica>; 3]>>,
    /// Why a member has not started, or has stopped.
    pub(super) failures: Rc<RefCell<[Option<String>; 3]>>,
}

impl Cluster {
    pub(super) fn new(mode: Mode) -> Cluster {
        let mut cluster = Cluster::stopped(mode);
        (0..3).for_each(|member| cluster.start(member));
        cluster.wait_until_ready();
        cluster
    }

    pub(super) fn stopped(mode: Mode) -> Cluster {
        Cluster::stopped_in(mode, SimConfig::default())
    }

    pub(super) fn stopped_in(mode: Mode, world: SimConfig) -> Cluster {
        let mut world = World::new(7, world);
        let machines = [(); 3].map(|()| world.add_machine());
        let initial = machines.map(|machine| InitialMember {
            name: format!("m{}", machine.0),
            peer_urls: vec![world.address(machine, 2380).to_string()],
        });
        let configs = initial.iter().map(|InitialMember { name, peer_urls }| {
            let mut config = config(mode);
            (config.name, config.peer_urls) = (name.clone(), peer_urls.clone());
            config.cluster.bootstrap = Bootstrap::New(initial.to_vec());
            (config.raft_log_bytes_max, config.checkpoint_log_bytes_min) = (1024, 128 * 1024);
            config
        });
        let mut cluster = Cluster {
            world,
            configs: configs.collect(),
            replicas: Rc::default(),
            started: Rc::default(),
            failures: Rc::default(),
        };
        for machine in machines {
            cluster.world.make_dir(machine, Path::new("/data"));
        }
        cluster
    }

    pub(super) fn start(&mut self, member: usize) {
        let (config, replicas) = (self.configs[member].clone(), self.replicas.clone());
        let (address, failures) =
            (self.world.address(MachineId(member), 2380), self.failures.clone());
        let started = self.started.clone();
        self.world.start(MachineId(member), move |io| {
            let network = Network::new(io.clone(), Rc::new(SimDialer(io.clone())));
            let listener = io.listen(&address, &ListenOptions::default()).expect("a free port");
            let (accepting, own) = (network.clone(), io.clone());
            io.spawn("accept", async move {
                while let Ok((stream, client)) = listener.accept().await {
                    let (transport, from) = (Rc::new(stream), client.name);
                    accepting.accept(Incoming { transport, received: Vec::new(), from });
                }
            });
            io.spawn("main", async move {
                let serve = async {
                    let replica = Replica::start(own, config, network).await?;
                    started.borrow_mut()[member] = Rc::downgrade(&replica);
                    replica.ready().await?;
                    replicas.borrow_mut()[member] = Some(replica.clone());
                    Ok(replica.failed().await)
                };
                let cause = serve.await.unwrap_or_else(|error: OpenError| error.to_string());
                failures.borrow_mut()[member] = Some(cause);
            });
        });
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.replicas.borrow_mut()[member] = None;
        self.world.crash(MachineId(member), CrashKind::Process);
    }

    pub(super) fn wait_until_ready(&mut self) {
        let all = |_: &World| self.replicas.borrow().iter().all(Option::is_some);
        assert!(self.world.run_until(60 * SECOND, all), "not every member gets ready");
    }

    pub(super) fn is_ready(&self, member: usize) -> bool {
        self.replicas.borrow()[member].is_some()
    }

    /// Lets `replica` and `run` reach a member that is not ready.
    pub(super) fn expose(&self, member: usize) {
        self.replicas.borrow_mut()[member] = self.started.borrow()[member].upgrade();
    }

    pub(super) fn replica(&self, member: usize) -> Rc<Replica> {
        self.replicas.borrow()[member].clone().expect("the member is ready")
    }

    /// The leader of the highest term, then the two others.
    pub(super) fn roles(&self) -> [usize; 3] {
        let replicas = self.replicas.borrow();
        let status = |at: &usize| replicas[*at].as_ref().map(|replica| replica.status());
        let leaders = (0..3).filter(|at| status(at).is_some_and(|status| status.is_leader));
        let leader = leaders.max_by_key(|at| status(at).map(|it| it.term)).expect("a leader");
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    pub(super) fn run<T: 'static, F>(
        &mut self,
        member: usize,
        work: impl FnOnce(Rc<Replica>) -> F,
    ) -> T
    where
        F: Future<Output = T> + 'static,
    {
        let (replica, slot) = (self.replica(member), Rc::new(RefCell::new(None)));
        let (filled, work) = (slot.clone(), work(replica.clone()));
        replica.io.spawn("test", async move { *filled.borrow_mut() = Some(work.await) });
        assert!(self.world.run_until(60 * SECOND, |_| slot.borrow().is_some()), "it never ends");
        slot.take().expect("it has ended")
    }

    pub(super) fn propose(&mut self, member: usize, command: Command) -> ProposalResult {
        self.run(member, |replica| async move { replica.propose(command).await })
    }

    pub(super) fn isolate(&mut self, member: usize, is_cut: bool) {
        for other in (0..3).filter(|other| *other != member) {
            for (from, to) in [(member, other), (other, member)] {
                match is_cut {
                    true => self.world.cut_link(MachineId(from), MachineId(to)),
                    false => self.world.heal_link(MachineId(from), MachineId(to)),
                }
            }
        }
    }
}

/// New members wait for the election timeout only if a voter is missing, or if other hosts can
/// reach them.
#[test]
fn new_members_on_one_host_elect_a_leader_at_once() {
    for (count, is_reachable, is_quick) in [(3, false, true), (2, false, false), (3, true, false)] {
        let mut cluster = Cluster::stopped(Mode::Safe);
        for member in 0..count {
            cluster.configs[member].cluster.is_reachable = is_reachable;
            cluster.start(member);
        }
        cluster.world.run_for(SECOND / 2);
        assert!((0..count).all(|member| cluster.is_ready(member) == is_quick), "{count} members");
    }
}

/// When the leader is killed, the followers elect a new one at once, and propose again what the
/// dead leader never appended.
#[test]
fn a_write_survives_the_leader_without_an_error_or_an_election_timeout() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    let before = put_revision(&cluster.propose(follower, put("a", "1")));
    cluster.kill(leader);
    let start = cluster.world.now();
    assert_eq!(put_revision(&cluster.propose(follower, put("a", "2"))), before.next());
    assert!(cluster.world.now() - start < SECOND / 3);
}

/// The writes go through a member without a limit. The one with a limit applies them all.
#[test]
fn the_member_with_the_least_memory_raises_the_alarm_for_all() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    cluster.configs[2].memory_limit = Some(limit(LIMIT_BYTES));
    (0..3).for_each(|member| cluster.start(member));
    cluster.wait_until_ready();
    let written = cluster.run(0, |replica| async move { fill(&replica, 99).await });
    assert!((20..=24).contains(&written), "{written}");
    cluster.world.run_for(SECOND);
    let [first, _, small] = [0, 1, 2].map(|member| cluster.replica(member));
    let raised: Vec<_> = first.state().alarms.iter().map(|(_, member)| member).collect();
    assert_eq!(raised, [small.identity.member_id]);
    assert_eq!(first.state().rolling_hash(), small.state().rolling_hash());
}

/// The leader takes all that a follower has admitted, although its own queue is full. Reads are not
/// limited in number either.
#[test]
fn a_burst_through_two_members_is_taken_whole() {
    let mut cluster = Cluster::new(Mode::Memory);
    let [leader, follower, _] = cluster.roles();
    let fill = |replica: &Replica| {
        let next = || replica.has_room().then(|| replica.submit(put("a", ""), None));
        std::iter::from_fn(next).collect::<Result<Vec<_>, _>>().expect("there was room")
    };
    let forwarded = fill(&cluster.replica(follower));
    let own = fill(&cluster.replica(leader));
    assert!(forwarded.len() + own.len() > PROPOSALS_WAITING_MAX + PROPOSALS_RESERVED);
    cluster.run(follower, |replica| async move {
        for receipt in forwarded.into_iter().chain(own) {
            receipt.await.expect("a result").expect("the put succeeds");
        }
        let register =
            |_| replica.reads.borrow_mut().register(replica.io.now(), Wait::UntilApplied);
        for read in (0..=READS_WAITING_MAX).map(register).collect::<Vec<_>>() {
            assert_eq!(read.expect("it is admitted").await, Some(Ok(())));
        }
    });
    assert_eq!(cluster.replica(leader).proposals.borrow().of_peers(), (0, 0));
}

/// A leader that took a peer's newer list could count old acknowledgements as a quorum of it.
#[test]
fn only_a_follower_takes_a_member_list_from_a_peer() {
    let mut cluster = Cluster::new(Mode::Memory);
    let [leader, sender, follower] = cluster.roles().map(|member| cluster.replica(member));
    let mut newer = sender.members().clone();
    newer.version += 1;
    for receiver in [&leader, &follower] {
        let frame = Frame::Members(newer.clone());
        assert!(sender.cluster.network.send(receiver.identity.member_id, &frame));
    }
    cluster.world.run_for(SECOND);
    assert_eq!(follower.members().version, newer.version);
    assert_eq!(leader.members().version, newer.version - 1);
}

/// Of two members, either is removed through either. Both lose power right after the response, and
/// the remaining one must start alone.
#[test]
fn an_acknowledged_removal_survives_a_power_cut() {
    for (removed, asked) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut cluster = Cluster::new(Mode::Safe);
        cluster.world.run_for(6 * SECOND);
        let roles = cluster.roles();
        let stays = roles[1 - removed];
        cluster.world.disk_faults(MachineId(stays), |faults| faults.flush_us = Some(50_000));
        for goes in [roles[2], roles[removed]] {
            let change = MemberChange::Remove(cluster.replica(goes).identity.member_id);
            cluster.run(roles[asked], |it| async move { it.change_members(change).await.unwrap() });
            cluster.kill(goes);
        }
        cluster.replicas.take();
        cluster.world.crash(MachineId(stays), CrashKind::Power);
        cluster.start(stays);
        cluster.world.run_for(10 * SECOND);
        assert!(cluster.is_ready(stays), "{removed} was removed through {asked}");
        assert_eq!(cluster.replica(stays).members().len(), 1);
        cluster.propose(stays, put("a", "1")).unwrap();
    }
}

/// A snapshot skips over an idle watcher's event, which is already compacted. The watcher must be
/// cancelled, and not silently miss the event.
#[test]
fn a_watcher_misses_no_event_over_a_snapshot() {
    let mut cluster = Cluster::new(Mode::Memory);
    let [leader, behind, _] = cluster.roles();
    let replica = cluster.replica(behind);
    let mut hub = Hub::new(replica.status().revision, 1);
    let queue = Rc::new(DirtyQueue::default());
    let spec = Spec {
        range: KeyRange::single("a".into()),
        prev_kv: false,
        no_put: false,
        no_delete: false,
    };
    let watcher = hub.create(&queue, 0, spec, None);
    cluster.isolate(behind, true);
    cluster.world.run_for(10 * SECOND);
    cluster.propose(leader, put("a", "1")).expect("written");
    cluster.propose(leader, super::harness::delete("a")).expect("deleted");
    let writes = (0..100).map(|_| put_revision(&cluster.propose(leader, put("b", "1"))));
    let last = writes.max().expect("a revision");
    cluster.propose(leader, compact(last.0, true)).expect("compacted");
    cluster.isolate(behind, false);
    cluster.world.run_for(10 * SECOND);
    assert_eq!(replica.status().snapshots_installed, 1);
    hub.publish(&replica.state().mvcc);
    assert_eq!(hub.dirty_count(), 1);
    assert!(
        matches!(hub.pull(watcher, &replica.state().mvcc, 1024), Pull::Compacted(at) if at == last)
    );
}

/// A snapshot from the leader ends an export in progress, because the new state lacks versions that
/// the export has yet to read.
#[test]
fn a_snapshot_ends_the_exports_of_the_old_state() {
    let mut cluster = Cluster::new(Mode::Memory);
    let [leader, behind, _] = cluster.roles();
    let mut export = cluster
        .replica(behind)
        .begin_export(ExportForm::Patched, "test")
        .expect("a follower exports");
    cluster.isolate(behind, true);
    cluster.world.run_for(10 * SECOND);
    for _ in 0..100 {
        cluster.propose(leader, put("b", "1")).expect("written");
    }
    cluster.isolate(behind, false);
    cluster.world.run_for(10 * SECOND);
    assert_eq!(cluster.replica(behind).status().snapshots_installed, 1);
    let chunk = cluster.run(behind, |_| async move { export.next_chunk(1024).await });
    assert_eq!(chunk, Err(crate::replica::ExportError::Replaced));
}

/// A revocation that waits on a deposed leader must never reach the next one.
#[test]
fn a_queued_revocation_ends_with_the_leaders_term() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, _] = cluster.roles();
    cluster.propose(follower, grant(5, 600)).expect("granted");
    cluster.propose(follower, put_with_lease("a", 5)).expect("written");
    let successor = cluster.replica(follower).identity().member_id;
    let result = cluster.run(leader, |replica| async move {
        // The leader appends nothing during a transfer.
        replica.core.borrow_mut().node.transfer_leadership(successor.0);
        let queued = replica.submit_internal(super::harness::revoke(5), Source::Leader);
        queued.expect("it is queued").await
    });
    assert_eq!(result, Some(Err(Reason::LeaderChanged.into())));
    let renewed =
        cluster.run(leader, |replica| async move { replica.lease_renew(LeaseId(5)).await });
    assert_eq!(renewed, Ok(600));
}

/// A deposed leader restarts with an entry that no other member has. It must not apply it.
#[test]
fn an_uncommitted_entry_is_not_applied_at_startup() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, other] = cluster.roles();
    cluster.isolate(leader, true);
    assert!(cluster.propose(leader, put("lost", "1")).is_err());
    cluster.kill(leader);
    cluster.propose(follower, put("kept", "1")).expect("written");
    cluster.isolate(leader, false);
    cluster.start(leader);
    cluster.wait_until_ready();
    for replica in [leader, follower, other].map(|member| cluster.replica(member)) {
        assert_eq!((value(&replica, "lost"), value(&replica, "kept")), (None, Some("1".into())));
    }
}

/// One member's loss needs no revision fence. When all lose everything, twice, revisions still
/// never repeat.
#[test]
fn only_the_loss_of_a_quorum_is_fenced() {
    let mut cluster = Cluster::new(Mode::Memory);
    let mut last = put_revision(&cluster.propose(0, put("a", "1")));
    for member in 0..3 {
        cluster.kill(member);
        cluster.start(member);
        cluster.wait_until_ready();
        last = last.next();
        assert_eq!(put_revision(&cluster.propose(member, put("b", "1"))), last);
    }
    for _ in 0..2 {
        (0..3).for_each(|member| cluster.kill(member));
        (0..3).for_each(|member| cluster.start(member));
        cluster.wait_until_ready();
        let status = cluster.replica(1).status();
        assert!(status.compacted > last.next() && status.keys_count == 0, "{status:?}");
        last = put_revision(&cluster.propose(2, put("a", "1")));
    }
}

/// A log whose only entry is the revision fence is as short as that of a founding member. A member
/// that restarts at this point must not be taken for a wiped one.
#[test]
fn a_member_restarts_while_the_fence_is_the_only_entry() {
    let mut cluster = Cluster::new(Mode::Memory);
    (0..3).for_each(|member| cluster.kill(member));
    (0..3).for_each(|member| cluster.start(member));
    let started = cluster.started.clone();
    let has_only_the_fence = |member: &usize| {
        let status = started.borrow()[*member].upgrade().map(|replica| replica.status());
        status.is_some_and(|it| it.is_leader && !it.is_recovering && it.last == 1)
    };
    let leader = || (0..3).find(has_only_the_fence);
    assert!(cluster.world.run_until(60 * SECOND, |_| leader().is_some()), "no log is that short");
    let leader = leader().expect("it was just found");
    let [restarted, paused] = [(leader + 1) % 3, (leader + 2) % 3];
    // Without a quorum, the log stays as it is until the restarted member has greeted the leader.
    cluster.world.pause(MachineId(paused), SECOND / 2);
    cluster.kill(restarted);
    cluster.start(restarted);
    cluster.world.run_for(10 * SECOND);
    assert_eq!(cluster.failures.take(), [None, None, None]);
    cluster.wait_until_ready();
}

/// A member with a lower request limit stops with a message, and takes the entry after a restart.
#[test]
fn an_entry_above_a_members_limit_is_no_panic() {
    let mut cluster = Cluster::new(Mode::Safe);
    (0..3).for_each(|member| cluster.kill(member));
    for member in 0..2 {
        cluster.configs[member].max_request_bytes = 256 * 1024;
        cluster.start(member);
    }
    cluster.world.run_for(10 * SECOND);
    let large = "x".repeat(200 * 1024);
    cluster.propose(0, put("a", &large)).expect("written");
    cluster.start(2);
    cluster.world.run_for(10 * SECOND);
    cluster.kill(2);
    cluster.start(2);
    cluster.wait_until_ready();
    assert_eq!(value(&cluster.replica(2), "a"), Some(large));
}

/// One follower applies a write of its own, as after a memory error. The CORRUPT alarm must name
/// that member.
#[test]
fn the_member_whose_hash_differs_raises_corrupt() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, odd, _] = cluster.roles();
    cluster.world.run_for(5 * SECOND);
    let replica = cluster.replica(odd);
    assert!(!replica.state().alarms.corrupt());
    let (next, term) = (replica.status().applied + 1, replica.term());
    replica.state.borrow_mut().apply(RaftIndex(next), Term(term), &put("a", "2")).expect("applied");
    replica.state.borrow_mut().set_applied_for_test(RaftIndex(next - 1));
    cluster.propose(leader, put("b", "1")).expect("written");
    cluster.world.run_for(5 * SECOND);
    let alarms: Vec<_> = cluster.replica(leader).state().alarms.iter().map(|(_, id)| id).collect();
    assert_eq!(alarms, [replica.identity().member_id]);
    assert_eq!(cluster.propose(leader, put("b", "2")), Err(Reason::Corrupt.into()));
}

/// Three members are each converted from etcd by themselves. An entry that a quorum of etcd had is
/// kept although none of them knew it to be committed, and a deposed leader's entry is dropped.
#[test]
fn converted_members_agree() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    let urls = cluster.configs.iter().map(|config| config.peer_urls.clone());
    let members = Members::of((1..).zip(urls).map(|(id, urls)| Member::new(MemberId(id), urls)));
    let log = [(2, put("a", "1")), (3, Command::placeholder()), (3, put("b", "2"))];
    let deposed = [(2, put("a", "1")), (2, put("stale", "x"))];
    for (member, (log, applied)) in
        [(&log[..], 2), (&log, 0), (&deposed, 1)].into_iter().enumerate()
    {
        let store = converted(&members, member as u64 + 1, log, applied);
        let is_written = Rc::new(std::cell::Cell::new(false));
        let done = is_written.clone();
        cluster.world.start(MachineId(member), move |io| {
            let own = io.clone();
            io.spawn("convert", async move {
                done.set(store.write(&own, &paths(), |_| ()).await.is_ok());
            });
        });
        assert!(cluster.world.run_until(60 * SECOND, |_| is_written.get()));
        cluster.world.crash(MachineId(member), CrashKind::Process);
    }
    (0..3).for_each(|member| cluster.start(member));
    cluster.wait_until_ready();
    assert_eq!(put_revision(&cluster.propose(2, put("c", "3"))).0, 4);
    cluster.world.run_until(5 * SECOND, |_| false);
    let expected = cluster.replica(0).state().export_metadata();
    for replica in (0..3).map(|member| cluster.replica(member)) {
        assert_eq!((value(&replica, "b").as_deref(), value(&replica, "stale")), (Some("2"), None));
        assert_ne!(replica.state().rolling_hash(), RollingHash::UNSEEDED);
        assert!(!replica.state().alarms.corrupt());
        assert_eq!(replica.state().export_metadata(), expected);
        assert_eq!(*replica.members(), replica.state().members);
    }
}

/// LX1: a deposed leader's WAL still holds the entries that its successor has replaced.
#[test]
fn the_log_for_a_backup_skips_replaced_entries() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [deposed, follower, _] = cluster.roles();
    let before = cluster.replica(deposed).take_position();
    cluster.isolate(deposed, true);
    let lost = ["a", "b", "c"].map(|key| cluster.replica(deposed).submit(put(key, "lost"), None));
    assert!(lost.iter().all(Result::is_ok));
    cluster.world.run_for(10 * SECOND);
    let stale = cluster.replica(deposed).status();
    assert_eq!(stale.last, stale.applied + 3);
    for key in ["a", "b", "c"] {
        cluster.propose(follower, put(key, "kept")).expect("written");
    }
    cluster.isolate(deposed, false);
    cluster.world.run_for(10 * SECOND);
    let [own, others] = [deposed, follower].map(|member| {
        let exported = cluster.run(member, |replica| async move { export(&replica, before).await });
        exported.expect("the WAL has every entry").0
    });
    assert!(own.last().is_some_and(|last| last.index > stale.last));
    assert_eq!(own, others);
}
