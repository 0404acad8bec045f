//! The first start of a restored cluster, whose leader moves the term and the revision ahead.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::WallTime;
use ringbolt_io::sim::{CrashKind, MachineId};

use super::cluster::Cluster;
use super::harness::{put, value};
use super::offline::{converted, paths};
use crate::limits::{CLOCK_EPOCH_S, CLOCK_REVISIONS_PER_S};
use crate::replica::Mode;
use crate::state::{Member, Members};
use crate::store::{Jump, clock_revision};
use crate::types::MemberId;

const SECOND: Duration = Duration::from_secs(1);
const YEAR_NS: i64 = 365 * 24 * 60 * 60 * 1_000_000_000;

/// Three restored members that have not started. Their clocks are a year past the epoch.
fn restored() -> Cluster {
    let mut cluster = Cluster::stopped(Mode::Safe);
    let urls = cluster.configs.iter().map(|config| config.peer_urls.clone());
    let members = Members::of((1..).zip(urls).map(|(id, urls)| Member::new(MemberId(id), urls)));
    for machine in (0..3).map(MachineId) {
        let mut store = converted(&members, machine.0 as u64 + 1, &[(2, put("a", "1"))], 1);
        store.state.restart_with(members.clone());
        let is_written = Rc::new(Cell::new(false));
        let done = is_written.clone();
        cluster.world.start(machine, move |io| {
            let own = io.clone();
            io.spawn("restore", async move {
                done.set(store.write(&own, &paths(), |_| ()).await.is_ok());
            });
        });
        assert!(cluster.world.run_until(60 * SECOND, |_| is_written.get()));
        cluster.world.crash(machine, CrashKind::Process);
        let marker = paths().directory.join(Jump::TermAndRevision.file());
        cluster.world.make_file(machine, &marker, b"");
        cluster.world.jump_wall(machine, 2 * YEAR_NS);
    }
    cluster
}

fn assert_has_jumped(cluster: &Cluster, member: usize) {
    let now = WallTime(CLOCK_EPOCH_S * 1_000_000_000 + YEAR_NS.cast_unsigned());
    let (replica, lowest) = (cluster.replica(member), clock_revision(now).0);
    let mvcc = &replica.state().mvcc;
    assert!((lowest..lowest + 200 * CLOCK_REVISIONS_PER_S).contains(&mvcc.revision().0));
    assert_eq!(mvcc.compacted(), mvcc.revision());
    assert!(replica.status().term > 1_000_000_000);
    assert_eq!(value(&replica, "a").as_deref(), Some("1"));
}

#[test]
fn a_member_that_starts_late_gets_the_same_revision_and_deposes_no_leader() {
    let mut cluster = restored();
    (0..2).for_each(|member| cluster.start(member));
    cluster.world.run_for(30 * SECOND);
    let (term, revision) = (cluster.replica(0).status().term, cluster.replica(0).state().fenced);
    cluster.world.jump_wall(MachineId(2), YEAR_NS);
    cluster.start(2);
    cluster.wait_until_ready();
    cluster.world.run_for(5 * SECOND);
    for member in 0..3 {
        assert_has_jumped(&cluster, member);
        let replica = cluster.replica(member);
        assert_eq!((replica.status().term, replica.state().mvcc.revision()), (term, revision));
        let files = cluster.world.list(MachineId(member), &paths().directory);
        assert!(!files.iter().any(|name| name.contains("restored")), "{files:?}");
    }
}

#[test]
fn no_member_serves_before_the_jump_whenever_the_first_start_is_interrupted() {
    for step in 0.. {
        let mut cluster = restored();
        (0..3).for_each(|member| cluster.start(member));
        cluster.world.run_for(step * Duration::from_millis(23));
        let ready = Vec::from_iter((0..3).filter(|member| cluster.is_ready(*member)));
        ready.iter().for_each(|member| assert_has_jumped(&cluster, *member));
        (0..3).for_each(|member| cluster.kill(member));
        (0..3).for_each(|member| cluster.start(member));
        cluster.wait_until_ready();
        (0..3).for_each(|member| assert_has_jumped(&cluster, member));
        if ready.len() == 3 {
            return;
        }
    }
}
