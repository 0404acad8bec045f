//! The `compare` command: starts servers on clean data and measures them in interleaved rounds.
//!
//! The `options` ask either for the `fixed` measures of etcd and Ringbolt, or for a workload. For a
//! workload, a `plan` lists every combination of product, cluster size and fsync mode, `rounds`
//! runs them one at a time, and a `meter` records what the servers consume. Servers that are
//! already `running` take part in the same rounds.

mod cycles;
mod fixed;
mod meter;
mod options;
mod plan;
mod rounds;
mod running;
#[cfg(test)]
mod tests;

use std::io;

use crate::driver::catch_interrupts;
pub use options::Arguments;

const UNEQUAL_RATES_NOTE: &str = "in a closed loop or a search, each server's latencies are at its \
    own rate; compare tails under a set load, such as put --rate 1000 or kube --nodes 500";

/// Runs the comparison and publishes its report, also after a failure or Ctrl-C.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    arguments.options.report.check()?;
    catch_interrupts()?;
    if arguments.is_fixed() { fixed::run(arguments) } else { rounds::run(arguments) }
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}
