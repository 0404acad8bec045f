//! Members with the keyspaces `default` and `events`, and an operator who makes mistakes.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{CrashKind, MachineId, SimConfig, World};

use super::cluster::SimDialer;
use super::harness::{config, put, put_revision, value};
use crate::error::{Error, Reason};
use crate::peer::{Greeting, Incoming, Network, Transport, refuse_keyspace};
use crate::replica::{Bootstrap, InitialMember, Mode, Replica, ReplicaConfig};
use crate::state::MemberChange;
use crate::store::ACCEPT_LOSS_FILE;
use crate::types::{MemberId, Revision};

const SECOND: Duration = Duration::from_secs(1);
const DEFAULT: usize = 0;
const EVENTS: usize = 1;

/// The result of starting one keyspace; `None` while the start is still waiting.
type Outcome = Option<Result<Rc<Replica>, String>>;

struct Host {
    default: ReplicaConfig,
    /// The directory of `events`; `None` to run without it. Another path is an empty volume.
    events: Option<PathBuf>,
    outcomes: Rc<RefCell<[Outcome; 2]>>,
}

pub(super) struct Site {
    pub(super) world: World,
    events_mode: Mode,
    hosts: Vec<Host>,
}

impl Site {
    /// A running cluster of the first `count` of four hosts. `events` has the key `a`.
    pub(super) fn new(count: usize, events_mode: Mode) -> Site {
        let mut site = Site::stopped(count, events_mode);
        (0..count).for_each(|host| site.start(host));
        (0..count).for_each(|host| site.await_ready(host));
        site.put(0, "a");
        site.world.run_for(6 * SECOND);
        site
    }

    fn stopped(count: usize, events_mode: Mode) -> Site {
        let mut world = World::new(11, SimConfig::default());
        let all = [(); 4].map(|()| {
            let machine = world.add_machine();
            let peer_urls = vec![world.address(machine, 2380).to_string()];
            InitialMember { name: format!("m{}", machine.0), peer_urls }
        });
        let host = |at: usize| {
            let mut default = config(Mode::Safe);
            (default.name, default.peer_urls) = (all[at].name.clone(), all[at].peer_urls.clone());
            default.cluster.bootstrap = match at < count {
                true => Bootstrap::New(all[..count].to_vec()),
                false => Bootstrap::Existing(all[..=at].to_vec()),
            };
            Host { default, events: Some("/events".into()), outcomes: Rc::default() }
        };
        Site { world, events_mode, hosts: (0..4).map(host).collect() }
    }

    fn start(&mut self, at: usize) {
        let Host { default, events, outcomes } = &self.hosts[at];
        let mut configs = vec![default.clone()];
        configs.extend(events.clone().map(|directory| {
            let mut events = ReplicaConfig { directory, ..config(self.events_mode) };
            (events.name, events.peer_urls) = (default.name.clone(), default.peer_urls.clone());
            (events.cluster.keyspace, events.cluster_token) = ("events".into(), "events".into());
            events.cluster.bootstrap = Bootstrap::Follow;
            events.cluster.force_new_cluster = default.cluster.force_new_cluster;
            events
        }));
        configs.iter().for_each(|it| self.world.make_dir(MachineId(at), &it.directory));
        let (address, outcomes) = (self.world.address(MachineId(at), 2380), outcomes.clone());
        self.world.start(MachineId(at), move |io| {
            let network = |it: &ReplicaConfig| {
                let network = Network::new(io.clone(), Rc::new(SimDialer(io.clone())));
                (it.cluster.keyspace.clone(), network)
            };
            let networks: Vec<_> = configs.iter().map(network).collect();
            networks[DEFAULT].1.wire_keyspaces(&networks[EVENTS..]);
            for (index, config) in configs.into_iter().enumerate() {
                let (own, network) = (io.clone(), networks[index].1.clone());
                let outcomes = outcomes.clone();
                io.spawn("main", async move {
                    let opened = async {
                        let replica = Replica::start(own, config, network).await?;
                        replica.ready().await.map(|()| replica)
                    };
                    let outcome = opened.await.map_err(|error| error.to_string());
                    outcomes.borrow_mut()[index] = Some(outcome.clone());
                    if let Ok(replica) = outcome {
                        replica.removed().await;
                    }
                });
            }
            let (listener, own) = (io.listen(&address, &ListenOptions::default()), io.clone());
            io.spawn("accept", async move {
                let listener = listener.expect("a free port");
                while let Ok((stream, _)) = listener.accept().await {
                    own.spawn("route", route(own.clone(), Rc::new(stream), networks.clone()));
                }
            });
        });
    }

    fn kill(&mut self, at: usize) {
        self.hosts[at].outcomes.take();
        self.world.crash(MachineId(at), CrashKind::Process);
    }

