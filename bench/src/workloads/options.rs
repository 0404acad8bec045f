//! The flags that set the size and the pace of a load.

use std::time::Duration;

use clap::{Args, value_parser};
use ringbolt_connect::quantity::duration_text;

use crate::driver::pacing::{Pacing, WhenBehind};
use crate::driver::{Estimate, KeyOptions};
use crate::flags;
use crate::limits::OPEN_LOOP_CLIENTS;

const SWEEP_STEP_DEFAULT: Duration = Duration::from_secs(3);
/// A step of a sweep lasts this many times its p99 limit. A server that keeps the limit is then at
/// most 5 % behind at the step's end.
pub const SWEEP_STEP_P99S: u32 = 20;
/// A sweep usually needs between so many steps.
const SWEEP_STEPS: (usize, usize) = (8, 20);

/// The flags of a workload: its own, the amount under the names that `A` gives it, and the load.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Flags<P: Args, A: Args = Amount> {
    #[command(flatten)]
    pub plan: P,
    #[command(flatten)]
    pub amount: A,
    #[command(flatten)]
    pub load: LoadOptions,
}

/// The flags of every workload of etcd's `benchmark`, and ours that go with them.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct LoadOptions {
    /// Number of connections.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    pub conns: u16,
    /// The most requests in flight, over all connections [default: 1, or with a rate 10000].
    #[arg(long, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub clients: Option<u32>,
    /// Sends requests for this long, such as 30s, instead of the default number of them. With
    /// --sweep, the length of each step, by default 3s or 20 times --p99.
    #[arg(long, value_parser = flags::positive_duration)]
    duration: Option<Duration>,
    /// Finds, to within 10 %, the highest rate at which the p99 latency is within --p99. It begins
    /// at the given rate, or at 1000.
    #[arg(long, visible_alias = "search")]
    sweep: bool,
    /// The highest p99 latency that a step of --sweep may have. Implies --sweep [default: 10ms].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    p99: Option<Duration>,
    #[command(flatten)]
    pub keys: KeyOptions,
}

/// `--rate` and `--total`.
#[derive(Clone, Copy, Debug, Args)]
#[group(skip)]
pub struct Amount {
    /// Requests per second. The loop is then open: latency counts from the time at which a request
    /// was due. With 0, each client sends a request as soon as it has a response.
    #[arg(long, default_value_t = 0)]
    pub rate: u32,
    /// Number of requests [default: 10000, or with --duration no limit].
    #[arg(long)]
    pub total: Option<u64>,
    #[arg(skip = 10_000u64)]
    pub total_default: u64,
}

/// The same flags as the watch workloads call them.
#[derive(Clone, Copy, Debug, Args)]
#[group(skip)]
pub struct PutAmount {
    /// Puts per second, in an open loop. With 0, each client puts as soon as it has a response.
    #[arg(long, default_value_t = 0, visible_alias = "rate")]
    put_rate: u32,
    /// Number of puts [default: 1000, or with --duration no limit].
    #[arg(long, visible_alias = "total")]
    put_total: Option<u64>,
}

impl From<PutAmount> for Amount {
    fn from(PutAmount { put_rate, put_total }: PutAmount) -> Amount {
        Amount { rate: put_rate, total: put_total, total_default: 1000 }
    }
}

impl<P: Args, A: Args + Copy + Into<Amount>> Flags<P, A> {
    /// Returns the set rate, unless a sweep only begins with it.
    pub fn rate(&self) -> Option<u32> {
        self.load.pacing(self.amount.into()).rate.filter(|_| self.load.sweep_p99().is_none())
    }

    /// Returns the expected time of a run.
    pub fn estimate(&self) -> Estimate {
        let Pacing { rate, total, duration, .. } = self.load.pacing(self.amount.into());
        match duration.filter(|_| self.load.sweep_p99().is_some()) {
            Some(step) => Estimate::exactly(step).repeated(SWEEP_STEPS.0, SWEEP_STEPS.1),
            None => Estimate::of_requests(duration, (total < u64::MAX).then_some(total), rate),
        }
    }
}

impl LoadOptions {
    /// Returns the latency that a sweep must keep, if there is to be one.
    pub fn sweep_p99(&self) -> Option<Duration> {
        self.p99.or(self.sweep.then_some(Duration::from_millis(10)))
    }

    /// Combines the flags. A sweep replaces the rate in each step.
    pub fn pacing(&self, amount: Amount) -> Pacing {
        let is_sweep = self.sweep_p99().is_some();
        let rate = Some(amount.rate).filter(|rate| *rate > 0);
        let step = self.sweep_p99().map(|p99| SWEEP_STEP_DEFAULT.max(SWEEP_STEP_P99S * p99));
        let duration = self.duration.or(step);
        let clients = if rate.is_some() || is_sweep { OPEN_LOOP_CLIENTS } else { 1 };
        let total = if duration.is_some() { u64::MAX } else { amount.total_default };
        Pacing {
            connections: self.conns.into(),
            clients: self.clients.unwrap_or(clients) as usize,
            rate,
            total: amount.total.filter(|_| !is_sweep).unwrap_or(total),
            duration,
            when_behind: WhenBehind::GiveUp(Duration::MAX),
            sleep_min: Duration::ZERO,
        }
    }

    /// Returns warnings about flags that do not suit a sweep.
    pub fn warnings(&self, amount: Amount) -> Vec<String> {
        let Some(p99) = self.sweep_p99() else { return Vec::new() };
        let total = amount.total.map(|_| "the number of requests has no effect in a sweep".into());
        let short = self.duration.filter(|step| *step < SWEEP_STEP_P99S * p99).map(|step| {
            format!(
                "in steps of {step:?}, a server keeps this p99 at a rate that is up to {:.0} % too \
                 high for it; raise --duration",
                100.0 * p99.div_duration_f64(step)
            )
        });
        total.into_iter().chain(short).collect()
    }

    /// Describes the load for the report.
    pub fn parameters(&self, pacing: Pacing) -> impl Iterator<Item = (String, String)> {
        let all = [
            ("conns", Some(self.conns.to_string())),
            ("clients", Some(pacing.clients.to_string())),
            ("rate", pacing.rate.map(|rate| rate.to_string())),
            ("total", (pacing.total < u64::MAX).then(|| pacing.total.to_string())),
            ("duration", pacing.duration.map(duration_text)),
            ("p99", self.sweep_p99().map(duration_text)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }
}
