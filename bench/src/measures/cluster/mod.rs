//! `compare --members 3`: measures a three-member cluster of each server, with default timeouts and
//! full durability. All members and the client share this machine.

mod failover;
mod join;
mod sick_leader;
mod throughput;

use std::io;
use std::time::Instant;

use crate::driver::Estimate;
use crate::measures::on_request;
use crate::measures::results::Results;
use crate::measures::setup::Setup;

/// A group of measures that starts its own clusters and adds its figures to the results.
type Part = fn(&Setup, &mut Results) -> io::Result<()>;

const PARTS: [(&str, Part); 4] = [
    ("failover", failover::measure),
    ("leader's disk", sick_leader::measure),
    ("throughput", throughput::measure),
    ("join", join::measure),
];

/// Returns the expected time of the selected measures.
pub fn estimate(setup: &Setup) -> Estimate {
    let parts = [failover::estimate, sick_leader::estimate, throughput::estimate, join::estimate];
    parts.into_iter().map(|estimate| estimate(setup)).sum::<Estimate>()
        + on_request::estimate(setup)
}

/// Runs the selected measures. If one group of measures fails, the others still run.
pub fn run(setup: &Setup, results: &mut Results) -> io::Result<()> {
    let mut failed = Vec::new();
    for (name, measure) in PARTS {
        let (begin, rows_before) = (Instant::now(), results.row_count());
        if let Err(error) = measure(setup, results) {
            eprintln!("{name}: {error}");
            failed.push(name);
        } else if results.row_count() > rows_before {
            eprintln!("{name}: measured in {:.1} s", begin.elapsed().as_secs_f64());
        }
    }
    let requested = on_request::measure(setup, results);
    if !failed.is_empty() {
        return Err(io::Error::other(format!("could not measure {}", failed.join(", "))));
    }
    requested?;
    if results.row_count() == 0 {
        return Err(io::Error::other("nothing was measured: check --only (see --help)"));
    }
    Ok(())
}