    /// Kills all of `hosts`, and starts them with this directory for `events`.
    fn restart(&mut self, hosts: &[usize], events: Option<&str>) {
        hosts.iter().for_each(|host| self.kill(*host));
        for host in hosts {
            self.hosts[*host].events = events.map(PathBuf::from);
            self.start(*host);
        }
        self.world.run_for(10 * SECOND);
    }

    fn outcome(&self, host: usize, keyspace: usize) -> Outcome {
        self.hosts[host].outcomes.borrow()[keyspace].clone()
    }

    fn replica(&self, host: usize, keyspace: usize) -> Rc<Replica> {
        self.outcome(host, keyspace).expect("it has started").expect("it serves")
    }

    fn readyz(&self, host: usize) -> Result<(), String> {
        self.replica(host, DEFAULT).keyspaces_health().readiness.expect("it runs events")
    }

    /// Waits as for `/readyz`.
    fn await_ready(&mut self, host: usize) {
        let outcomes = self.hosts[host].outcomes.clone();
        let is_ready = |_: &World| match &*outcomes.borrow() {
            [Some(Ok(default)), Some(_)] => default.keyspaces_health().readiness == Some(Ok(())),
            _ => false,
        };
        assert!(self.world.run_until(60 * SECOND, is_ready), "host {host} does not get ready");
    }

    fn run<T: 'static>(&mut self, io: &Io, work: impl Future<Output = T> + 'static) -> T {
        let slot = Rc::new(RefCell::new(None));
        let filled = slot.clone();
        io.spawn("test", async move { *filled.borrow_mut() = Some(work.await) });
        assert!(self.world.run_until(60 * SECOND, |_| slot.borrow().is_some()), "it never ends");
        slot.take().expect("it has ended")
    }

    fn put(&mut self, host: usize, key: &'static str) -> Revision {
        let events = self.replica(host, EVENTS);
        let io = events.io.clone();
        put_revision(&self.run(&io, async move { events.propose(put(key, "1")).await }))
    }

    fn has(&self, host: usize, key: &str) -> bool {
        value(&self.replica(host, EVENTS), key).is_some()
    }

    fn id(&self, host: usize) -> MemberId {
        self.replica(host, DEFAULT).identity.member_id
    }

    fn change(&mut self, through: usize, change: MemberChange) -> Result<(), Error> {
        let default = self.replica(through, DEFAULT);
        let io = default.io.clone();
        self.run(&io, async move { default.change_members(change).await.map(drop) })
    }

    /// Adds `host` through the first one, and starts it.
    fn add(&mut self, host: usize, is_learner: bool) -> MemberId {
        let (id, peer_urls) = (MemberId(host as u64), self.hosts[host].default.peer_urls.clone());
        self.change(0, MemberChange::Add { id, peer_urls, is_learner }).expect("added");
        self.start(host);
        self.world.run_for(10 * SECOND);
        id
    }

    fn voters(&self, host: usize, keyspace: usize) -> usize {
        self.replica(host, keyspace).members().voters().count()
    }

    fn accept_loss(&mut self, host: usize) {
        let directory = self.hosts[host].events.clone().expect("it runs events");
        self.world.make_file(MachineId(host), &directory.join(ACCEPT_LOSS_FILE), b"");
    }
}

/// The peer port: hands a connection to the keyspace that its greeting names.
async fn route(io: Io, transport: Rc<dyn Transport>, networks: Vec<(String, Rc<Network>)>) {
    let mut received = Vec::new();
    let name = loop {
        if let Greeting::Keyspace(name) = Greeting::parse(&received) {
            break name;
        }
        let (Ok(1..), more) = transport.read(received).await else { return };
        received = more;
    };
    let incoming = Incoming { transport, received, from: String::new() };
    match networks.iter().find(|(known, _)| *known == name) {
        Some((_, network)) => network.accept(incoming),
        None => refuse_keyspace(&io, incoming).await,
    }
}

/// The two added voters are a quorum of `default`, but only the first member holds `events`. While
/// it is down, they must wait and not found `events` anew.
#[test]
fn a_quorum_without_the_files_does_not_found_a_keyspace_again() {
    let mut site = Site::new(1, Mode::Safe);
    for host in [1, 2] {
        site.hosts[host].events = None;
        site.add(host, false);
    }
    site.kill(0);
    site.restart(&[1, 2], Some("/events"));
    assert!(site.outcome(1, EVENTS).is_none() && site.outcome(2, EVENTS).is_none());
    assert_eq!(site.readyz(1), Err("keyspace events: its files are missing".into()));
    site.start(0);
    (0..3).for_each(|host| site.await_ready(host));
    assert!(site.has(1, "a") && site.has(2, "a"));
}

