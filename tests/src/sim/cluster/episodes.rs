//! Episodes, which test availability. In an episode, all faults are ended, one kind of fault is
//! injected, and the cluster must keep serving the clients in `probes` within time limits.
//!
//! The limits assume etcd's default timeouts, so only dense runs, which use those, have episodes.
//! In every episode, no lease of a probe may expire, and no member may stop.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_io::sim::{CrashKind, MachineId};
use ringbolt_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};

use super::bare_quorum;
use super::clients;
use super::detection;
use super::options::Fault;
use super::probes::{Bounds, KEY, Probes, VALUE_BYTES};
use super::run::Run;
use super::sickness::{FLUSH_US, narrow};
use crate::sim::oracle::Verdict;
use crate::sim::request::{Failure, Outcome, Request};
use crate::sim::store::Mode;

/// The longest that writes and renewals through a healthy majority may be delayed: two election
/// timeouts for a faulty leader to step down, two for an election, and one for the request.
const LAG_MAX: Duration = Duration::from_secs(5);
/// The longest delay while all members have the same fault, including an election.
const ALL_SICK_LAG_MAX: Duration = Duration::from_secs(20);
/// The longest that renewals may be delayed while a large entry is sent. They wait only for the
/// send buffers.
const LARGE_ENTRY_RENEWAL_LAG_MAX: Duration = Duration::from_millis(1500);

/// Maximum episodes in a run.
const EPISODES_MAX: u32 = 3;
/// The time for late writes and slow operations of earlier faults to end, and for the effects of an
/// episode's own fault to show after it has ended.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a minority of the members has its fault. A stuck member must fall out within this time.
const SICK_TIME: Duration = Duration::from_secs(14);
/// The span of a fault that lasts until its episode heals it.
pub(super) const UNTIL_HEALED: Duration = Duration::from_secs(3600);
/// The size of the values that are put to fill a disk, and the time within which it must be full.
const FILL_VALUE_BYTES: usize = 40_000;
const FILL_TIME_MAX: Duration = Duration::from_secs(60);
/// Replaces [`FILL_VALUE_BYTES`] if one member's disk is being filled while another member has a
/// slow disk. A simulated WAL takes four full-sized values per flush, which is five a second at
/// worst, while the probes send twelve. With full-sized values, the measured delay would only be
/// that of the growing queue.
const SLOW_FILL_VALUE_BYTES: usize = FILL_VALUE_BYTES / 5;
/// The size of a large entry, and the bandwidth of its links: 5 to 10 Mbit/s.
const LARGE_VALUE_BYTES: usize = 1_400_000;
const LARGE_ENTRY_BYTES_PER_S: (u64, u64) = (625_000, 1_250_000);

/// The faults of a minority that the majority must ride out, each with the name of its coverage
/// counter.
pub(super) const MINORITY_EPISODES: [(Fault, &str); 7] = [
    (Fault::SlowDisk, "with-slow-disk"),
    (Fault::HungDisk, "with-hung-disk"),
    (Fault::FullDisk, "with-full-disk"),
    (Fault::SlowLink, "with-slow-link"),
    (Fault::NarrowLink, "with-narrow-link"),
    (Fault::Drift, "with-drift"),
    (Fault::RandomResets, "with-random-resets"),
];
/// Counts the episodes in which the leader ran out of space and was replaced.
pub(super) const FULL_LEADERS: &str = "full-leaders-replaced";
/// Counts the large puts whose follower got a snapshot in place of the entry that it had forwarded.
pub(super) const LARGE_ENTRIES_SKIPPED: &str = "large-entries-skipped";
const DISK_FAULTS: [Fault; 3] = [Fault::SlowDisk, Fault::HungDisk, Fault::FullDisk];

/// The episodes of a run so far.
#[derive(Default)]
pub(super) struct Episodes {
    count: u32,
    /// The time spent in episodes, which does not count towards the run's span.
    pub(super) time: Duration,
    /// The number of leases and puts that probes have used, to make the next ones unique.
    pub(super) leases: i64,
    pub(super) puts: u64,
    /// Describes the current episode, for a failure message.
    pub(super) situation: String,
}

impl Run {
    /// Runs an episode for `fault`: heals the cluster, injects only that fault, and checks that it
    /// stays available. Returns false if this run cannot have such an episode now.
    pub(super) fn episode(&mut self, fault: Fault) -> Result<bool, String> {
        let settings = &self.shared.settings;
        let is_of_disks =
            DISK_FAULTS.contains(&fault) || matches!(fault, Fault::AllSlow | Fault::AllFull);
        // Without pre-vote, any member that misses heartbeats deposes the leader.
        let applies =
            if is_of_disks { settings.setup.mode != Mode::Memory } else { settings.pre_vote };
        let applies = applies && !settings.is_mixed;
        let applies = applies && (fault != Fault::BareQuorum || settings.members == 3);
        if !applies || !settings.is_dense() || self.episodes.count >= EPISODES_MAX {
            return Ok(false);
        }
        let begin = self.world.now();
        self.heal();
        self.run_for(self.paused_until.saturating_sub(begin) + SETTLE_TIME)?;
        self.check_all_serve()?;
        let probes = self.start_probes(&self.current())?;
        let Some(leader) = self.leader() else { return Ok(false) };
        match fault {
            Fault::AllSlow => self.all_slow(probes, leader)?,
            Fault::AllFull => self.all_full(probes, leader)?,
            Fault::LargeEntry => self.large_entry(&probes)?,
            Fault::BareQuorum => bare_quorum::episode(self, probes, leader)?,
            Fault::LostMachine => detection::episode(self, probes)?,
            _ => self.sick_minority(probes, leader, fault)?,
        }
        self.heal();
        self.shared.are_clients_paused.set(false);
        self.episodes.count += 1;
        self.episodes.time += self.world.now() - begin;
        Ok(true)
    }

