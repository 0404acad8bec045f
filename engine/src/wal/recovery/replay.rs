//! Replays the valid batches into the WAL's contents: hard state, log and checkpoint record.

use std::convert::identity;
use std::path::Path;

use ringbolt_io::Io;

use crate::corruption::Corruption;
use crate::limits::FILE_NAME_BYTES_MAX;
use crate::types::{RaftIndex, Term};
use crate::wal::outline::{Extent, LogOutline};
use crate::wal::recovery::reread::Rereader;
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::recovery::search::{Outline, Part};
use crate::wal::types::{Checkpoint, Entry, HardState, OpenError};

/// The logical contents of a WAL, without superseded entries.
#[derive(Clone, Debug, Default)]
pub struct Content {
    pub hard_state: HardState,
    pub log: LogOutline,
    /// All entries of `log`, or none while they are not loaded.
    pub entries: Vec<Entry>,
    pub checkpoint: Option<Checkpoint>,
}

/// Replays the accepted batches in order. The entries are not loaded.
///
/// # Errors
/// `Corrupt` if a record is invalid or does not follow from the earlier ones. Its checksum matched,
/// so this cannot be a torn write.
pub fn replay(scans: &[Scan], walk: &Walk) -> Result<Content, OpenError> {
    let mut content = Content::default();
    for (segment, (scan, accepted)) in scans.iter().zip(&walk.accepted).enumerate() {
        content.log.segments.push(scan.path.clone());
        for (offset, batch) in scan.contents.batches.iter().take(*accepted) {
            let (start, end) = (*offset, offset + batch.size as u64);
            let result = match scan.rejection(start) {
                Some(found) => Err(("an entry of this member".into(), found.into())),
                None => content.push_batch(batch, Extent { segment, start, end, skipped: 0 }),
            };
            result
                .map_err(|(expected, found)| Corruption::new(&scan.path, start, expected, found))?;
        }
    }
    let (covered, term) =
        content.checkpoint.as_ref().map_or((RaftIndex(0), Term(0)), |it| (it.index, it.term));
    if let Some((above, _)) = content.log.run_from(covered.next()) {
        let first = above.first.max(covered.next());
        if first > covered.next() {
            let expected = format!("entry {} or one before it", covered.next().0);
            let found = format!("entry {}", first.0);
            return Err(Corruption::new(&walk.stop.file, 0, expected, found).into());
        }
        if above.term < term {
            let expected = format!("an entry of term {} or later", term.0);
            let found = format!("entry {} of term {}", first.0, above.term.0);
            return Err(Corruption::new(&walk.stop.file, 0, expected, found).into());
        }
    }
    content.hard_state.commit = content.hard_state.commit.min(RaftIndex(content.last_index()));
    Ok(content)
}

impl Content {
    /// The index of the last entry or of the checkpoint, whichever is higher.
    pub fn last_index(&self) -> u64 {
        let checkpoint = self.checkpoint.as_ref().map(|checkpoint| checkpoint.index);
        self.log.last_index().max(checkpoint).unwrap_or_default().0
    }

    /// The term and index of the last entry or of the checkpoint, whichever is higher.
    pub fn last_position(&self) -> (Term, RaftIndex) {
        let checkpoint = self.checkpoint.as_ref().map(|it| (it.term, it.index));
        self.log
            .runs()
            .next_back()
            .map(|run| (run.term, run.last))
            .max(checkpoint)
            .unwrap_or_default()
    }

    /// Reads the entries from the segments that were replayed, unless they are loaded.
    ///
    /// # Errors
    /// As `Rereader::next`.
    pub async fn load_entries(&mut self, io: &Io, scans: &[Scan]) -> Result<(), OpenError> {
        if let Some(last) = self.log.last_index().filter(|_| self.entries.is_empty()) {
            let open_file = |path: &Path| scans.iter().find(|it| it.path == path)?.file.clone();
            let reader = Rereader::new(io, &self.log, open_file, RaftIndex(1)..=last, identity);
            self.entries = reader.collect().await?;
        }
        Ok(())
    }

    /// Adds a loaded entry that is stored at `extent`, replacing all entries at its index and
    /// above. Fails if the entry does not continue the log, with the "expected" and "found" texts
    /// for a corruption report.
    pub fn push_entry(&mut self, entry: &Entry, extent: Extent) -> Result<(), (String, String)> {
        self.entries.truncate(self.entries.partition_point(|kept| kept.index < entry.index));
        // The entries of a batch share a run, so that a `Rereader` reads the batch only once.
        let is_absorbed = self.log.runs.last_mut().is_some_and(|(run, held)| {
            (held.segment, held.end) == (extent.segment, extent.end) && run.absorb(entry.run())
        });
        if !is_absorbed {
            self.log.push(entry.run(), extent)?;
        }
        self.entries.push(entry.clone());
        Ok(())
    }

    fn push_batch(&mut self, batch: &Outline, mut extent: Extent) -> Result<(), (String, String)> {
        self.hard_state = batch.header.hard_state;
        for part in &batch.parts {
            match part {
                Part::Entries(run) => {
                    self.log.push(*run, extent)?;
                    extent.skipped += run.count();
                }
                Part::Checkpoint(checkpoint) => self.set_checkpoint(checkpoint)?,
                Part::Start(_) => {}
            }
        }
        Ok(())
    }

    /// Sets the checkpoint. Drops all entries if the checkpoint is past the last of them, or if its
    /// term conflicts with theirs.
    fn set_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), (String, String)> {
        let name = &checkpoint.file;
        let is_file = !name.contains(['/', '\0']) && !["", ".", ".."].contains(&name.as_str());
        if !is_file || name.len() > FILE_NAME_BYTES_MAX {
            return Err(("the name of a checkpoint".into(), format!("{name:?}")));
        }
        let same = match self.log.run_from(checkpoint.index) {
            Some((run, _)) if run.first <= checkpoint.index => run.term == checkpoint.term,
            // All retained entries are above the checkpoint; the covered ones were released. With
            // an older term they are a stale suffix that a snapshot from the leader has replaced.
            Some((first, _)) => first.term >= checkpoint.term,
            None => false,
        };
        if !same {
            self.log.runs.clear();
        }
        self.checkpoint = Some(checkpoint.clone());
        Ok(())
    }
}