/// This holds whichever member leads which keyspace, and whichever member takes the call.
#[test]
fn a_removed_member_can_be_killed_as_soon_as_the_call_returns() {
    for case in 0..8 {
        let (through, leaders) = (case & 1, [case >> 1 & 1, case >> 2]);
        let mut site = Site::new(2, Mode::Safe);
        for (keyspace, leader) in leaders.into_iter().enumerate() {
            let (other, to) = (site.replica(1 - leader, keyspace), site.id(leader));
            let io = other.io.clone();
            let moved = site.run(&io, async move { other.move_leader(to).await });
            assert!(moved.is_ok() || moved == Err(Reason::NotLeader.into()), "{moved:?}");
        }
        assert_eq!(site.change(through, MemberChange::Remove(site.id(1))), Ok(()), "{case}");
        site.kill(1);
        assert_eq!((site.voters(0, DEFAULT), site.voters(0, EVENTS)), (1, 1), "{case}");
        site.put(0, "b");
    }
}

/// A learner that lacks a keyspace is not promoted, not even by `--auto-promote-learners`. Once the
/// promotion succeeds, it votes in both keyspaces.
#[test]
fn a_learner_is_promoted_only_with_every_keyspace() {
    for is_automatic in [false, true] {
        let mut site = Site::new(1, Mode::Safe);
        site.hosts[0].default.cluster.auto_promote_learners = is_automatic;
        site.restart(&[0], Some("/events"));
        site.hosts[1].events = None;
        let promotion = MemberChange::Promote(site.add(1, true));
        assert_eq!(site.change(0, promotion.clone()), Err(Reason::KeyspaceNotOnLearner.into()));
        assert_eq!(site.voters(0, DEFAULT), 1);
        site.restart(&[1], Some("/events"));
        if !is_automatic {
            assert_eq!(
                site.readyz(1),
                Err("keyspace events: this member is a learner in it".into())
            );
            assert_eq!(site.change(0, promotion), Ok(()));
        }
        assert_eq!((site.voters(0, DEFAULT), site.voters(0, EVENTS)), (2, 2));
    }
}

/// The second member votes in `default` and lacks `events`. It can be removed, but the only member
/// that holds `events` cannot.
#[test]
fn the_last_holder_of_a_keyspace_is_not_removed() {
    let mut site = Site::new(1, Mode::Safe);
    site.hosts[1].events = None;
    let added = site.add(1, false);
    let removal = MemberChange::Remove(site.id(0));
    assert_eq!(site.change(0, removal.clone()), Err(Reason::KeyspaceNoQuorum.into()));
    assert_eq!(site.change(1, removal), Err(Reason::KeyspaceNotHere.into()));
    assert_eq!(site.change(0, MemberChange::Remove(added)), Ok(()));
    assert_eq!(site.replica(0, EVENTS).members().len(), 1);
}

/// The third member has died with the keyspace in its settings. It can be removed once no live
/// member runs the keyspace. The keyspace's record survives that, so it does not start empty later.
#[test]
fn a_keyspace_that_no_member_runs_holds_up_no_change() {
    let mut site = Site::new(3, Mode::Safe);
    let removal = MemberChange::Remove(site.id(2));
    site.kill(2);
    site.restart(&[1], None);
    assert_eq!(site.change(0, removal.clone()), Err(Reason::KeyspaceNoQuorum.into()));
    site.restart(&[0], None);
    assert_eq!(site.change(0, removal), Ok(()));
    site.restart(&[0, 1], Some("/empty"));
    assert!(site.outcome(0, EVENTS).is_none());
    site.restart(&[0, 1], Some("/events"));
    assert!(site.has(0, "a"));
    assert_eq!(site.voters(0, EVENTS), 2);
}

/// Each member is ready before the next one gets the flag. The last one finds the keyspace served.
#[test]
fn a_keyspace_is_added_by_a_rolling_restart() {
    let mut site = Site::stopped(3, Mode::Safe);
    for host in 0..3 {
        site.hosts[host].events = None;
        site.start(host);
    }
    site.world.run_for(10 * SECOND);
    assert!(site.replica(0, DEFAULT).state().keyspaces.is_empty());
    for host in 0..3 {
        site.restart(&[host], Some("/events"));
        assert_eq!(site.readyz(host), Ok(()));
        assert_eq!(site.outcome(host, EVENTS).is_some(), host > 0);
    }
    site.put(2, "a");
}

