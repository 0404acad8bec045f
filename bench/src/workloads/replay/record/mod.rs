//! `record`: lists a `source`, follows it with a `watch`, and has the `encoder` write the file.
//!
//! It may run against production, so it only reads and watches.

pub(super) mod encoder;
mod resources;
mod source;
pub(super) mod watch;

use std::cmp::Reverse;
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::time::Duration;

use ringbolt_connect::quantity::duration_text;

use super::format::Writer;
use crate::client::{Purpose, TargetOptions};
use crate::driver::catch_interrupts;
use crate::flags;
use crate::limits::{RECORD_OUTAGE_MAX, RECORDING_TIME_MAX, STALL_TIME_DEFAULT};
use crate::report::text::printable;
use encoder::Encoder;
use source::Source;
use watch::Watch;

const RESOURCES_SHOWN: usize = 8;

/// The command line of `record`.
#[derive(clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// The file to write. It must not exist.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// How long to record after the keys are listed. Ctrl-C ends it earlier, with a valid file.
    #[arg(long, value_parser = duration)]
    duration: Duration,
    /// Records only the keys below this prefix [default: all keys].
    #[arg(long)]
    prefix: Option<String>,
    /// The --etcd-prefix of kube-apiserver. Built-in resources are recognized only below it.
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    etcd_prefix: String,
    /// Limits the initial listing of the keys to this many MB per second.
    #[arg(long, value_name = "MB", default_value_t = 20, value_parser = list_rate)]
    list_rate: u32,
    #[command(flatten)]
    target: TargetOptions,
}

/// Records. Whatever ends that early, the file keeps what was recorded until then.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    let target = arguments.target.target(STALL_TIME_DEFAULT, false, Purpose::Record)?;
    let mut source = Source::open(target, arguments.prefix.as_deref().unwrap_or_default())?;
    let path = printable(&arguments.to.to_string_lossy());
    let cannot_write = |error: io::Error| {
        io::Error::other(match error.kind() {
            ErrorKind::AlreadyExists => format!("--to: {path} exists; remove it, or give another"),
            _ => format!("--to: cannot write {path}: {error}"),
        })
    };
    catch_interrupts()?;
    let writer = Writer::create(&arguments.to).map_err(cannot_write)?;
    let mut encoder = Encoder::new(writer, &arguments.etcd_prefix);
    let (mut ms, mut revisions) = (0, (0, 0));
    let ending = source.list(arguments.list_rate, &mut encoder).and_then(|(keys, revision)| {
        let start_revision = source.revision(RECORD_OUTAGE_MAX)?;
        let duration = duration_text(arguments.duration);
        eprintln!("listed {keys} keys; recording for {duration}");
        let mut watch = Watch::new(revision, start_revision, arguments.duration);
        let ending = watch.run(&mut source, &mut encoder);
        (ms, revisions) = (watch.ms(), (watch.start_revision.saturating_add(1), watch.revision));
        ending
    });
    encoder.end_write().and_then(|()| encoder.writer.finish(ms)).map_err(cannot_write)?;
    let printed = summarize(&encoder, ms, revisions);
    let explain = |error: io::Error| {
        let cause = printable(&error.to_string());
        io::Error::other(format!("{cause}; {path} has what was recorded until then"))
    };
    ending.map_err(explain).and(printed)
}

fn summarize(encoder: &Encoder, ms: u32, (first, last): (i64, i64)) -> io::Result<()> {
    let Encoder { resources, flaws, writes, .. } = encoder;
    flaws.iter().for_each(|flaw| eprintln!("warning: {}", flaw.warning()));
    if *writes == 0 {
        let text = "no write was recorded, so the file cannot be replayed; check --prefix, or \
                    record for longer";
        return Err(io::Error::other(text));
    }
    if resources.iter().all(|resource| resource.name.is_none()) {
        eprintln!("warning: no built-in resource was found; for Kubernetes, check --etcd-prefix");
    }
    let (out, time) = (&mut io::stdout(), Duration::from_millis(ms.into()));
    writeln!(out, "recorded {writes} writes in {time:?}, of the revisions {first} to {last}")?;
    writeln!(out, "{:<28}{:>12}{:>16}", "most written resources", "changes", "bytes")?;
    let mut written: Vec<_> = resources.iter().enumerate().filter(|it| it.1.changes > 0).collect();
    written.sort_by_key(|(_, resource)| Reverse(resource.bytes));
    written.iter().take(RESOURCES_SHOWN).try_for_each(|(number, resource)| {
        let name = resource.name.map_or_else(|| format!("unnamed {number}"), str::to_owned);
        writeln!(out, "{name:<28}{:>12}{:>16}", resource.changes, resource.bytes)
    })
}

fn list_rate(text: &str) -> Result<u32, String> {
    let rate = flags::megabytes(text.strip_suffix("/s").unwrap_or(text))?;
    if rate == 0 { Err("give at least 1MB".into()) } else { Ok(rate) }
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = Some(flags::positive_duration(text)?).filter(|it| *it <= RECORDING_TIME_MAX);
    duration.ok_or_else(|| format!("give at most {}", duration_text(RECORDING_TIME_MAX)))
}
