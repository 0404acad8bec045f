//! The `compare` command: gives each selected measure a fresh cluster in every round.

use std::io;
use std::path::Path;

use ringbolt_bench::{
    Contest, Fsync, Product, Profile, Rounds, Run, Turn, catch_interrupts, interrupted,
    sync_file_system,
};

use crate::interrupt::killing_servers_on_interrupt;
use crate::measures::Subject;
use crate::measures::device::Counters;
use crate::options::Options;
use crate::results;
use crate::table::{self, Measure};

/// Runs the measures and publishes their report, also after a failure or Ctrl-C.
pub fn run(options: &Options) -> io::Result<()> {
    let measures = table::select(&options.only).map_err(io::Error::other)?;
    options.report.check()?;
    for measure in &measures {
        check(options, measure)?;
    }
    catch_interrupts()?;
    let rounds = Rounds::prepare(&options.common, true)?;
    let contests: Vec<_> = measures.iter().map(|it| contest(options, &rounds, it)).collect();
    let (mut report, outcome) = killing_servers_on_interrupt(|| rounds.run(&contests))?;
    results::complete(&mut report, &measures, options.values);
    options.report.publish(&report).and(outcome)?;
    match report.targets.iter().filter(|target| !target.is_met).count() {
        missed if missed > 0 && options.strict => {
            Err(io::Error::other(format!("{missed} targets were missed or could not be measured")))
        }
        _ => Ok(()),
    }
}

/// Fails before the first run if a measure lacks a program, or if the flags do not fit it.
fn check(options: &Options, measure: &Measure) -> io::Result<()> {
    let (common, members) = (&options.common, measure.members.count());
    if members == 1 && !common.member_directory.is_empty() {
        let text = format!("\"{}\" has one member; name its disk with --directory", measure.name);
        return Err(io::Error::other(text));
    }
    common.validate(members).map_err(io::Error::other)?;
    measure.products.iter().try_for_each(|product| common.program(*product).map(drop))
}

fn contest<'a>(options: &'a Options, rounds: &'a Rounds, measure: &'a Measure) -> Contest<'a> {
    let turn = |&product: &Product| Turn {
        server: measure.label(product),
        baseline: (product == Product::Ringbolt).then(|| measure.label(Product::Etcd)),
        attempt: Box::new(move || {
            let failed =
                |error: io::Error| Run { error: Some(error.to_string()), ..Run::default() };
            let run = take(options, rounds, measure, product).unwrap_or_else(failed);
            Run { workload: measure.name.to_owned(), ..run }
        }),
    };
    let count = if measure.fills_once { 1 } else { options.common.rounds };
    Contest {
        name: measure.name,
        rounds: count,
        turns: measure.products.iter().map(turn).collect(),
    }
}

/// Starts a cluster, takes the measure on it and removes it.
fn take(
    options: &Options,
    rounds: &Rounds,
    measure: &Measure,
    product: Product,
) -> io::Result<Run> {
    let directory: &Path = rounds.directory().expect("every measure starts servers");
    let (common, is_ours) = (&options.common, product == Product::Ringbolt);
    // etcd has no memory mode, and this is the nearest.
    let fsync =
        if measure.fsync == Fsync::Memory && !is_ours { Fsync::Unsafe } else { measure.fsync };
    let has_http_port = measure.has_tls && !is_ours;
    let profile = Profile { product, fsync, has_http_port, ..Profile::DEFAULT };
    let mut layout = common.layout(&common.program(product)?, directory, measure.members, profile);
    layout.has_tls = measure.has_tls;
    let (own, extra) = match is_ours {
        true => (measure.ringbolt_flags, &common.ringbolt_flag),
        false => (measure.etcd_flags, &common.etcd_flag),
    };
    layout.flags.extend(own.iter().map(|flag| flag.to_string()).chain(extra.clone()));

    sync_file_system(directory)?;
    let device_at_start = Counters::of(directory);
    let (cluster, leader) = rounds.start(layout, product.program())?;
    let version = cluster.members[leader.index].version();
    let stalls = &rounds.stalls;
    let mut subject = Subject { options, stalls, directory, device_at_start, cluster, leader };
    let figures = (measure.take)(&mut subject).map_err(|error| match interrupted() {
        // The servers were killed, so their logs would explain nothing.
        true => io::Error::other("interrupted"),
        false => subject.cluster.explain(&error),
    })?;
    Ok(Run { version, figures, ..Run::default() })
}
