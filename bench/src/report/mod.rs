//! The results of the workloads, and the tables, files and plots that present them.

pub mod model;
