//! A bit flips in the last write of a killed member, which a client has seen acknowledged.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::sim::{Damage, MachineId, World};

use super::cluster::Cluster;
use super::harness::{Harness, config, put, put_revision, value};
use super::offline::paths;
use crate::replica::{Mode, Replica};
use crate::store::OfflineStore;
use crate::wal::BLOCK_BYTES;

const SECOND: Duration = Duration::from_secs(1);
const VALUE: &str = "the value of the last write";

/// The part of the last batch that is damaged.
#[derive(Clone, Copy, Debug)]
enum Part {
    Header,
    Value,
}

fn flip(world: &mut World, machine: MachineId, part: Part) {
    let names = world.list(machine, Path::new("/data"));
    let found = names.iter().filter(|name| name.ends_with(".wal")).find_map(|name| {
        let path = Path::new("/data").join(name);
        let bytes = world.read_file(machine, &path)?;
        Some((path, bytes.windows(VALUE.len()).position(|it| it == VALUE.as_bytes())?))
    });
    let (path, at) = found.expect("the value is in a segment");
    let at = match part {
        Part::Header => at - at % BLOCK_BYTES + 72,
        Part::Value => at,
    };
    assert!(world.damage(machine, &path, at as u64, Damage::FlipBit(0)));
}

#[test]
fn a_single_member_fences_once() {
    for part in [Part::Header, Part::Value] {
        let mut harness = Harness::new(1);
        let seen = harness.run(|io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            put_revision(&replica.propose(put("last", VALUE)).await)
        });
        flip(&mut harness.world, harness.machine, part);
        let [first, second] = [(); 2].map(|()| {
            harness.run(|io| async move {
                let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
                (replica.status().compacted, replica.status().revision)
            })
        });
        assert!(first.0 > seen.next(), "{part:?}: a watcher must list again");
        assert_eq!(first, second);
    }
}

/// A snapshot of this directory lacks the write, so its user must be told. The start still fences.
#[test]
fn an_offline_reader_learns_of_the_loss() {
    let mut harness = Harness::new(1);
    let seen = harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        put_revision(&replica.propose(put("last", VALUE)).await)
    });
    flip(&mut harness.world, harness.machine, Part::Value);
    harness.run(move |io| async move {
        assert!(OfflineStore::read(&io, &paths()).await.expect("it is read").may_have_lost);
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        assert!(replica.status().compacted > seen);
    });
}

/// Commits the put on the leader and one follower only. Then kills both, damages the follower's
/// copy and starts it again. Returns the leader, that follower and the other one.
fn damage_one_of_two_copies(part: Part) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, holder, behind] = cluster.roles();
    cluster.isolate(behind, true);
    // Its connections must time out, or they would deliver the entry later.
    cluster.world.run_for(10 * SECOND);
    put_revision(&cluster.propose(leader, put("last", VALUE)));
    cluster.kill(leader);
    cluster.kill(holder);
    flip(&mut cluster.world, MachineId(holder), part);
    cluster.isolate(behind, false);
    cluster.start(holder);
    (cluster, [leader, holder, behind])
}

#[test]
fn a_damaged_member_helps_nobody_to_overwrite_the_intact_copy() {
    for part in [Part::Header, Part::Value] {
        let (mut cluster, [leader, holder, _]) = damage_one_of_two_copies(part);
        cluster.world.run_for(10 * SECOND);
        cluster.kill(holder);
        cluster.start(holder);
        cluster.world.run_for(10 * SECOND);
        cluster.start(leader);
        cluster.wait_until_ready();
        cluster.world.run_for(2 * SECOND);
        for replica in (0..3).map(|member| cluster.replica(member)) {
            assert_eq!(value(&replica, "last").as_deref(), Some(VALUE), "{part:?}");
            assert!(replica.status().compacted.0 <= 0, "nothing is lost, so there is no fence");
        }
    }
}

#[test]
fn a_damaged_member_and_the_intact_copy_need_no_third_voter() {
    let (mut cluster, [leader, holder, behind]) = damage_one_of_two_copies(Part::Value);
    cluster.kill(behind);
    cluster.start(leader);
    cluster.world.run_for(10 * SECOND);
    assert_eq!(value(&cluster.replica(holder), "last").as_deref(), Some(VALUE));
}
