//! Repairs a corrupt WAL.

pub mod rebuild;
pub mod salvage;
