//! Measures the time without an acknowledged write when the leader's disk hangs or fills, with the
//! client of `failover`.
//!
//! Each trial has a fresh cluster, and each member a volume of its own, so the fault hits whichever
//! member was elected. Logs and sockets are not on the volumes.

use std::io;
use std::time::Duration;

use super::failover::{Writer, add_gaps};
use crate::driver::Estimate;
use crate::driver::float;
use crate::limits::{SICK_LEADER_TAIL, SICK_LEADER_WARM_UP};
use crate::load::VALUE_BYTES;
use crate::measures::POD_BYTES;
use crate::measures::results::{Results, plain};
use crate::measures::setup::Setup;
use crate::server::Server;
use crate::server::cluster::Cluster;
use crate::server::volume::{DiskFault, Volume};

/// The name, the fault and the size of the values. Both servers preallocate their WAL, so a full
/// disk shows within the time limit only with large values.
const FAULTS: [(&str, DiskFault, usize); 2] = [
    ("leader's disk hung", DiskFault::Hang, VALUE_BYTES),
    ("leader's disk full", DiskFault::Fill, POD_BYTES),
];

/// The time is unknown, because the servers decide how long a leader with a failed disk stays in
/// office.
pub fn estimate(setup: &Setup) -> Estimate {
    let faults = FAULTS.iter().filter(|(name, ..)| setup.is_selected_explicitly(name)).count();
    Estimate::UNKNOWN.times(faults)
}

/// The result of a trial.
struct Outage {
    longest_gap: Duration,
    has_new_leader: bool,
}

/// Runs the trials of each selected fault on both servers alternately.
pub fn measure(setup: &Setup, results: &mut Results) -> io::Result<()> {
    for (name, fault, value_bytes) in FAULTS {
        if !setup.is_selected_explicitly(name) || setup.options.trials == 0 {
            continue;
        }
        if !rustix::process::geteuid().is_root() {
            eprintln!("{name}: skipped, because mounting file systems needs root");
            add_gaps(results, name, true, &[]);
            continue;
        }
        let mut outages = [(false, Vec::new()), (true, Vec::new())];
        for _ in 0..setup.options.trials {
            for (is_ours, outages) in &mut outages {
                let mut layout = setup.layout(*is_ours);
                layout.profile.is_isolated = true;
                let mut cluster = Cluster::new(layout)?;
                let outage = trial(&mut cluster, fault, value_bytes);
                outages.push(outage.map_err(|error| cluster.explain(&error))?);
            }
        }
        for (is_ours, outages) in outages {
            let gaps_ms = outages.iter().map(|outage| outage.longest_gap.as_secs_f64() * 1e3);
            add_gaps(results, name, is_ours, &gaps_ms.collect::<Vec<_>>());
            let stuck = outages.iter().filter(|outage| !outage.has_new_leader).count();
            let figure = plain("trials without a new leader", float(stuck as u64));
            results.add_all(name, is_ours, [figure]);
        }
    }
    Ok(())
}

/// Starts the members on volumes, and makes the leader's fail under load.
fn trial(cluster: &mut Cluster, fault: DiskFault, value_bytes: usize) -> io::Result<Outage> {
    let volumes = cluster.members.iter().map(|member| Volume::mount(member.directory(), fault));
    let mut volumes = volumes.collect::<io::Result<Vec<_>>>()?;
    cluster.members.iter_mut().try_for_each(Server::spawn)?;
    let leader = cluster.wait_for_leader()?;
    let mut writer = Writer::warmed_up(cluster, leader, value_bytes, SICK_LEADER_WARM_UP)?;

    volumes[leader.index].fail()?;
    let has_new_leader = writer.write_past_term(leader.term)?;
    if has_new_leader {
        writer.write_for(SICK_LEADER_TAIL)?;
    }
    volumes[leader.index].wait_until_failed()?;
    Ok(Outage { longest_gap: writer.longest_gap(), has_new_leader })
}
