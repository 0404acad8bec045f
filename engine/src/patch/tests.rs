//! Tests of the patch format, the matcher, the back-off and the checksum.

use proptest::prelude::*;

use super::*;
use crate::mvcc::samples::{noise, variant};

const BASE: &[u8] = b"apiVersion: v1, kind: Pod, phase: Pending, nodeName: node-1, restarts: none";
const VALUE: &[u8] = b"apiVersion: v1, kind: Pod, phase: Up, nodeName: node-1, restarts: none yet";

fn diff(base: &[u8], value: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    Matcher::default().diff(base, value, bytes_max).map(<[u8]>::to_vec)
}

fn build(base: &[u8], patch: &[u8]) -> Result<Vec<u8>, &'static str> {
    Patch::parse(patch, base.len())?.build_checked(base)
}

/// Checkpoints, logs and backups hold these bytes.
#[test]
fn golden_patch() {
    let checksum = crc32c::crc32c(VALUE).to_le_bytes();
    let steps: &[u8] = b"\x00\x22\x00\x02Up\x22\x29\x04 yet\x00";
    let golden = [&checksum[..], &[74], steps].concat();
    assert_eq!(build(BASE, &golden).as_deref(), Ok(VALUE));
    assert_eq!(diff(BASE, VALUE, 100), Some(golden));
    let long = [&[0; 4][..], b"\xac\x02\x00\xac\x02\x80\x01"].concat();
    let base = noise(1, 428);
    assert!(Patch::parse(&long, 428).expect("valid").makes(&base, &base[128..]));
}

#[test]
fn invalid_patches_are_refused() {
    for (body, error) in [
        (&b""[..], "truncated"),
        (b"\x03\x02ab\x00", "truncated"),
        (b"\x03\x05ab", "truncated"),
        (b"\x80\x80\x80\x80\x00", "truncated"),
        (b"\x01\x02ab\x00", "overlong"),
        (b"\x02\x00\x02\x09", "beyond its base"),
        (b"\x00\x00\x00", "empty step"),
        (b"\x81\x80\x80\x02", "too large"),
    ] {
        let found = Patch::parse(&[&[0; 4], body].concat(), 10).expect_err("invalid");
        assert!(found.contains(error), "{body:?}: {found}");
    }
    let patch = diff(BASE, VALUE, 100).expect("similar");
    assert!(build(&BASE.to_ascii_uppercase(), &patch).is_err_and(|it| it.contains("checksum")));
}

/// A patch is little more than what has changed, wherever that is and whatever it has shifted.
#[test]
fn patches_are_as_small_as_the_change() {
    let (base, new) = (noise(1, 10_000), noise(2, 300));
    for at in [0, 7, 5_000, 9_700] {
        let (before, after) = base.split_at(at);
        for (value, changed) in [
            ([before, &new, &after[300..]].concat(), 300),
            ([before, &new, after].concat(), 300),
            ([before, &after[300..]].concat(), 0),
            ([after, before].concat(), 0),
        ] {
            let patch = diff(&base, &value, worthwhile_bytes(value.len())).expect("similar");
            assert!(patch.len() <= changed + 32, "{} bytes at {at}", patch.len());
            assert_eq!(build(&base, &patch), Ok(value));
        }
    }
    assert_eq!(diff(&base, &noise(3, 10_000), 2_500), None);
    assert_eq!(diff(&base, &[&base[..7_000], &noise(3, 3_000)].concat(), 2_500), None);
}

/// The search gives up early on a large value that differs everywhere, but not on one whose changes
/// are all at its start.
#[test]
fn a_large_value_that_shares_too_little_fails_early() {
    const SIZE: usize = 256 * 1024;
    let (base, other) = (noise(1, SIZE), noise(2, SIZE));
    let with_changes = |part: std::ops::Range<usize>| {
        let mut value = base.clone();
        part.step_by(128).for_each(|at| value[at..at + 60].copy_from_slice(&other[at..at + 60]));
        value
    };
    let (mut matcher, bytes_max) = (Matcher::default(), worthwhile_bytes(SIZE));
    assert_eq!(matcher.diff(&base, &with_changes(0..SIZE), bytes_max), None);
    assert!(matcher.last_patch_bytes() < bytes_max / 16 && !matcher.was_unrelated());
    let replaced = [&other[..SIZE / 5], &base[SIZE / 5..]].concat();
    for value in [with_changes(0..SIZE / 16 * 7), replaced] {
        let patch = matcher.diff(&base, &value, bytes_max).expect("similar");
        assert_eq!(build(&base, patch), Ok(value));
    }
}