    pub(super) fn enter(&mut self, situation: String) {
        tracing::info!("episode: {situation}");
        self.episodes.situation = situation;
    }

    /// A minority, which usually includes the leader, gets `fault` and then recovers. The other
    /// members must keep serving.
    fn sick_minority(&mut self, mut probes: Probes, leader: usize, fault: Fault) -> Verdict {
        let mut sick = vec![(if self.rng.coin() { leader } else { self.pick() }, fault)];
        let second = self.pick();
        if self.shared.settings.members >= 5 && second != sick[0].0 {
            let on_disk = DISK_FAULTS[self.rng.index(DISK_FAULTS.len())];
            sick.push((second, if DISK_FAULTS.contains(&fault) { on_disk } else { fault }));
        }
        self.enter(format!("while {sick:?} are sick, and m{leader} led at first"));
        for (node, fault) in &sick {
            self.sicken(*node, *fault, UNTIL_HEALED);
            // Stop probing through a faulty member. Random resets hit all members alike, so then
            // every probe stays.
            if *fault != Fault::RandomResets {
                probes.remove(*node);
            }
        }
        if sick.iter().any(|(_, fault)| *fault == Fault::FullDisk) {
            self.begin_filling(&mut probes);
            if sick.iter().any(|(_, fault)| *fault == Fault::SlowDisk) {
                probes.value_bytes = SLOW_FILL_VALUE_BYTES;
            }
        }
        let bounds = Bounds { write: LAG_MAX, renewal: LAG_MAX };
        self.probe_for(&probes, bounds, SICK_TIME)?;
        // The probes can succeed without the leader's disk, but granting and expiring leases
        // cannot. So a leader with a hung disk must have stepped down.
        let is_safe = self.nodes[leader].member.mode.get() == Mode::Safe;
        if is_safe && sick == [(leader, Fault::HungDisk)] && self.leader() == Some(leader) {
            return Err(self.unavailable("the leader has not yielded"));
        }
        if sick.contains(&(leader, Fault::FullDisk)) && self.leader() != Some(leader) {
            self.shared.count(FULL_LEADERS);
        }
        self.heal();
        probes.value_bytes = VALUE_BYTES;
        self.probe_for(&probes, bounds, SETTLE_TIME)?;
        let counters = MINORITY_EPISODES.iter().filter(|(known, _)| *known == fault);
        counters.for_each(|(_, name)| self.shared.count(name));
        Ok(())
    }

    /// Makes the store grow. The other clients pause, since their compactions would shrink it.
    fn begin_filling(&mut self, probes: &mut Probes) {
        self.shared.are_clients_paused.set(true);
        probes.value_bytes = FILL_VALUE_BYTES;
    }

    /// Every flush of every member takes 800 ms, and then the leader fails. The others must still
    /// complete an election and serve.
    fn all_slow(&mut self, mut probes: Probes, leader: usize) -> Verdict {
        self.enter("while all disks are slow".to_owned());
        for node in self.current() {
            self.change_disk(node, UNTIL_HEALED, |disk| disk.flush_us = Some(FLUSH_US.1));
        }
        let bounds = Bounds { write: ALL_SICK_LAG_MAX, renewal: ALL_SICK_LAG_MAX };
        self.probe_for(&probes, bounds, SETTLE_TIME)?;
        let leader = self.leader().unwrap_or(leader);
        self.enter(format!("while all disks are slow, and the leader m{leader} has failed"));
        probes.remove(leader);
        if self.rng.coin() {
            self.crash(leader, CrashKind::Process, UNTIL_HEALED);
        } else {
            self.isolate(&[leader], UNTIL_HEALED);
        }
        let failed = self.world.now();
        self.probe_until(&probes, bounds, UNTIL_HEALED, || probes.are_served_after(failed))
            .map(drop)
    }

