//! Names, lists and removes the checkpoint files of a directory.

use std::io;
use std::path::Path;

use ringbolt_io::Io;

use crate::types::RaftIndex;

const SUFFIX: &str = ".checkpoint";
/// Suffix of a checkpoint that is still being written, or whose writer crashed.
const PARTIAL_SUFFIX: &str = ".checkpoint.partial";

/// The file name of a checkpoint: its index, and a random number that makes the name unique (CF2).
pub(super) fn file_name(index: RaftIndex, random: u64) -> String {
    format!("{:020}-{random:016x}{SUFFIX}", index.0)
}

/// The index in a checkpoint's file name; `None` for any other name.
fn index_of(name: &str) -> Option<RaftIndex> {
    let (index, random) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let has_lengths = index.len() == 20 && random.len() == 16;
    let index = index.parse().ok().map(RaftIndex);
    index.filter(|_| has_lengths && random.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether `name` is the file name of a finished checkpoint.
#[must_use]
pub fn is_checkpoint(name: &str) -> bool {
    index_of(name).is_some()
}

/// Whether `name` is the file name of a checkpoint that was never finished.
#[must_use]
pub fn is_partial(name: &str) -> bool {
    name.ends_with(PARTIAL_SUFFIX)
}

/// The index and file name of each finished checkpoint in `directory`, in index order.
///
/// # Errors
/// The directory cannot be read.
pub async fn list(io: &Io, directory: &Path) -> io::Result<Vec<(RaftIndex, String)>> {
    let names = io.disk().read_dir(directory).await?;
    let checkpoints =
        names.into_iter().filter_map(|name| index_of(&name).map(|index| (index, name)));
    Ok(checkpoints.collect())
}

/// Removes all checkpoints except `keep`, including unfinished ones, and returns their number. Call
/// it only when the checkpoint record of `keep` is durable (CF3) and none is being written.
///
/// # Errors
/// An I/O error. The next call removes the remaining files.
pub async fn remove_stale(io: &Io, directory: &Path, keep: Option<&str>) -> io::Result<usize> {
    let mut count = 0;
    for name in io.disk().read_dir(directory).await? {
        let stale = index_of(&name).is_some() && keep != Some(name.as_str());
        if stale || is_partial(&name) {
            io.disk().remove(&directory.join(&name)).await?;
            count += 1;
        }
    }
    if count > 0 {
        io.disk().sync_dir(directory).await?;
    }
    Ok(count)
}
