//! The flags of `compare`: which measures run, and at which size.

use std::time::Duration;

use clap::value_parser;
use ringbolt_bench::{Kind, ReportOptions, RoundsOptions, parse_megabytes, parse_time_in};

const SIZES: &str = "Sizes";

/// The flags of `compare`.
#[derive(clap::Args)]
#[group(skip)]
#[command(about = None, long_about = None)]
pub struct Options {
    /// Runs only the measures whose name contains this text; can be repeated.
    #[arg(long, value_name = "TEXT")]
    pub only: Vec<String>,
    /// Exits with an error if a target is missed or could not be measured.
    #[arg(long)]
    pub strict: bool,
    #[command(flatten)]
    pub common: RoundsOptions,
    /// Duration of each load and each baseline. The idle time and the TTL of the leases are ten
    /// times as long.
    #[arg(long, default_value_t = 3, value_parser = parse_time_in(1, 1..=3600))]
    #[arg(help_heading = SIZES)]
    pub seconds: u64,
    /// Number of keys of the large store, and of "start with small keys".
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..))]
    #[arg(help_heading = SIZES)]
    pub keys: u32,
    /// Number of leases that expire together.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    #[arg(help_heading = SIZES)]
    pub leases: u32,
    /// Number of revisions to compact.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..))]
    #[arg(help_heading = SIZES)]
    pub revisions: u32,
    /// Number of idle connections.
    #[arg(long, default_value_t = 19_000, value_parser = value_parser!(u32).range(1..))]
    #[arg(help_heading = SIZES)]
    pub connections: u32,
    /// Size of the values, in MB, for the measures of starts, checkpoints and snapshots.
    #[arg(long, default_value_t = 2000, value_parser = store_size, help_heading = SIZES)]
    pub store_megabytes: u32,
    /// What the values of "snapshot" and "conversion" have in common. Similar ones are the pods of
    /// ReplicaSets.
    #[arg(long, value_enum, default_value_t = Kind::Random, help_heading = SIZES)]
    pub values: Kind,
    #[command(flatten)]
    pub report: ReportOptions,
}

impl Options {
    /// Returns `--seconds`.
    pub fn time(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}

fn store_size(text: &str) -> Result<u32, String> {
    Some(parse_megabytes(text)?).filter(|size| *size > 0).ok_or("give at least 1MB".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_never_empty() {
        assert_eq!(["20", "20MB", "2GB"].map(store_size), [Ok(20), Ok(20), Ok(2000)]);
        for text in ["", "0", "0MB", "-1MB", "99999999999999999GB"] {
            assert!(store_size(text).is_err(), "{text}");
        }
    }
}
