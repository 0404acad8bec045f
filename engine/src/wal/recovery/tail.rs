//! Judges the batches after the end of the checksum chain, which recovery drops (W6).
//!
//! No watermark covers them, but they may still have been acknowledged, and damaged afterwards.
//! Batches are acknowledged in order. So if one was never written completely, neither it nor a
//! later one was acknowledged. The batches before that one are *in doubt*.

use ringbolt_io::planted::{self, Planted};

use crate::types::{RaftIndex, Term};
use crate::wal::format::Header;
use crate::wal::recovery::replay::Content;
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::types::{Doubt, HardState, TornTail};

/// A batch with an intact header, which is not in the chain.
struct Dropped {
    header: Header,
    /// The highest position among its records.
    highest: (Term, RaftIndex),
    is_unfinished: bool,
    /// The segment's position in the list, and the offset after the batch.
    end: (usize, u64),
}

/// Describes and logs what follows the chain of a WAL that was not shut down cleanly, if anything
/// was written there. Raises the term and vote in `content` to those of the batches in doubt, since
/// peers may rely on them.
pub fn judge(scans: &[Scan], walk: &Walk, content: &mut Content) -> Option<TornTail> {
    let sequence = walk.end.map_or(0, |(sequence, _)| sequence);
    let segment = walk.accepted.iter().rposition(|count| *count > 0).unwrap_or(0);
    let offset = scans.get(segment)?.size_of(walk.accepted[segment]);
    let dropped = dropped_after(scans, sequence);
    let is_empty = dropped.is_empty() && scans[segment].is_unwritten_at(offset);
    // Where the next batch begins, as long as all before it may have been complete.
    let mut next = Some((segment, offset));
    let mut highest = content.last_position();
    for expected in sequence + 1.. {
        let Some(batch) = dropped.iter().find(|it| it.header.sequence == expected) else { break };
        if batch.is_unfinished {
            next = None;
            break;
        }
        let HardState { term, vote, .. } = batch.header.hard_state;
        if term >= content.hard_state.term {
            (content.hard_state.term, content.hard_state.vote) = (term, vote);
        }
        (highest, next) = (highest.max(batch.highest), Some(batch.end));
    }
    let doubt = match highest {
        _ if planted::is(Planted::DamagedTailTakenForTorn) => None,
        _ if next.is_some_and(|next| has_damaged_header(scans, next)) => Some(Doubt::Everything),
        (term, index) => (highest > content.last_position()).then_some(Doubt::UpTo(term, index)),
    };
    if is_empty && doubt.is_none() {
        return None;
    }
    let (file, offset, found) = (walk.stop.file.clone(), walk.stop.offset, walk.stop.found.clone());
    let tail = TornTail { file, offset, sequence, found, doubt };
    log(&tail, content.last_index());
    Some(tail)
}

/// The batches after `sequence` whose headers are intact.
fn dropped_after(scans: &[Scan], sequence: u64) -> Vec<Dropped> {
    let mut dropped = Vec::new();
    for (segment, Scan { contents, .. }) in scans.iter().enumerate() {
        let intact = contents.batches.iter().filter(|(_, it)| it.header.sequence > sequence);
        dropped.extend(intact.map(|(offset, batch)| Dropped {
            header: batch.header,
            highest: batch.highest(),
            is_unfinished: false,
            end: (segment, offset + batch.size as u64),
        }));
        let torn = contents.torn.iter().filter(|(_, it)| it.peek.header.sequence > sequence);
        dropped.extend(torn.map(|(offset, batch)| Dropped {
            header: batch.peek.header,
            highest: batch.peek.highest,
            is_unfinished: batch.is_unfinished,
            end: (segment, offset + batch.peek.size as u64),
        }));
    }
    dropped
}

/// Whether the batch that follows `offset`, there or in the next segment, has a damaged header. A
/// header lies within one sector, so an interrupted write leaves all of it or none.
fn has_damaged_header(scans: &[Scan], (segment, offset): (usize, u64)) -> bool {
    let places = [(segment, offset), (segment + 1, 0)];
    places.into_iter().any(|(at, offset)| scans.get(at).is_some_and(|it| it.is_garbled_at(offset)))
}

fn log(tail: &TornTail, last_index: u64) {
    let (file, offset, found) = (tail.file.display(), tail.offset, tail.found.as_str());
    match tail.doubt {
        None => tracing::info!(
            %file, offset, found, "last-index" = last_index,
            "dropped the remains of an interrupted write at the end of the WAL"
        ),
        Some(_) => tracing::warn!(
            %file, offset, found, "last-index" = last_index,
            "dropped a torn or damaged write at the end of the WAL; it may have been acknowledged"
        ),
    }
}
