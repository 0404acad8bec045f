//! `replay`: plays the writes that `record` has seen, beside the reads of `kube`'s model.
//!
//! The file has a `format` without names or values: `similarity` describes a value by the runs that
//! it shares with others. The `outline` checks a file, the `script` makes requests from it, and the
//! `player` sends them. `search` repeats that at other speeds.

mod format;
mod outline;
mod player;
mod quota;
pub mod record;
mod script;
mod search;
mod similarity;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use ringbolt_connect::quantity::duration_text;

use crate::client::Target;
use crate::driver::{Estimate, KeyOptions, Keys, check_interrupt, delete_prefix, float, pause};
use crate::kube::requests::Registry;
use crate::kube::traffic::{Timing, Traffic, Trial, revision};
use crate::kube::{self, model};
use crate::limits::{
    KUBE_APISERVERS_MAX, KUBE_SETTLE_TIME, REPLAY_COMPACTION_INTERVAL_MIN, REPLAY_SPEEDS,
};
use crate::report::model::{Better, Figure, Run};
use crate::{flags, values};
use outline::Outline;
use player::Player;

const SEARCH_TIME_DEFAULT: Duration = Duration::from_secs(600);

/// The flags of `replay`.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// A recording, as record writes it.
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    #[arg(value_parser = PathBufValueParser::new().try_map(|it| Outline::read(&it).map(Arc::new)))]
    outline: Arc<Outline>,
    /// Plays the writes this many times as fast; with --search, in the first trial [default: 1;
    /// with --search a speed at which the first trial takes at most 10s].
    #[arg(long, value_name = "FACTOR", value_parser = flags::factor(REPLAY_SPEEDS))]
    speed: Option<f64>,
    /// Plays only this much of the recording, from its start.
    #[arg(long, value_parser = flags::positive_duration)]
    duration: Option<Duration>,
    /// Number of apiservers, each with the same watches and reads as in the workload kube [default:
    /// one per endpoint].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=KUBE_APISERVERS_MAX))]
    apiservers: Option<u16>,
    /// Recorded time between two compactions, or 0 for none. They are at least a second apart at
    /// any speed. A running server is compacted only with --compact.
    #[arg(long, value_name = "DURATION", value_parser = flags::duration, default_value = "5m")]
    compaction_interval: Duration,
    /// Finds the highest speed, to within 10 %, at which nothing fails, the p99 of writes is within
    /// --p99, and the watch lag is within ten times that.
    #[arg(long, visible_alias = "sweep")]
    search: bool,
    /// The highest p99 write latency that a trial of the search may have. Implies --search
    /// [default: 50ms].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    p99: Option<Duration>,
    /// Time limit of the search: no trial begins that would end after it. Implies --search
    /// [default: 10m].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    search_time: Option<Duration>,
    #[command(flatten)]
    keys: KeyOptions,
}

/// The state that lasts from one trial to the next.
struct Replay<'a> {
    options: &'a Options,
    target: &'a Target,
    /// The keys of the last trial, and its leases.
    stored: Option<(Keys, Vec<i64>)>,
}

/// Prepares, measures and cleans up. A failure is in [`Run::error`], with the figures so far.
pub fn run(options: &Options, target: &Target) -> Run {
    let mut replay = Replay { options, target, stored: None };
    let mut run = match options.goal() {
        Some((p99, time)) => search::run(&mut replay, p99, time),
        None => match replay.trial(options.speed.unwrap_or(1.0)) {
            Ok(Trial { run, overload, .. }) => {
                let overload = overload.map(|it| format!("{it}; lower --speed, or use --search"));
                Run { error: run.error.clone().or(overload), ..run }
            }
            Err(error) => Run { error: Some(error.to_string()), ..Run::default() },
        },
    };
    run.parameters = options.parameters(target);
    run.warnings.extend(options.warnings());
    let Some((keys, leases)) = replay.stored else { return run };
    if !keys.may_compact && !options.compaction_interval.is_zero() && !run.operations.is_empty() {
        let text = "nothing was compacted, so the history grew: a running server needs --compact";
        run.warnings.push(text.to_owned());
    }
    keys.remove(target, &mut run);
    if !target.is_own
        && !keys.are_kept
        && !leases.is_empty()
        && let Err(error) = kube::revoke_all(target, &leases)
    {
        run.warnings.push(format!("the run's leases stay for some hours: {error}"));
    }
    run
}

