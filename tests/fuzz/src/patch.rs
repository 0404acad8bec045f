//! Fuzzes patches, which store a value as its differences from another value (the *base*): their
//! decoder, the matcher that finds them, and the chunks of a checkpoint that hold them.
//!
//! ```text
//! input: | which part (1) | where the base ends (1) | base … | the rest …
//! ```
//!
//! - FP1 Read as a patch against the base, the rest of the input is refused, or builds a value of
//!   the size that it claims.
//! - FP2 Read as a value, the rest either gets no patch from the matcher, or a valid one that is
//!   within the size limit and rebuilds that value.
//! - FP3 Read as a checkpoint chunk, base and rest together are refused or load as a consistent
//!   store. It stays consistent when its values move to other bases (a rebase), and has the same
//!   contents whether or not it keeps values as patches.

use ringbolt_engine::LeaseId;
use ringbolt_engine::mvcc::{ExportCursor, ExportForm, Importer, Mvcc, rebase};
use ringbolt_engine::patch::{Matcher, Patch};

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let [which, cut, bytes @ ..] = input else { return };
    let (base, rest) = bytes.split_at(bytes.len() * usize::from(*cut) / 255);
    match which % 3 {
        0 => decode(base, rest),
        1 => find(base, rest, usize::from(*which) * 8),
        _ => load(bytes),
    }
}

fn decode(base: &[u8], patch: &[u8]) {
    let Ok(patch) = Patch::parse(patch, base.len()) else { return };
    let value = patch.pieces(base).collect::<Vec<_>>().concat();
    assert!(value.len() == patch.value_bytes() && patch.makes(base, &value), "FP1");
    assert!(patch.build_checked(base).ok().is_none_or(|built| built == value), "FP1");
}

fn find(base: &[u8], value: &[u8], bytes_max: usize) {
    let mut matcher = Matcher::default();
    let Some(patch) = matcher.diff(base, value, bytes_max) else { return };
    let built = Patch::parse(patch, base.len()).and_then(|patch| patch.build_checked(base));
    assert!(patch.len() <= bytes_max && built.as_deref() == Ok(value), "FP2");
}

fn load(chunk: &[u8]) {
    let hashes = [Importer::new(), Importer::without_sharing(u64::MAX)].map(|mut importer| {
        importer.feed(chunk).ok()?;
        let mut mvcc = importer.finish().ok()?;
        rebase::begin_defragment(&mut mvcc);
        rebase::complete(&mut mvcc);
        mvcc.check();
        Some(mvcc.hash_now())
    });
    assert_eq!(hashes[0], hashes[1], "FP3");
}

/// The seed corpus: a valid input for each of FP1 to FP3.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let base: Vec<u8> =
        (0..128u32).flat_map(|n| n.wrapping_mul(0x9e37_79b9).to_le_bytes()).collect();
    let value = [&base[..100], b"changed", &base[107..]].concat();
    let mut mvcc = Mvcc::new();
    for (key, value) in [(b"a", &base), (b"b", &value), (b"a", &value)] {
        let mut write = mvcc.begin();
        write.put(key, value, LeaseId(0));
        write.finish();
    }
    let chunk = mvcc.export(&mut ExportCursor::new(&mvcc, ExportForm::Patched), usize::MAX);
    let patch = Matcher::default().diff(&base, &value[..200], 100).expect("similar").to_vec();
    // The second input byte gives the base's size in 255ths of the data. With exactly 255 bytes of
    // data, it is simply that size.
    let short = &base[..255 - patch.len()];
    vec![
        [&[0, u8::try_from(short.len()).expect("below 255")][..], short, &patch].concat(),
        [&[100, 128][..], &base, &value].concat(),
        [&[2, 0][..], &chunk.expect("one chunk")].concat(),
    ]
}

/// The dictionary: the largest varints.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    vec![vec![0x80, 0x80, 0x80, 0x02], vec![0xff, 0xff, 0xff, 0x7f]]
}
