//! The flags that make `compare` a gate for a CI job.

use std::time::Duration;

use crate::flags;
use crate::report::diff::{THRESHOLD_PERCENT_DEFAULT, percent};
use crate::report::gate::Rule;
use crate::workloads::Workload;

/// The default workload of a gate. Most of the noise is between runs, so many short runs decide
/// sooner than a few long ones. Each still has the 1000 requests that a p99 needs.
pub const GATE_WORKLOAD: &str =
    "put --rate 2000 --duration 500ms --key-space-size 1000 --val-size 256";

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
    #[arg(long, value_name = "DURATION", value_parser = latency)]
    #[arg(help_heading = HEADING)]
    max_p50: Option<Duration>,
    /// The highest p99 latency that passes, such as 5ms. Implies --strict.
    #[arg(long, value_name = "DURATION", value_parser = latency)]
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

    /// Refuses a minimum rate that the workload keeps every server from reaching.
    pub fn validate(&self, workload: Option<&Workload>) -> Result<(), String> {
        let Some(least) = self.min_rate else { return Ok(()) };
        let default = Workload::parse(GATE_WORKLOAD).ok();
        let offered = workload.or(default.as_ref()).and_then(Workload::offered_rate);
        let Some(offered) = offered.filter(|offered| *offered <= least) else { return Ok(()) };
        // A run also lasts until its last response, so it ends a little below the offered rate.
        let rate = least.saturating_add(least.div_ceil(4));
        let advice = match workload {
            Some(_) => format!("raise --rate to {rate}"),
            None => {
                format!("append a workload that sends more: put --rate {rate} --duration 500ms")
            }
        };
        Err(format!(
            "--min-rate {least} can never pass, because the workload sends only {offered} requests \
             a second; {advice}"
        ))
    }
}

/// Parses a limit. Other flags take a bare number as seconds, which would let every server pass.
fn latency(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<f64>() {
        Ok(_) => Err("give a unit, as in 900us or 5ms".to_owned()),
        Err(_) => flags::positive_duration(text),
    }
}