/// One member without its volume fetches the data again. Two or three such members wait, and go on
/// when their volumes are back.
#[test]
fn missing_volumes_lose_nothing() {
    let mut site = Site::new(3, Mode::Safe);
    for hosts in [&[1, 2][..], &[0, 1, 2]] {
        hosts.iter().for_each(|host| site.kill(*host));
        site.world.run_for(5 * SECOND);
        for host in hosts {
            site.hosts[*host].events = Some("/empty".into());
            site.start(*host);
        }
        site.world.run_for(20 * SECOND);
        for host in hosts {
            assert_eq!(site.readyz(*host), Err("keyspace events: its files are missing".into()));
            assert!(site.world.list(MachineId(*host), "/empty".as_ref()).is_empty());
        }
        site.restart(hosts, Some("/events"));
    }
    site.restart(&[2], Some("/empty"));
    assert!((0..3).all(|host| site.has(host, "a") && site.readyz(host).is_ok()));
}

/// The keyspace starts empty only when every member has the file `accept-loss`, which is then
/// removed.
#[test]
fn an_accepted_loss_starts_the_keyspace_empty_behind_a_fence() {
    let mut site = Site::new(3, Mode::Safe);
    let last = site.put(0, "b");
    site.restart(&[0, 1, 2], Some("/empty"));
    (0..2).for_each(|host| site.accept_loss(host));
    site.world.run_for(10 * SECOND);
    assert!(site.outcome(0, EVENTS).is_none());
    site.accept_loss(2);
    (0..3).for_each(|host| site.await_ready(host));
    let status = site.replica(1, EVENTS).status();
    assert!(status.keys_count == 0 && status.compacted > last.next(), "{status:?}");
    assert!(!site.world.list(MachineId(0), "/empty".as_ref()).contains(&ACCEPT_LOSS_FILE.into()));
}

#[test]
fn a_sole_member_refuses_to_start_a_lost_keyspace_empty() {
    let mut site = Site::new(1, Mode::Safe);
    site.restart(&[0], Some("/empty"));
    let error = site.outcome(0, EVENTS).and_then(Result::err).expect("it is refused");
    assert!(error.contains("touch /empty/accept-loss"), "{error}");
    site.accept_loss(0);
    site.restart(&[0], Some("/empty"));
    assert!(!site.has(0, "a") && site.replica(0, EVENTS).status().compacted > Revision(3));
}

/// Revisions never repeat, although no file of the keyspace survives a boot.
#[test]
fn a_memory_keyspace_comes_up_on_emptied_volumes() {
    for hosts in [&[0][..], &[0, 1, 2]] {
        let mut site = Site::new(hosts.len(), Mode::Memory);
        for boot in ["/first", "/second"] {
            let last = site.put(0, "b");
            site.restart(hosts, Some(boot));
            let status = site.replica(0, EVENTS).status();
            assert!(status.keys_count == 0 && status.compacted > last.next(), "{status:?}");
        }
    }
}

/// The next member is killed at the moment at which the previous one is ready.
#[test]
fn a_rolling_restart_by_readyz_keeps_a_memory_keyspace() {
    let mut site = Site::new(3, Mode::Memory);
    for host in 0..3 {
        site.kill(host);
        site.start(host);
        let outcomes = site.hosts[host].outcomes.clone();
        let is_ready = |_: &World| match &outcomes.borrow()[DEFAULT] {
            Some(Ok(default)) => default.keyspaces_health().readiness == Some(Ok(())),
            _ => false,
        };
        assert!(site.world.run_until(60 * SECOND, is_ready));
        assert!(site.has(host, "a"));
    }
    assert_eq!(site.put(0, "b"), Revision(3));
}

/// `default` is founded anew under another cluster token, as after a restore, beside the old files
/// of `events`. `events` must keep its data and still copy membership changes.
#[test]
fn a_keyspace_follows_a_default_with_other_ids() {
    let mut site = Site::new(3, Mode::Safe);
    for host in &mut site.hosts {
        (host.default.directory, host.default.cluster_token) = ("/new".into(), "new".into());
    }
    site.restart(&[0, 1, 2], Some("/events"));
    assert_eq!(site.change(0, MemberChange::Remove(site.id(2))), Ok(()));
    assert_eq!(site.replica(0, EVENTS).members().len(), 2);
    assert!(site.has(0, "a"));
}

/// After `--force-new-cluster`, `default` keeps its table of keyspaces, so `events` starts only
/// with its files, and not empty.
#[test]
fn a_forced_cluster_does_not_replace_a_missing_keyspace() {
    let mut site = Site::new(3, Mode::Safe);
    [1, 2].into_iter().for_each(|host| site.kill(host));
    site.hosts[0].default.cluster.force_new_cluster = true;
    site.restart(&[0], Some("/empty"));
    assert!(site.outcome(0, EVENTS).is_some_and(|outcome| outcome.is_err()));
    site.restart(&[0], Some("/events"));
    assert!(site.has(0, "a") && site.voters(0, EVENTS) == 1);
}
