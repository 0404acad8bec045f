//! Replays the valid batches into the WAL's contents: hard state, entries and checkpoint record.

use std::path::Path;
use std::rc::Rc;

use crate::corruption::Corruption;
use crate::limits::FILE_NAME_BYTES_MAX;
use crate::types::{RaftIndex, Term};
use crate::wal::format::{Decoded, Record};
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::types::{Checkpoint, Entry, HardState, OpenError};

/// The logical contents of a WAL, without superseded entries.
#[derive(Clone, Debug, Default)]
pub struct Content {
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    pub checkpoint: Option<Checkpoint>,
    /// First index, file and offset of each batch with entries.
    pub batch_locations: Vec<(RaftIndex, Rc<Path>, u64)>,
}

impl Decoded {
    /// The Raft indexes of the batch's entries, in order.
    pub fn indexes(&self) -> impl Iterator<Item = u64> + '_ {
        self.records.iter().filter_map(Record::entry).map(|entry| entry.index.0)
    }
}

/// Replays the accepted batches in order.
///
/// # Errors
/// `Corrupt` if a record is invalid or does not follow from the earlier ones. Its checksum matched,
/// so this cannot be a torn write.
pub fn replay(scans: &[Scan], walk: &Walk) -> Result<Content, OpenError> {
    let mut content = Content::default();
    let accepted = scans.iter().zip(&walk.accepted);
    let batches =
        accepted.flat_map(|(scan, accepted)| scan.contents.batches.iter().take(*accepted));
    content.entries.reserve_exact(batches.map(|(_, batch)| batch.records.len()).sum());
    for (scan, accepted) in scans.iter().zip(&walk.accepted) {
        let path: Rc<Path> = scan.path.as_path().into();
        for (offset, batch) in scan.contents.batches.iter().take(*accepted) {
            content.hard_state = batch.header.hard_state;
            if let Some(first) = batch.indexes().next() {
                content.batch_locations.push((RaftIndex(first), path.clone(), *offset));
            }
            for (position, record) in batch.records.iter().enumerate() {
                let result = match record {
                    Record::Entry(entry) => match scan.rejection(*offset, position) {
                        Some(found) => {
                            let found = format!("entry {}: {found}", entry.index.0);
                            Err(("an entry of this member".into(), found))
                        }
                        None => content.push_entry(entry),
                    },
                    Record::Checkpoint(checkpoint) => content.set_checkpoint(checkpoint),
                    Record::Start(_) => Ok(()),
                };
                result.map_err(|(expected, found)| {
                    Corruption::new(&scan.path, *offset, expected, found)
                })?;
            }
        }
    }
    let checkpoint_index = content.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index.0);
    if let Some(first) =
        content.entries.first().filter(|first| first.index.0 > checkpoint_index + 1)
    {
        let expected = format!("entry {} or one before it", checkpoint_index + 1);
        let found = format!("entry {}", first.index.0);
        return Err(Corruption::new(&walk.stop.file, 0, expected, found).into());
    }
    let term = content.checkpoint.as_ref().map_or(Term(0), |checkpoint| checkpoint.term);
    let above = content.entries.iter().find(|entry| entry.index.0 > checkpoint_index);
    if let Some(first) = above.filter(|first| first.term < term) {
        let expected = format!("an entry of term {} or later", term.0);
        let found = format!("entry {} of term {}", first.index.0, first.term.0);
        return Err(Corruption::new(&walk.stop.file, 0, expected, found).into());
    }
    let last = content.entries.last().map(|entry| entry.index);
    let checkpoint_index = content.checkpoint.as_ref().map(|checkpoint| checkpoint.index);
    let last = last.max(checkpoint_index).unwrap_or_default();
    content.hard_state.commit = content.hard_state.commit.min(last);
    Ok(content)
}

impl Content {
    /// The index of the last entry or of the checkpoint, whichever is higher.
    pub fn last_index(&self) -> u64 {
        let entry = self.entries.last().map_or(0, |entry| entry.index.0);
        let checkpoint =
            self.checkpoint.as_ref().map_or(RaftIndex(0), |checkpoint| checkpoint.index);
        entry.max(checkpoint.0)
    }

    /// Adds an entry, replacing all entries at its index and above. The error is the pair of
    /// expected and found for a corruption report.
    pub fn push_entry(&mut self, entry: &Entry) -> Result<(), (String, String)> {
        if let Some(first) = self.entries.first() {
            let kept = entry.index.0.saturating_sub(first.index.0);
            self.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        }
        if let Some(last) = self.entries.last().filter(|last| entry.index != last.index.next()) {
            let found = format!("entry {}", entry.index.0);
            return Err((format!("entry {}", last.index.0 + 1), found));
        }
        let before = self.entries.last().map_or(Term(0), |last| last.term);
        if entry.term < before || entry.index.0 == 0 {
            let found = format!("entry {} of term {}", entry.index.0, entry.term.0);
            return Err((format!("an entry of term {} or later", before.0), found));
        }
        self.entries.push(entry.clone());
        Ok(())
    }

    /// Sets the checkpoint. Drops all entries if it is past the last one or conflicts in its term.
    fn set_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), (String, String)> {
        let name = &checkpoint.file;
        let is_file = !name.contains(['/', '\0']) && !["", ".", ".."].contains(&name.as_str());
        if !is_file || name.len() > FILE_NAME_BYTES_MAX {
            return Err(("the name of a checkpoint".into(), format!("{name:?}")));
        }
        let RaftIndex(index) = checkpoint.index;
        let first = self.entries.first().map_or(u64::MAX, |entry| entry.index.0);
        let at = index.checked_sub(first).and_then(|at| usize::try_from(at).ok());
        let same = match at {
            Some(at) => self.entries.get(at).is_some_and(|entry| entry.term == checkpoint.term),
            // All retained entries are above the checkpoint; the covered ones were released. With
            // an older term they are a stale suffix that a snapshot from the leader has replaced.
            None => self.entries.first().is_none_or(|first| first.term >= checkpoint.term),
        };
        if !same {
            self.entries.clear();
        }
        self.checkpoint = Some(checkpoint.clone());
        Ok(())
    }
}
