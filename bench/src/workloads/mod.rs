//! The workloads that run against any etcd v3 server. Their names and flags are those of etcd's
//! `benchmark`.

mod data;
mod lease;
mod options;
mod put;
mod range;
pub mod replay;
mod script;
mod sweep;
mod txn;
mod watch;
mod watchers;

use std::collections::BTreeMap;
use std::io;

use clap::{Args, Command, FromArgMatches, Subcommand};
use serde::Serialize;

use crate::client::Target;
use crate::driver::pacing::{self, Requests, Tag};
use crate::driver::{Estimate, Keys, Pool, guard};
use crate::kube;
use crate::report::model::{Run, TRANSPORT};
use crate::server::shortage;
use crate::tail;
use crate::values::{self, Kind};
use options::{Amount, Flags, LoadOptions, PutAmount};

/// A workload with its flags.
#[derive(Clone, Debug, Subcommand)]
pub enum Workload {
    /// Measures puts.
    Put(Flags<put::Options>),
    /// Measures reads of a key or a range of keys.
    Range(Flags<range::Options>),
    /// Measures transactions of puts.
    TxnPut(Flags<txn::PutOptions>),
    /// Measures a mix of transactions with a put and transactions with a range read.
    TxnMixed(Flags<txn::MixedOptions>),
    /// Measures the delivery of events to many watchers of several keys.
    Watch(Flags<watch::Options, PutAmount>),
    /// Measures the time from a put to its event, for watchers of one key.
    #[command(mut_arg("put_rate", |flag| flag.default_value("100")))]
    WatchLatency(Flags<watch::LatencyOptions, PutAmount>),
    /// Measures lease renewals.
    LeaseKeepalive(Flags<lease::Options>),
    /// Sends the traffic of a Kubernetes cluster, or finds the largest that a server holds.
    Kube(kube::Options),
    /// Measures a quiet client's slowest calls during lists, snapshots, compactions and other jobs.
    Tail(tail::Options),
    /// Plays the writes of a recording, or finds the highest speed at which a server holds them.
    Replay(replay::Options),
    /// Runs a program that sends its own load, and reports the latencies that it prints.
    #[command(hide = true)]
    Script(script::Options),
}

impl Workload {
    /// Reads a subcommand and its flags, separated by spaces.
    pub fn parse(line: &str) -> io::Result<Workload> {
        let command = Workload::augment_subcommands(Command::new("compare").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace());
        matches.and_then(|matches| Workload::from_arg_matches(&matches)).map_err(io::Error::other)
    }

    /// Returns the name of the subcommand.
    pub fn name(&self) -> &'static str {
        match self {
            Workload::Put(_) => "put",
            Workload::Range(_) => "range",
            Workload::TxnPut(_) => "txn-put",
            Workload::TxnMixed(_) => "txn-mixed",
            Workload::Watch(_) => "watch",
            Workload::WatchLatency(_) => "watch-latency",
            Workload::LeaseKeepalive(_) => "lease-keepalive",
            Workload::Kube(_) => "kube",
            Workload::Tail(_) => crate::report::jobs::WORKLOAD,
            Workload::Replay(_) => "replay",
            Workload::Script(_) => "script",
        }
    }

    /// Returns the expected time of one run.
    pub fn estimate(&self) -> Estimate {
        match self {
            Workload::Put(flags) => flags.estimate(),
            Workload::Range(flags) => flags.estimate(),
            Workload::TxnPut(flags) => flags.estimate(),
            Workload::TxnMixed(flags) => flags.estimate(),
            Workload::Watch(flags) => flags.estimate(),
            Workload::WatchLatency(flags) => flags.estimate(),
            Workload::LeaseKeepalive(flags) => flags.estimate(),
            Workload::Kube(options) => options.estimate(),
            Workload::Tail(options) => options.estimate(),
            Workload::Replay(options) => options.estimate(),
            Workload::Script(_) => Estimate::UNKNOWN,
        }
    }

    /// Returns the rate that the first operation cannot exceed, if a flag sets one. A put can cause
    /// many events, so the rate of a watch workload is no such bound.
    pub fn offered_rate(&self) -> Option<u32> {
        match self {
            Workload::Put(flags) => flags.rate(),
            Workload::Range(flags) => flags.rate(),
            Workload::TxnPut(flags) => flags.rate(),
            Workload::TxnMixed(flags) => flags.rate(),
            Workload::LeaseKeepalive(flags) => flags.rate(),
            _ => None,
        }
    }

    /// Like [`Workload::run`], on a server that the user runs. It does not fill that server.
    pub fn run_guarded(&self, target: &Target) -> Run {
        let mut target = target.clone();
        shortage::watch_if_local(&mut target);
        match self {
            Workload::Range(_) => self.run(&target),
            _ => guard::guarding(&target, || self.run(&target)),
        }
    }

    /// Prepares, measures and cleans up. A failure is in [`Run::error`], with the figures so far.
    pub fn run(&self, target: &Target) -> Run {
        let status = target.connect(0).map(drop);
        // Ask for the version now, because after the run the server may be too busy to tell.
        let version = status.as_ref().ok().and_then(|()| crate::driver::version(target));
        let name = self.name();
        let mut run = match (&status, self) {
            (Err(error), _) => Run { error: Some(error.to_string()), ..Run::default() },
            (_, Workload::Put(flags)) => measure(name, flags, target),
            (_, Workload::Range(flags)) => measure(name, flags, target),
            (_, Workload::TxnPut(flags)) => measure(name, flags, target),
            (_, Workload::TxnMixed(flags)) => measure(name, flags, target),
            (_, Workload::Watch(flags)) => measure(name, flags, target),
            (_, Workload::WatchLatency(flags)) => measure(name, flags, target),
            (_, Workload::LeaseKeepalive(flags)) => measure(name, flags, target),
            (_, Workload::Kube(options)) => kube::run(options, target),
            (_, Workload::Tail(options)) => tail::run(options, target),
            (_, Workload::Replay(options)) => replay::run(options, target),
            (_, Workload::Script(options)) => script::run(options, target),
        };
        if matches!(self, Workload::Range(_)) && target.is_own && status.is_ok() {
            run.parameters.insert(values::PARAMETER.to_owned(), Kind::Random.to_string());
        }
        if status.is_ok() {
            run.parameters.insert(TRANSPORT.to_owned(), target.transport());
        }
        Run { server: target.label(), version, workload: name.to_owned(), ..run }
    }
}

