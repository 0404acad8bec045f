//! Scripted accidents: regression tests for the situations in which random runs have found bugs.

use std::time::Duration;

use ringbolt_io::sim::{CrashKind, MachineId};

use super::accidents::founding;
use super::options::{DEFAULT, Options, twin};
use super::run::Run;
use crate::sim::cluster::log;
use crate::sim::oracle::Verdict;
use crate::sim::pace::Pace;
use crate::sim::store::Mode;

fn new_run(seed: u64) -> Run {
    let (modes, pace) = (Some(vec![Mode::Safe]), Some(Pace::Dense));
    Run::new(&Options { seed, modes, pace, accident: None })
}

/// Plays `script` on a cluster of three that serves.
fn play(script: impl FnOnce(&mut Run) -> Verdict) {
    let _warnings = log::collect_warnings();
    let mut run = new_run(0);
    if let Err(failure) = run.found().and_then(|()| script(&mut run)) {
        panic!("{failure}");
    }
}

fn demand_warning(run: &mut Run, machine: usize, parts: &[&str]) -> Verdict {
    run.demand(&format!("m{machine} does not log {parts:?}"), |run| {
        parts.iter().all(|part| run.machines[machine].warned.borrow().1.contains(part))
    })
}

/// One member is an old copy and one is damaged, so the third cannot know that it has every
/// committed entry. All three run, and no leader is ever elected. The intact member must log why,
/// and suggest `--force-new-cluster`, which must then work.
#[test]
fn the_last_intact_member_says_why_it_has_no_leader() {
    play(|run| {
        let replica = |machine| run.shared.process(machine).and_then(|it| it.replica(DEFAULT));
        let [old, damaged] = [0, 1].map(|it| replica(it).expect("it runs").identity().member_id);
        let copy = run.machines[0].volume.copy_to(&mut run.world, 0);
        run.run_for(run.elections(5))?;
        run.stop(1, Duration::ZERO)?;
        let volume = &run.machines[1].volume;
        let wal = volume.wal_directory(DEFAULT, &run.shared.settings);
        let wal = wal.map_or(volume.directory(DEFAULT), |wal| wal.path);
        for name in run.world.list(MachineId(1), &wal).iter().filter(|it| it.ends_with(".wal")) {
            run.world.make_file(MachineId(1), &wal.join(name), b"");
        }
        run.mount(copy)?;
        let voters = format!("missing=\"{damaged}\" recovering=\"{old}\"");
        demand_warning(run, 2, &["no leader is elected", &voters, "--force-new-cluster"])?;
        let kept = run.states_of(2);
        run.roster = vec![2];
        run.retire_outsiders()?;
        run.force_survivor(2)?;
        run.grow_and_verify(1, kept)?;
        run.grow_and_verify(3, kept)
    });
}

/// The second keyspace has no quorum, so it cannot add a new member. That member must warn that the
/// keyspace has not started, and join once the quorum is back.
#[test]
fn a_keyspace_that_cannot_join_says_so() {
    play(|run| {
        for machine in [1, 2] {
            run.machines[machine].flags.keyspaces = 1;
            run.restart(machine)?;
        }
        let joiner = run.add_member(true, false)?.expect("there are no faults");
        demand_warning(run, joiner, &["this keyspace has not started", "events"])?;
        run.undo()?;
        run.finish_join(joiner, false).map(drop)
    });
}

/// A copy that lacks entries becomes the member by `member update`. It still lists its old URL, so
/// the peers refuse its dials. They must tell it over their own dials that it lacks entries, or it
/// would never recover.
#[test]
fn a_copy_recovers_after_member_update() {
    play(|run| {
        run.adopt_copy(0)?;
        run.verify("the copy does not serve", run.states_of(1))
    });
}

/// A copy whose dials of the original's URL reach itself must get no peer connection, even if it is
/// the first to contact a peer that has just started.
#[test]
fn a_clone_that_reaches_itself_gets_no_link() {
    play(|run| {
        let clone = run.copy_to_twin(0);
        run.start_beside(clone, true)
    });
}

#[test]
fn an_original_that_was_cut_off_displaces_its_copy() {
    play(|run| (0..3).try_for_each(|machine| run.displace_copy(machine, true)));
}

/// In memory mode, a restarted member needs a snapshot. It must get one even at a new address,
/// which differs from the URL in the member list.
#[test]
fn a_member_at_a_new_address_gets_a_snapshot() -> Verdict {
    let _warnings = log::collect_warnings();
    let (modes, pace) = (Some(vec![Mode::Memory]), Some(Pace::Dense));
    let new = |seed| Run::new(&Options { seed, modes: modes.clone(), pace, accident: None });
    let has_short_log = |run: &Run| run.shared.settings.raft_log_bytes_max <= 2048;
    let mut run = (0..).map(new).find(has_short_log).expect("a seed draws it");
    run.found()?;
    run.run_for(run.elections(30))?;
    run.move_volumes(&[0])?;
    run.machines[twin(0)].flags.advertises_twin = false;
    run.demand("the moved member does not serve", |run| {
        let replica = run.shared.process(twin(0)).and_then(|it| it.serving(DEFAULT));
        replica.is_some_and(|it| it.status().snapshots_installed > 0)
    })
}

#[test]
fn a_quorum_serves_with_two_new_addresses() {
    play(|run| {
        run.move_stopped(&[0, 1], "two-moved-before-update")?;
        run.verify("the moved members do not serve", run.states_of(2))
    });
}

/// `member update` returns before the second keyspace has made the change too. If all members then
/// move, that keyspace must find its peers at the URLs of `default`, instead of dialing the old
/// URLs for ever.
#[test]
fn a_keyspace_finds_its_peers_at_the_urls_of_default() {
    play(|run| {
        let kept = run.states_of(0);
        for machine in 0..3 {
            run.machines[machine].flags.keyspaces = 1;
            run.restart(machine)?;
        }
        run.run_for(run.elections(10))?;
        run.move_running(&[0, 1, 2], "moved-all")?;
        run.undo()?;
        run.verify("the moved cluster does not serve", kept)
    });
}

/// A single member with a separate WAL directory must sync the directory entry of its keyspace
/// directory too, so that it starts again after a power cut.
#[test]
fn a_keyspace_directory_apart_from_its_wal_survives_a_power_cut() -> Verdict {
    let _warnings = log::collect_warnings();
    let runs = (0..).map(new_run).filter(|run| run.shared.settings.has_wal_directory == [true; 2]);
    runs.take(4).try_for_each(|mut run| {
        run.roster = vec![0];
        run.deploy(0, founding(&[0]))?;
        run.verify("it does not start", Default::default())?;
        run.crash(0, CrashKind::Power, Duration::ZERO)?;
        run.verify("it does not start again", run.states_of(0))
    })
}
