//! The `compare` command: starts servers on clean data and gives them one workload in turn.
//!
//! From the `options`, a `plan` lists every combination of product, cluster size, fsync mode and
//! transport. The `comparison` runs the workload on each, and a `meter` records what the servers
//! consume. Servers that are already `running` take part in the same rounds. The flags of `strict`
//! make the comparison a gate for a CI job.

mod comparison;
mod cycles;
mod meter;
mod options;
mod plan;
mod running;
mod strict;
#[cfg(test)]
mod tests;

pub use comparison::run;
pub use options::Arguments;