/// Says why a run counts as failed, if it does.
pub fn failure(run: &Run) -> Option<String> {
    run.error.clone().or_else(|| {
        run.operations.iter().find_map(|operation| {
            let (status, first) = operation.errors.first_key_value()?;
            let count: u64 = operation.errors.values().map(|failures| failures.count).sum();
            Some(format!("{count} of \"{}\" failed; {status}: {}", operation.name, first.message))
        })
    })
}

/// The own flags of a workload that sends one kind of request after another. Their serialized form
/// is the parameters in the report.
trait Plan: Args + Serialize {
    /// False if there are no keys to remove afterwards.
    const WRITES_KEYS: bool = true;

    /// Checks the flags, and does on the server what comes before the measurement.
    fn prepare(&self, setup: Setup) -> io::Result<Box<dyn Requests>>;
}

/// What a workload prepares with.
struct Setup<'a> {
    target: &'a Target,
    load: &'a LoadOptions,
    keys: &'a Keys,
    pool: &'a mut Pool<Tag>,
    /// Receives warnings and figures.
    run: &'a mut Run,
}

fn measure<P: Plan, A: Args + Copy + Into<Amount>>(
    name: &str,
    flags: &Flags<P, A>,
    target: &Target,
) -> Run {
    let (Flags { plan, load, .. }, amount) = (flags, flags.amount.into());
    let pacing = load.pacing(amount);
    let keys = Keys::new(&load.keys, target);
    let mut early = Run { warnings: load.warnings(amount), ..Run::default() };
    let failed = |error: io::Error| Run { error: Some(error.to_string()), ..Run::default() };
    let mut run = Pool::open(target, usize::from(load.conns)).map_or_else(failed, |mut pool| {
        let setup = Setup { target, load, keys: &keys, pool: &mut pool, run: &mut early };
        let mut run = plan.prepare(setup).map_or_else(failed, |mut requests| {
            let mut run = match load.sweep_p99() {
                Some(p99) => sweep::run(target, &keys, &mut pool, &mut *requests, pacing, p99),
                None => pacing::measure(target, name, &mut pool, &mut *requests, pacing).run,
            };
            if let Err(error) = requests.conclude(target, &mut run) {
                run.error.get_or_insert(error.to_string());
            }
            run
        });
        drop(pool);
        if P::WRITES_KEYS {
            keys.remove(target, &mut run);
        }
        run
    });
    run.warnings.append(&mut early.warnings);
    run.figures.append(&mut early.figures);
    run.parameters = parameters(plan);
    run.parameters.extend(load.parameters(pacing));
    run
}

fn parameters(plan: &impl Serialize) -> BTreeMap<String, String> {
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(plan) else {
        unreachable!("flags are a structure of plain values");
    };
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
    let text = |value: serde_json::Value| value.as_str().map_or(value.to_string(), str::to_owned);
    fields.map(|(name, value)| (name, text(value))).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_estimate_follows_the_flags() {
        let range =
            |least, most| Estimate::between(Duration::from_secs(least), Duration::from_secs(most));
        for (line, expected) in [
            ("put", Estimate::UNKNOWN),
            ("put --rate 100", range(100, 100)),
            ("put --rate 100 --duration 1m", range(60, 60)),
            ("put --rate 100 --duration 1m --total 500", range(5, 5)),
            ("range k --duration 1m --total 500", range(0, 60)),
            ("watch-latency", range(10, 10)),
            ("put --sweep", range(24, 60)),
            ("kube --nodes 500 --pods 0 --events 0", range(31, 31) + Estimate::of_fill(1000)),
            ("kube --search --warm-up 1m", range(60, 300)),
            ("kube --sustain 10m --sustain-trials 2", range(610, 240 + 1220)),
        ] {
            assert_eq!(Workload::parse(line).expect("valid").estimate(), expected, "{line}");
        }
    }
}
