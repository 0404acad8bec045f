//! Runs the fixed measures of etcd and Ringbolt, and publishes their figures.

use std::io;

use super::options::Arguments;
use super::plan::program;
use crate::driver::killing_servers_on_interrupt;
use crate::measures::results::{Results, check_targets};
use crate::measures::setup::Setup;
use crate::measures::{cluster, one_member, security};
use crate::probe;
use crate::report::model::BUSIEST_NOTE;
use crate::server::cluster::Members;
use crate::server::product::Product;
use crate::server::scratch::Scratch;
use crate::values;

/// Runs the measures that the options select.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    let options = &arguments.options;
    super::warn(&arguments.without_effect(&[Product::Etcd, Product::Ringbolt]));
    let (etcd, ours) = (program(options, Product::Etcd)?, program(options, Product::Ringbolt)?);
    let scratch = Scratch::create(&options.directory)?;
    let members = options.members[0];
    let setup = Setup {
        etcd,
        ours,
        directory: scratch.path().to_owned(),
        disks: arguments.disks().to_vec(),
        port: options.port,
        members: members.count(),
        tls: options.tls,
        etcd_separate_http: options.etcd_separate_http,
        flags: [Product::Etcd, Product::Ringbolt].map(|it| options.flags_of(it).to_vec()),
        rounds: options.rounds,
        stalls: arguments.watch_stalls(Some(scratch.path()))?,
        options: options.fixed.clone(),
    };
    let estimate = match members {
        _ if setup.tls || setup.options.auth => security::estimate(&setup),
        Members::One => one_member::estimate(&setup),
        Members::Three => cluster::estimate(&setup),
    };
    estimate.announce("The fixed measures");
    let mut results = Results::default();
    let outcome = killing_servers_on_interrupt(|| {
        results.versions = [false, true].map(|is_ours| setup.version(is_ours));
        match members {
            _ if setup.tls || setup.options.auth => security::run(&setup, &mut results),
            Members::One => one_member::run(&setup, &mut results),
            Members::Three => cluster::run(&setup, &mut results),
        }
    });
    // The labels leave out the fsync mode. A row that uses another mode says so in its name.
    let label = |product| format!("{product}, {members}");
    let mut report = results.into_report(&label(Product::Etcd), &label(Product::Ringbolt));
    if report.runs.is_empty() && report.warnings.is_empty() {
        return outcome;
    }
    for run in &mut report.runs {
        run.parameters.insert(values::PARAMETER.to_owned(), setup.describe_values());
    }
    report.warnings.extend(setup.stalls.warnings());
    report.warnings.extend(probe::drift_warnings(&report.probes));
    report.warnings.extend([BUSIEST_NOTE, super::UNEQUAL_RATES_NOTE].map(str::to_owned));
    report.error = outcome.as_ref().err().map(ToString::to_string);
    report.warnings.extend(report.error.clone());
    let outcome = outcome.and_then(|()| check_targets(&report, setup.options.strict));
    match (options.report.publish(&report), outcome) {
        (Err(first), Err(second)) => Err(io::Error::other(format!("{first}; {second}"))),
        (written, outcome) => written.and(outcome),
    }
}
