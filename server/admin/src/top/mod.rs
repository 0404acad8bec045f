//! `ringbolt-admin top`: the members of a cluster, and the prefixes and clients that load them.
//!
//! | file | job |
//! |---|---|
//! | `cluster` | asks each member that `ringbolt_health` has found for its activity |
//! | `report` | one interval of the whole cluster, as tables and as JSON |
//! | `screen` | the live view |

mod cluster;
mod report;
mod screen;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::Duration;

use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_connect::quantity;
use ringbolt_health::{Observer, PATIENCE_DEFAULT, State, text};
use ringbolt_proto::ringboltpb::TopRequest;

use self::cluster::Cluster;
use self::report::{Figure, Report};
use crate::cli::print_or_stop;
use crate::client::{settings, warn_of_flags};

const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);
const DEPTH_MAX: u32 = 16;

/// The flags of `top`.
#[derive(clap::Args)]
pub struct Options {
    /// The time that each report covers
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    /// The number of key segments in a prefix: 2 gives /registry/pods/, and 3 its namespaces
    #[arg(long, value_name = "N", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(DEPTH_MAX)))]
    depth: u32,
    /// List single keys instead of prefixes
    #[arg(long, conflicts_with = "depth")]
    keys: bool,
    /// The figure by which prefixes and clients are ordered
    #[arg(long, value_enum, default_value = "calls")]
    sort: Figure,
    /// Print this many reports and exit; 0 never exits [default: 1, or a live view on a terminal]
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// How many prefixes and how many clients a printed report lists
    #[arg(long, value_name = "N", default_value_t = 10)]
    rows: usize,
    /// Print each report as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionOptions,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = quantity::duration(text)?;
    INTERVALS.contains(&interval).then_some(interval).ok_or_else(|| "give 100ms to 10m".into())
}

/// Runs the command. If the last printed report finds no quorum, it exits as `status` does.
///
/// # Errors
/// An option is invalid, or no member has told its activity.
pub fn run(options: Options) -> Result<ExitCode, String> {
    let Options { interval, depth, keys, sort, count, rows, json, connection } = options;
    let first_depth = if keys { TopRequest::WHOLE_KEYS } else { depth };
    let observer = Observer::new(settings(connection)?, PATIENCE_DEFAULT)?;
    warn_of_flags(observer.settings());
    let runtime = crate::runtime()?;
    let _context = runtime.enter();
    let mut cluster = Cluster::find(observer, interval, first_depth)?;
    if count.is_none() && !json && io::stdout().is_terminal() && io::stdin().is_terminal() {
        return screen::run(&runtime, cluster, depth, sort).map(|()| ExitCode::SUCCESS);
    }
    let mut left = count.unwrap_or(1);
    loop {
        let report = runtime.block_on(cluster.next_report());
        let text = match json {
            true => format!("{}\n", report.as_json(sort, rows)),
            false => as_text(&report, sort, rows),
        };
        left = left.wrapping_sub(1);
        if print_or_stop(text)?.is_break() || left == 0 {
            return match report.verdict.state {
                State::NoQuorum => Ok(ExitCode::from(State::NoQuorum.exit_code())),
                _ => report.failure().map_or(Ok(ExitCode::SUCCESS), Err),
            };
        }
    }
}

fn as_text(report: &Report, sort: Figure, rows: usize) -> String {
    let mut text = format!("{}\n{}\n", report.title(), text::verdict(&report.verdict));
    let (prefixes, clients) = (report.prefixes(sort, rows), report.clients(sort, rows));
    for cells in [report.members(), report.latencies(), prefixes, clients] {
        let mut table = crate::backup::table(&cells.header);
        table.add_rows(cells.rows);
        for column in table.column_iter_mut().skip(cells.text_columns) {
            column.set_cell_alignment(comfy_table::CellAlignment::Right);
        }
        text += &format!("{}\n\n", table.trim_fmt());
    }
    report.notes().iter().fold(text, |text, note| text + note + "\n")
}
