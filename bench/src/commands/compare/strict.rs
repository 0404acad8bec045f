//! The flags that make `compare` a gate for a CI job.

use std::time::Duration;

use crate::flags;
use crate::report::diff::{THRESHOLD_PERCENT_DEFAULT, percent};
use crate::report::gate::Rule;

/// The flags of the gate. Each of them turns it on, so that none can be given in vain.
#[derive(clap::Args)]
#[group(skip)]
#[command(about = None, long_about = None)]
pub struct Options {
    /// Exits with 1 on a regression against the baseline or on a broken limit, and with 4 if the
    /// result is too noisy to judge. It stops as soon as the result is clear, and --rounds is then
    /// the most rounds, by default 60. The default workload is half a second of 2000 puts per
    /// second.
    #[arg(long, help_heading = HEADING)]
    strict: bool,
    /// The smallest loss that counts as a regression, as in diff. Implies --strict [default: 10].
    #[arg(long, value_name = "PERCENT", value_parser = percent, help_heading = HEADING)]
    threshold: Option<f64>,
    /// The highest p50 latency that passes. Implies --strict.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    #[arg(help_heading = HEADING)]
    max_p50: Option<Duration>,
    /// The highest p99 latency that passes, such as 5ms. Implies --strict.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    #[arg(help_heading = HEADING)]
    max_p99: Option<Duration>,
    /// The fewest requests per second that pass. Implies --strict.
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(help_heading = HEADING)]
    min_rate: Option<u32>,
}

const HEADING: &str = "Failing a CI job";

impl Options {
    /// Returns `None` unless a flag asks for the gate.
    pub fn rule(&self) -> Option<Rule> {
        let us = |time: Duration| time.as_secs_f64() * 1e6;
        let rule = Rule {
            threshold_percent: self.threshold.unwrap_or(THRESHOLD_PERCENT_DEFAULT),
            max_p50_us: self.max_p50.map(us),
            max_p99_us: self.max_p99.map(us),
            min_rate: self.min_rate.map(f64::from),
        };
        (self.strict || self.threshold.is_some() || rule.has_limit()).then_some(rule)
    }
}
