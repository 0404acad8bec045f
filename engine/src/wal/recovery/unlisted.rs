//! Checks the segments that are not in use before recovery deletes or reuses them.

use ringbolt_io::{AlignedBuffer, OpenFlags};

use crate::corruption::Corruption;
use crate::wal::files::io_error;
use crate::wal::format::{BLOCK_BYTES, peek};
use crate::wal::manifest::Manifest;
use crate::wal::recovery::context::Context;
use crate::wal::recovery::scan::Walk;
use crate::wal::segment::number_of;
use crate::wal::types::OpenError;

/// Fails if a segment that is not in use continues the log after its end. A segment is listed in
/// the manifest before it is written, so this means that an old copy was laid over the directory,
/// and that the segment has later writes. The only other cause is an interrupted repair, which has
/// recorded the loss beforehand.
pub async fn refuse_later_segments(
    context: &Context<'_>,
    manifest: &Manifest,
    walk: &Walk,
) -> Result<(), OpenError> {
    if manifest.shortened {
        return Ok(());
    }
    let (disk, end) = (context.io.disk(), walk.end.map_or(0, |(sequence, _)| sequence));
    let listed = || manifest.segments.iter().filter(|entry| entry.salt != 0);
    // A listed segment outside the chain may hold a later generation than the listed one.
    let chained = || listed().zip(&walk.accepted).filter(|(_, count)| **count > 0);
    let is_in_use = |number| chained().any(|(entry, _)| entry.number == number);
    let mut names = disk.read_dir(context.directory).await.map_err(io_error(context.directory))?;
    names.retain(|name| number_of(name).is_some_and(|number| !is_in_use(number)));
    for path in names.iter().map(|name| context.directory.join(name)) {
        // Skip a file that cannot be read. A killed process may still be deleting it, and it has no
        // write that could be recovered.
        let Ok(file) = disk.open(&path, OpenFlags::READ_DIRECT).await else { continue };
        let (count, block) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), 0).await;
        let first =
            count.ok().filter(|count| *count == BLOCK_BYTES).and_then(|_| peek(&block).ok());
        let Some(header) = first.map(|peeked| peeked.header) else { continue };
        if header.log_id == manifest.log_id
            && header.epoch >= manifest.epoch
            && header.sequence > end
            && listed().all(|entry| entry.salt != header.salt)
        {
            let expected = format!("no batch after {end}, where the manifest's segments end");
            let found = format!("batch {}, so other files are from an older copy", header.sequence);
            return Err(Corruption::new(&path, 0, expected, found).into());
        }
    }
    Ok(())
}
