//! Tests of the batch format. Existing WALs depend on the golden bytes staying the same.

use bytes::Bytes;
use proptest::collection::vec as vec_of;
use proptest::prelude::*;

use super::*;

fn header() -> Header {
    Header {
        previous_write: WallTime(0),
        log_id: 0x11,
        sequence: 0x12,
        epoch: 0x13,
        salt: 0x14,
        segment_sequence: 0x15,
        chain: 0x16,
        watermark: 0x17,
        hard_state: HardState { term: Term(0x18), vote: 0x19, commit: RaftIndex(0x1a) },
    }
}

fn records() -> Vec<Record> {
    let start = SegmentStart { previous: 0x21, salt: 0x22, sequence: 0x23, chain: 0x24 };
    let (index, term) = (RaftIndex(0x25), Term(0x26));
    let entry = Entry { index, term, kind: 0x27, data: Bytes::from_static(b"data") };
    let file = "37.checkpoint".to_owned();
    let checkpoint = Checkpoint { index, term, root: 0x28, file };
    vec![Record::Start(start), Record::Entry(entry), Record::Checkpoint(checkpoint)]
}

fn batch(header: &Header, records: &[Record]) -> (Vec<u8>, u64) {
    let body: usize = records.iter().map(Record::size).sum();
    let mut bytes = vec![0xff; batch_size(body)];
    let chain = encode(header, records, &mut bytes);
    (bytes, chain)
}

/// The encoding matches the diagram in `format`, field by field.
#[test]
fn golden() {
    let (bytes, chain) = batch(&header(), &records());
    let mut expected = b"RBWB\x01\x00\x03\x00".to_vec();
    expected.extend_from_slice(&[0xc9, 0x47, 0x25, 0xf0]);
    expected.extend_from_slice(&[0x82, 0x41, 0x4f, 0xc2]);
    for number in 0x11..=0x1au64 {
        expected.extend_from_slice(&number.to_le_bytes());
    }
    expected.extend_from_slice(&(40u32 + 28 + 45).to_le_bytes());
    expected.resize(112, 0);
    expected.extend_from_slice(&[0x26, 0, 0, 0, 0, 0, 0, 0, 0x25, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[3, 0, 0, 0, 32, 0, 0, 0]);
    for number in 0x21..=0x24u64 {
        expected.extend_from_slice(&number.to_le_bytes());
    }
    expected.extend_from_slice(&[1, 0x27, 0, 0, 20, 0, 0, 0]);
    expected.extend_from_slice(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0x26, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(b"data");
    expected.extend_from_slice(&[2, 0, 0, 0, 37, 0, 0, 0]);
    expected.extend_from_slice(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0x26, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(&[0x28, 0, 0, 0, 0, 0, 0, 0]);
    expected.extend_from_slice(b"37.checkpoint");
    expected.resize(BLOCK_BYTES, 0);
    assert_eq!(bytes, expected);
    assert_eq!(chain, 0xf025_47c9_c24f_4182, "header's checksum, then the body's");
}

/// Releases up to 0.5.0 did not record a batch's highest entry, so it may be any of its term.
#[test]
fn a_header_without_the_highest_entry_is_read() {
    let (mut bytes, _) = batch(&header(), &records());
    bytes[108..HEADER_BYTES].fill(0);
    assert_eq!(seal(&mut bytes), 0x051d_3962_c24f_4182);
    assert_eq!(decode(&bytes).map(|read| read.records), Ok(records()));
    assert_eq!(peek(&bytes).map(|seen| seen.highest), Ok((Term(0x18), RaftIndex(COUNTER_MAX))));
}

/// The checksums cover every byte, including the padding.
#[test]
fn every_flipped_bit_is_detected() {
    let (bytes, chain) = batch(&header(), &records());
    let read = decode(&bytes).expect("whole");
    assert_eq!((read.header, read.chain, read.records), (header(), chain, records()));
    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 1 << (at % 8);
        let seen = peek(&bad).and_then(|_| decode(&bad));
        assert!(seen.is_err(), "byte {at}");
    }
}

/// A batch of another format version passes its checksums but is not decoded.
#[test]
fn another_version_is_not_reported_as_corruption() {
    let (mut bytes, _) = batch(&header(), &records());
    bytes[4] = 3;
    seal(&mut bytes);
    assert_eq!(peek(&bytes).map(|seen| seen.version), Ok(3));
    assert_eq!(decode(&bytes), Err(DecodeError("format version 3".into())));
}

/// Record lengths, counts and types are validated even if the checksums match.
#[test]
fn invalid_lengths_and_types_are_rejected() {
    for (at, byte) in [(128, 9), (132, 200), (6, 9), (6, 1), (132, 1), (96, 20)] {
        let (mut bytes, _) = batch(&header(), &records());
        bytes[at] = byte;
        seal(&mut bytes);
        assert!(decode(&bytes).is_err(), "byte {at} = {byte}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Decoding is the inverse of encoding.
    #[test]
    fn round_trip(
        numbers in proptest::array::uniform10(0..=COUNTER_MAX),
        entries in vec_of(
            (0..=COUNTER_MAX, 0..=COUNTER_MAX, any::<u8>(), vec_of(any::<u8>(), 0..900)),
            0..20,
        ),
    ) {
        let [log_id, sequence, epoch, salt, segment_sequence, chain, watermark, ..] = numbers;
        let [.., term, vote, commit] = numbers;
        let hard_state = HardState { term: Term(term), vote, commit: RaftIndex(commit) };
        let header = Header {
            log_id,
            sequence,
            epoch,
            salt,
            segment_sequence,
            chain,
            watermark,
            previous_write: WallTime(!salt),
            hard_state,
        };
        let records: Vec<Record> = entries.into_iter().map(|(index, term, kind, data)| {
            let (index, term) = (RaftIndex(index), Term(term));
            Record::Entry(Entry { index, term, kind, data: Bytes::from(data) })
        }).collect();
        let (bytes, chain) = batch(&header, &records);
        prop_assert_eq!(peek(&bytes).map(|seen| seen.size), Ok(bytes.len()));
        let read = decode(&bytes);
        prop_assert_eq!(read, Ok(Decoded { header, chain, size: bytes.len(), records }));
    }
}

/// A huge sequence number, index or term is rejected even if the checksums match, because recovery
/// would overflow when incrementing it.
#[test]
fn counters_near_overflow_are_rejected() {
    let too_large = COUNTER_MAX + 1;
    let state = header().hard_state;
    for header in [
        Header { sequence: too_large, ..header() },
        Header { epoch: u64::MAX, ..header() },
        Header { watermark: too_large, ..header() },
        Header { hard_state: HardState { term: Term(too_large), ..state }, ..header() },
        Header { hard_state: HardState { commit: RaftIndex(u64::MAX), ..state }, ..header() },
    ] {
        let (bytes, _) = batch(&header, &records());
        let bad = peek(&bytes).expect_err("the counter is too large");
        assert!(bad.0.starts_with("a counter of "), "{bad:?}");
    }
    for (index, term) in [(too_large, 1), (1, too_large)] {
        let (index, term) = (RaftIndex(index), Term(term));
        let entry = Entry { index, term, kind: 0, data: Bytes::new() };
        let (bytes, _) = batch(&header(), &[Record::Entry(entry)]);
        let bad = decode(&bytes).expect_err("the counter is too large");
        assert!(bad.0.starts_with("a counter of "), "{bad:?}");
    }
}