impl Replay<'_> {
    /// Replaces the last trial's keys with those at the start of the recording, and plays it.
    fn trial(&mut self, speed: f64) -> io::Result<Trial> {
        let Replay { options, target, .. } = *self;
        let (outline, keys) = (&*options.outline, Keys::new(&options.keys, target));
        let registry = Registry::recorded(&keys.prefix, outline.pods);
        if let Some((last, leases)) = &self.stored {
            delete_prefix(target, &last.prefix)?;
            kube::revoke_all(target, leases)?;
            if keys.may_compact {
                kube::drop_history(target, &registry)?;
            }
        } else {
            options.check()?;
        }
        let interval =
            Some(options.compaction_interval).filter(|it| keys.may_compact && !it.is_zero());
        let compaction_interval =
            interval.map(|it| it.div_f64(speed).max(REPLAY_COMPACTION_INTERVAL_MIN));
        if !target.is_own {
            let interval_s = compaction_interval.map(|it| it.as_secs_f64() * speed);
            crate::driver::guard::require(quota::stored_bytes(
                outline,
                options.length(),
                interval_s,
            ))?;
        }
        let timing = Timing {
            duration: options.length().div_f64(speed),
            compaction_interval,
            full_list_interval: model::FULL_LIST_INTERVAL,
            get_rate: None,
            p99: options.goal().map(|(p99, _)| p99),
        };
        let traffic = Traffic { target, registry, apiservers: options.apiservers(target), timing };
        let mut player = Player::open(outline, &traffic, options.writes(), speed)?;
        let trial = player.fill(target, outline.fill_writes).and_then(|stored_keys| {
            pause(KUBE_SETTLE_TIME.min(timing.duration))?;
            let mut trial = traffic.measure(&format!("speed {speed}"), &mut player)?;
            let writes = float(options.writes() as u64);
            let figures = [
                ("stored keys at the start", "keys", float(stored_keys as u64)),
                ("recorded writes", "writes", writes),
                ("offered load", "writes/s", writes * speed / options.length().as_secs_f64()),
                ("written keys and values", "MB", float(player.written_bytes) / 1e6),
            ];
            let describe = |(name, unit, value)| Figure::new(name, unit, value, Better::Neither);
            trial.run.figures.splice(0..0, figures.map(describe));
            Ok(trial)
        });
        self.stored = Some((keys, player.into_leases()));
        trial
    }

    /// Returns true if another trial may follow one that ended with an error.
    fn can_go_on(&self) -> bool {
        let registry = self.stored.as_ref().map(|(keys, _)| Registry::recorded(&keys.prefix, 0));
        check_interrupt().is_ok() && registry.is_some_and(|it| revision(self.target, &it).is_ok())
    }
}

impl Options {
    /// Returns the expected time of a run.
    pub fn estimate(&self) -> Estimate {
        let played = match self.goal() {
            Some((_, time)) => Estimate::between(Duration::ZERO, time),
            None => Estimate::exactly(self.length().div_f64(self.speed.unwrap_or(1.0))),
        };
        Estimate::of_fill(self.outline.fill_writes as u64) + played
    }

    /// Returns the p99 and the time of a search, if there is to be one.
    fn goal(&self) -> Option<(Duration, Duration)> {
        let p99 = self.p99.unwrap_or(kube::SEARCH_P99_DEFAULT);
        let is_search = self.search || self.p99.or(self.search_time).is_some();
        is_search.then_some((p99, self.search_time.unwrap_or(SEARCH_TIME_DEFAULT)))
    }

    /// Returns the recorded time that is played.
    fn length(&self) -> Duration {
        let length = Duration::from_millis(self.outline.length_ms.max(1).into());
        length.min(self.duration.unwrap_or(length))
    }

    /// Returns the number of writes in that time.
    fn writes(&self) -> usize {
        self.outline.times_ms.partition_point(|ms| u128::from(*ms) <= self.length().as_millis())
    }

    fn apiservers(&self, target: &Target) -> usize {
        self.apiservers.map_or(target.endpoints.len(), usize::from)
    }

    fn check(&self) -> io::Result<()> {
        if self.writes() == 0 {
            return Err(io::Error::other("--duration ends before the first write; raise it"));
        }
        let needed_mb = self.outline.peak_bytes as u64 / 1_000_000;
        match kube::available_memory().map(|bytes| bytes / 1_000_000) {
            Some(free_mb) if free_mb < needed_mb => Err(io::Error::other(format!(
                "the recording's keys and values need {needed_mb} MB in this program, and \
                 {free_mb} MB are available; use a larger machine, or record only a --prefix"
            ))),
            _ => Ok(()),
        }
    }

    fn warnings(&self) -> Vec<String> {
        let reads = "a recording has no reads: the watches, lists and periodic calls are those of \
                     kube's model, at any speed";
        let flaws = self.outline.flaws.iter().map(|flaw| flaw.warning());
        let mut warnings: Vec<_> = flaws.chain([reads]).map(str::to_owned).collect();
        let length = Duration::from_millis(self.outline.length_ms.into());
        if self.outline.is_cut {
            warnings.push(format!("the file is cut, so it plays only up to {length:?}"));
        }
        if self.duration.is_some_and(|duration| duration > length) {
            warnings.push(format!("--duration has no effect: the recording has only {length:?}"));
        }
        warnings
    }

    fn parameters(&self, target: &Target) -> BTreeMap<String, String> {
        let goal = self.goal();
        let all = [
            ("file", self.outline.path.file_name().map(|name| name.display().to_string())),
            ("speed", self.speed.or(goal.is_none().then_some(1.0)).map(|it| it.to_string())),
            ("duration", Some(duration_text(self.length()))),
            (values::PARAMETER, Some("as similar as recorded".to_owned())),
            ("apiservers", Some(self.apiservers(target).to_string())),
            ("compaction-interval", Some(duration_text(self.compaction_interval))),
            ("p99", goal.map(|(p99, _)| duration_text(p99))),
            ("search-time", goal.map(|(_, limit)| duration_text(limit))),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}
