//! The inputs that all steps of a recovery share.

use std::path::Path;

use ringbolt_io::{Io, MonoTime};

use crate::wal::types::RepairHints;

/// Where a recovery works.
pub struct Context<'a> {
    pub io: &'a Io,
    pub directory: &'a Path,
    pub checkpoint_directory: &'a Path,
    pub lock_deadline: MonoTime,
}

/// What to do about damage below the watermark.
#[derive(Clone, Copy)]
pub enum LossPolicy<'a> {
    /// Refuse to open.
    Refuse,
    /// Cut there, and say so in the mark.
    Accept(&'a RepairHints<'a>),
}