    /// The store grows until all disks, which have the same size, are full. The leader may then be
    /// cut off for a while. There must still be a leader, through which a delete and a compaction
    /// make room for puts again.
    fn all_full(&mut self, mut probes: Probes, leader: usize) -> Verdict {
        self.enter("while all disks fill".to_owned());
        let used = self.current().into_iter().map(|node| self.world.used_bytes(MachineId(node)));
        let capacity = used.max().unwrap_or(0) + self.rng.between((500_000, 1_500_000));
        for node in self.current() {
            self.change_disk(node, UNTIL_HEALED, |disk| disk.capacity_bytes = Some(capacity));
        }
        self.begin_filling(&mut probes);
        let bounds = Bounds { write: Duration::MAX, renewal: ALL_SICK_LAG_MAX };
        if !self.probe_until(&probes, bounds, FILL_TIME_MAX, || probes.are_refused_for_space())? {
            return Err(self.unavailable("puts are not refused for lack of space"));
        }
        let leader = self.leader().unwrap_or(leader);
        if self.rng.coin() {
            self.enter(format!("while all disks are full, and the leader m{leader} was cut off"));
            probes.remove(leader);
            self.isolate(&[leader], LAG_MAX);
        } else {
            self.enter("while all disks are full".to_owned());
        }
        self.probe_for(&probes, bounds, LAG_MAX)?;
        probes.value_bytes = 0;
        let delete = DeleteRangeRequest { key: KEY.into(), ..DeleteRangeRequest::default() };
        self.demand_success(&probes, bounds, &Request::Delete(delete))?;
        let revision = self.shared.history.borrow().oracle.floor();
        let compact = CompactionRequest { revision, physical: false };
        self.demand_success(&probes, bounds, &Request::Compact(compact))?;
        probes.value_bytes = VALUE_BYTES;
        let cleaned = self.world.now();
        match self
            .probe_until(&probes, bounds, ALL_SICK_LAG_MAX, || probes.are_served_after(cleaned))?
        {
            true => Ok(()),
            false => Err(self.unavailable("no write succeeds after a delete and a compaction")),
        }
    }

    /// Repeats a request through random members until it has taken effect.
    fn demand_success(&mut self, probes: &Probes, bounds: Bounds, request: &Request) -> Verdict {
        let (end, has_succeeded) = (self.world.now() + ALL_SICK_LAG_MAX, Rc::new(Cell::new(false)));
        while self.world.now() < end {
            let (node, flag) = (self.pick(), has_succeeded.clone());
            clients::submit(
                &self.shared,
                &self.nodes[node].member,
                request.clone(),
                move |outcome| {
                    if matches!(outcome, Ok(_) | Err(Failure::Refused(Reason::Compacted))) {
                        flag.set(true);
                    }
                },
            );
            if self.probe_until(probes, bounds, SETTLE_TIME, || has_succeeded.get())? {
                return Ok(());
            }
        }
        Err(self.unavailable(&format!("{request:?} fails for {ALL_SICK_LAG_MAX:?}")))
    }

    /// One large put crosses links on which it takes longer than an election timeout. It must
    /// succeed without an election, and lease renewals must not wait for it.
    fn large_entry(&mut self, probes: &Probes) -> Verdict {
        let (through, bytes_per_s) = (self.pick(), self.rng.between(LARGE_ENTRY_BYTES_PER_S));
        self.enter(format!("while a large put through m{through} is sent at {bytes_per_s} B/s"));
        for node in self.current() {
            self.shape_links(node, UNTIL_HEALED, narrow(bytes_per_s));
        }
        let (term, put) = (self.highest_term(), self.unique_put(LARGE_VALUE_BYTES));
        let installed = self.snapshots_installed(through);
        let outcome: Rc<RefCell<Option<Outcome>>> = Rc::default();
        let result = outcome.clone();
        clients::submit(&self.shared, &self.nodes[through].member, put, move |outcome| {
            *result.borrow_mut() = Some(outcome);
        });
        // Other writes queue behind the large entry twice: on its way to the leader, and from there
        // to the followers.
        let transfer = Duration::from_millis(LARGE_VALUE_BYTES as u64 * 1000 / bytes_per_s);
        let bounds = Bounds { write: LAG_MAX + 2 * transfer, renewal: LARGE_ENTRY_RENEWAL_LAG_MAX };
        self.probe_until(probes, bounds, bounds.write, || outcome.borrow().is_some())?;
        self.probe_for(probes, bounds, SETTLE_TIME)?;
        // In memory mode, a leader whose log is smaller than the entry can only send the slower
        // follower a snapshot. That does not tell the follower the result of its put, so the
        // outcome may be unknown.
        let settings = &self.shared.settings;
        let is_skipped = settings.setup.mode == Mode::Memory
            && settings.raft_log_bytes_max < LARGE_VALUE_BYTES as u64
            && self.snapshots_installed(through) > installed;
        match outcome.take().map(Result::err) {
            _ if self.highest_term() != term => Err(self.unavailable("an election was held")),
            Some(None) => Ok(()),
            Some(Some(Failure::Unknown)) if is_skipped => {
                self.shared.count(LARGE_ENTRIES_SKIPPED);
                Ok(())
            }
            failure => {
                Err(self.unavailable(&format!("the put has failed: {:?}", failure.flatten())))
            }
        }
    }

    fn snapshots_installed(&self, node: usize) -> Option<u64> {
        self.nodes[node].member.serving().map(|it| it.replica.status().snapshots_installed)
    }

    pub(super) fn highest_term(&self) -> Option<u64> {
        let processes = self.nodes.iter().filter_map(|node| node.member.serving());
        processes.map(|process| process.replica.status().term).max()
    }
}
