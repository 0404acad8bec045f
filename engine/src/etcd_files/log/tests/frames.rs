//! Frames, the checksum chain, and the difference between a torn write and damage.

use super::Directory;
use super::writer::{Writer, bytes, number, put};
use crate::types::Term;

/// A sole voter's log of two segments, with the keys `a` to `c`.
fn log() -> Writer {
    let mut writer = Writer::new();
    writer.found(1).entry(2, 2, put("a")).commit(2, 1).cut().commit(2, 2);
    writer.entry(2, 3, put("b")).entry(2, 4, put("c"));
    writer
}

/// The writer produces etcd's bytes, so the other tests read what etcd writes.
#[test]
fn the_first_records_are_etcds() {
    let segment = &Writer::new().segments[0];
    assert_eq!(segment[..16], [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 0x10, 0, 0, 0, 0, 0]);
    let metadata = number(1, 1).number(2, 0xc59c_3b29).bytes(3, [8, 1, 0x10, 2]);
    let snapshot = number(1, 5).number(2, 0xdfbf_e799).bytes(3, [8, 0, 0x10, 0]);
    assert_eq!((&segment[24..38], &segment[48..62]), (&metadata.0[..], &snapshot.0[..]));
}

#[test]
fn bytes_after_a_zero_length_and_other_files_are_ignored() {
    let mut writer = log();
    writer.segments[1].extend([0; 8].into_iter().chain([0xff; 100]));
    let mut directory = Directory::of(&writer);
    directory.names.reverse();
    directory.names.extend(["0.tmp".to_owned(), format!("{}.broken", directory.names[0])]);
    let replayed = directory.convert().unwrap();
    assert_eq!((replayed.keys(), replayed.warnings), ("abc".to_owned(), vec![]));
}

/// The last record is cut at every length, and loses each of its sectors in turn.
#[test]
fn a_torn_write_ends_the_log() {
    let mut writer = log();
    let start = writer.segments[1].len();
    writer.entry(2, 5, bytes(4, bytes(1, "d").bytes(2, [7; 1500])));
    let whole = writer.segments[1].clone();
    let cut = (start + 1..whole.len()).map(|size| whole[..size].to_vec());
    let holed = (0..whole.len()).step_by(512).map(|sector| {
        let mut holed = whole.clone();
        holed[sector.max(start + 8)..whole.len().min(sector + 512)].fill(0);
        holed
    });
    for torn in cut.chain(holed) {
        writer.segments[1] = torn;
        let replayed = Directory::of(&writer).convert().unwrap();
        assert_eq!(replayed.keys(), "abc");
        assert!(replayed.warnings[0].contains("incomplete last write"));
    }
    writer.cut();
    Directory::of(&writer).refuses("0000000000000001-0000000000000000.wal @ 0x");
}

/// No flipped bit loses a key, although the segment is preallocated and etcd itself would take some
/// damaged lengths for a torn write.
#[test]
fn a_flipped_bit_is_refused_or_harmless() {
    let mut intact = log();
    intact.commit(2, 4);
    let sizes = [intact.segments[0].len(), intact.segments[1].len()];
    intact.segments[1].extend([0; 4096]);
    for (segment, size) in sizes.into_iter().enumerate() {
        for bit in 0..size * 8 {
            let mut damaged = intact.clone();
            damaged.segments[segment][bit / 8] ^= 1 << (bit % 8);
            match Directory::of(&damaged).convert() {
                Ok(replayed) => assert_eq!(replayed.keys(), "abc", "bit {bit} of {segment}"),
                Err(error) => assert!(error.starts_with("wal"), "{error}"),
            }
        }
    }
}

/// Zeros in a value look like the unwritten sector of a torn write. A flipped bit in that record
/// must still not drop the keys silently.
#[test]
fn a_flipped_bit_beside_a_sector_of_zeros_is_no_torn_write() {
    let mut intact = log();
    let start = intact.segments[1].len();
    intact.entry(2, 5, bytes(4, bytes(1, "d").bytes(2, [0; 1100])));
    let end = intact.segments[1].len();
    intact.entry(2, 6, put("e")).segments[1].extend([0; 4096]);
    for bit in start * 8..end * 8 {
        let mut damaged = intact.clone();
        damaged.segments[1][bit / 8] ^= 1 << (bit % 8);
        match Directory::of(&damaged).convert() {
            Ok(replayed) => assert_eq!(replayed.keys(), "abcde", "bit {}", bit - start * 8),
            Err(error) => assert!(error.starts_with("wal"), "{error}"),
        }
    }
}

/// The record from `raise_term` follows the last intact one, and changes nothing but the term and
/// the vote.
#[test]
fn a_raised_term_is_above_both_logs() {
    for (used, tail, term) in [(0, &[][..], 1002), (1500, &[0; 4096], 2500), (7, &[1, 2, 3], 1007)]
    {
        let mut writer = log();
        let end = writer.segments[1].len();
        writer.segments[1].extend(tail);
        let append = Directory::of(&writer).read(|log| Ok(log.raise_term(Term(used)))).unwrap();
        assert!(append.path.ends_with(&writer.names()[1]) && append.offset == end as u64);
        writer.segments[1].splice(end.., append.bytes);
        let replayed = Directory::of(&writer).convert().unwrap();
        assert_eq!((replayed.hard_state.term, replayed.hard_state.vote), (Term(term), 0));
        assert_eq!((replayed.keys(), replayed.warnings), ("abc".to_owned(), vec![]));
    }
}

#[test]
fn segments_must_belong_together() {
    let mut writer = log();
    writer.cut();
    let mut directory = Directory::of(&writer);
    directory.names.remove(1);
    directory.refuses("is not the successor of");
    directory.names.remove(0);
    directory.refuses("the oldest segment that the log needs is missing");
    directory.names.clear();
    directory.refuses("no WAL segment");
    writer.segments[2] = Writer::new().segments.remove(0);
    Directory::of(&writer).refuses("checksum 00000000, expected");
    writer.segments[2].clear();
    Directory::of(&writer).refuses("not the start of a segment");
    Directory::of(log().record(1, &number(1, 7).0)).refuses("another member");
    Directory::of(log().record(6, &[])).refuses("type 6");
}

/// After old segments were purged, the oldest remaining one begins in the middle of the checksum
/// chain. The log is still converted.
#[test]
fn purged_segments_are_not_needed() {
    let mut directory = Directory::of(log().commit(2, 3).snapshot(2, 3)).applied(2, 3, 1);
    directory.names.remove(0);
    assert_eq!(directory.convert().unwrap().keys(), "c");
}
