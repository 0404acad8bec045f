//! The inputs that all steps of a recovery share.

use std::path::Path;

use ringbolt_io::{Io, MonoTime};

use crate::wal::recovery::feed::Feed;
use crate::wal::types::{RepairHints, WalConfig};

/// The directories under recovery, and the deadline for acquiring file locks.
pub struct Context<'a> {
    pub io: &'a Io,
    pub directory: &'a Path,
    pub checkpoint_directory: &'a Path,
    pub lock_deadline: MonoTime,
    /// Segments are opened only for reading, so that a preview works on a read-only disk.
    pub is_read_only: bool,
    /// The segments before the last one in use are read through the page cache (W8).
    pub reads_cache: bool,
    /// Receives the batches as they are scanned, and passes their committed entries to the caller.
    pub feed: Option<&'a Feed>,
}

impl<'a> Context<'a> {
    /// A read-only context, for steps that change no file and lock no segment.
    pub fn reading(io: &'a Io, directory: &'a Path, config: &'a WalConfig) -> Context<'a> {
        let checkpoint_directory = config.checkpoint_directory(directory);
        Context {
            io,
            directory,
            checkpoint_directory,
            lock_deadline: io.now(),
            is_read_only: true,
            reads_cache: false,
            feed: None,
        }
    }
}

/// How to handle corruption at or below the watermark.
#[derive(Clone, Copy)]
pub enum LossPolicy<'a> {
    /// Fail the open.
    Refuse,
    /// Truncate the WAL there and set the manifest's `shortened` flag.
    Accept(&'a RepairHints<'a>),
    /// Continue past the damage as `Accept` does, but change no file.
    Preview,
}
