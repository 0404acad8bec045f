//! `script`: another program sends the load and measures it. In this way `compare` lends its
//! servers, rounds and reports to a client that it cannot imitate, such as a real kube-apiserver.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::client::Target;
use crate::driver::whole;
use crate::limits::RECORDED_US_MAX;
use crate::report::model::{Operation, Run};

/// The arguments of `script`.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The program and its arguments. It finds the servers in the variable ENDPOINTS, separated by
    /// commas; if compare has started them, the leader is the first. For each call that it has
    /// made, it prints a line with the name of the operation and its seconds.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs the program once. A failure is in [`Run::error`].
pub fn run(options: &Options, target: &Target) -> Run {
    let measured = output(&options.command, target).and_then(|text| parse(&text));
    measured.unwrap_or_else(|error| Run { error: Some(error.to_string()), ..Run::default() })
}

fn output(command: &[OsString], target: &Target) -> io::Result<String> {
    let endpoints: Vec<_> = target.endpoints.iter().map(ToString::to_string).collect();
    let failed = |cause: String| io::Error::other(format!("{}: {cause}", command[0].display()));
    let output = Command::new(&command[0])
        .args(&command[1..])
        .env("ENDPOINTS", endpoints.join(","))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(output.status.to_string()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The run's time is that of its calls, without the program's preparation.
fn parse(text: &str) -> io::Result<Run> {
    let mut run = Run::default();
    for line in text.lines() {
        let call = line.rsplit_once(' ').and_then(|(name, seconds)| {
            Some((name, Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?.as_secs_f64()))
        });
        let Some((name, seconds)) = call else {
            return Err(io::Error::other(format!("{line:?} is not an operation and its seconds")));
        };
        let index = run.operations.iter().position(|it| it.name == name).unwrap_or_else(|| {
            run.operations.push(Operation {
                name: name.to_owned(),
                latency_us: Histogram::new_with_bounds(1, RECORDED_US_MAX, 3).expect("valid"),
                errors: BTreeMap::new(),
                timeline: Vec::new(),
            });
            run.operations.len() - 1
        });
        run.operations[index].latency_us.saturating_record(whole(seconds * 1e6).max(1));
        run.seconds += seconds;
    }
    if run.seconds == 0.0 {
        return Err(io::Error::other("the program has measured nothing"));
    }
    Ok(run)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line counts for its own operation, and output that is no measurement fails the run.
    #[test]
    fn lines_become_latencies() {
        let run = parse("patch 0.002\nget of a pod 0.001\npatch 0.0015\n").expect("valid");
        let found = run.operations.iter().map(|it| (&*it.name, it.latency_us.max()));
        assert!(found.eq([("patch", 2000), ("get of a pod", 1000)]));
        for text in ["", "patch", "patch -1", "patch 1\nskipped: no curl"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
