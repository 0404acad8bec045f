//! The subcommands that measure, and `report`. Each has its flags and a function `run`.

pub mod compare;
pub mod load;
pub mod report;
pub mod workload;