/// Failed searches below one prefix make further searches there rare. Other prefixes are not
/// affected, and the first success ends the pause.
#[test]
fn a_prefix_without_patches_is_searched_seldom() {
    let mut backoff = Backoff::default();
    let mut searches = |key: &str, has_succeeded| {
        let mut search = |number| {
            let attempt = backoff.attempt(format!("{key}/{number}/name").as_bytes(), 1000)?;
            backoff.record(attempt, has_succeeded);
            Some(())
        };
        (0..10_000).filter_map(&mut search).count()
    };
    assert!((50..100).contains(&searches("/registry/secrets", false)));
    assert_eq!(searches("/registry/pods", true), 10_000);
    assert!(searches("/registry/secrets", true) >= 10_000 - 128);
}

#[test]
fn a_checksum_is_appended_without_its_bytes() {
    let (start, bytes) = (crc32c::crc32c(b"key"), noise(1, 200_000));
    for size in [0, 1, 255, 256, 10_000, 65_536, 200_000] {
        let appended = append_checksum(start, crc32c::crc32c(&bytes[..size]), size);
        assert_eq!(appended, crc32c::crc32c_append(start, &bytes[..size]), "{size}");
    }
}

proptest! {
    /// A patch always decodes to its value, also with repeated blocks, and with a matcher that has
    /// indexed another base before.
    #[test]
    fn a_patch_makes_its_value(
        seeds in prop::array::uniform3(any::<u64>()),
        size in 0..3_000usize,
        alphabet in prop_oneof![Just(0u8), Just(1), Just(255)],
        bytes_max in prop_oneof![0..400usize, Just(usize::MAX)],
    ) {
        let mut matcher = Matcher::default();
        let base: Vec<u8> = noise(seeds[0], size).iter().map(|byte| byte & alphabet).collect();
        let (one, other) = (variant(&base, seeds[1]), variant(&base, seeds[2]));
        for (base, value) in [(&base, &one), (&one, &other), (&other, &Vec::new())] {
            let Some(patch) = matcher.diff(base, value, bytes_max) else {
                prop_assert_ne!(bytes_max, usize::MAX);
                continue;
            };
            prop_assert!(patch.len() <= bytes_max);
            prop_assert_eq!(build(base, patch), Ok(value.clone()));
            // Short pieces take another path where the buffer has room to spare.
            let mut roomy = Vec::with_capacity(2 * size + 200);
            roomy.push(7);
            Patch::trusted(patch).append_to(base, &mut roomy);
            prop_assert_eq!(roomy.split_first(), Some((&7, &value[..])));
        }
    }

    /// A composed patch makes the same value as the two patches in turn, also if the second
    /// reorders or repeats what the first has made.
    #[test]
    fn two_patches_make_one(
        seeds in prop::array::uniform3(any::<u64>()),
        size in 0..3_000usize,
        cut in 0..3_000usize,
        bytes_max in prop_oneof![0..400usize, Just(100_000)],
    ) {
        let base = noise(seeds[0], size);
        let middle = variant(&base, seeds[1]);
        let value = variant(&[&middle[cut.min(middle.len())..], &middle[..]].concat(), seeds[2]);
        let [first, second] = [(&base, &middle), (&middle, &value)]
            .map(|(base, value)| diff(base, value, usize::MAX).expect("no limit"));
        match compose(Patch::trusted(&first), Patch::trusted(&second), bytes_max) {
            Some(patch) => {
                prop_assert!(patch.len() <= bytes_max);
                prop_assert_eq!(build(&base, &patch), Ok(value));
            }
            None => prop_assert!(bytes_max < 100_000),
        }
    }

    #[test]
    fn a_damaged_patch_is_refused_or_keeps_its_size(at in 0..19usize, byte: u8, cut in 0..40usize) {
        let mut patch = diff(BASE, VALUE, 100).expect("similar");
        patch[at] = byte;
        patch.truncate(cut);
        if let Ok(patch) = Patch::parse(&patch, BASE.len()) {
            let built: usize = patch.pieces(BASE).map(<[u8]>::len).sum();
            prop_assert_eq!(built, patch.value_bytes());
        }
    }
}

/// Text from a few lines, so that a value matches its base in many places.
fn repetitive() -> impl Strategy<Value = Vec<u8>> {
    let line = |(kind, number): (usize, u8)| match kind {
        0 => vec![0; 40],
        1 => vec![number; 3],
        _ => format!("- name: VARIABLE_{number}\n  value: \"true\"\n").into_bytes(),
    };
    let lines = proptest::collection::vec((0..4_usize, 0..4_u8).prop_map(line), 0..60);
    lines.prop_map(|lines| lines.concat())
}

proptest! {
    #[test]
    fn a_value_that_repeats_itself_has_one_vote(
        base in repetitive(),
        values in proptest::collection::vec(repetitive(), 1..=16),
    ) {
        let matcher = &mut Matcher::default();
        prop_assert_eq!(consensus(matcher, &base, values.iter().take(1)), None);
        let blended = consensus(matcher, &base, values.iter());
        prop_assert!(blended.is_none_or(|bytes| is_patchable(bytes.len())));
    }
}
