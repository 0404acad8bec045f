//! Reads the WAL back at startup.

pub mod replay;
pub mod scan;
pub mod search;
