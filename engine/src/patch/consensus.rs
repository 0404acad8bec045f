//! Makes a base that is nearer to a family of values than any one of them is.
//!
//! If each value differs from a common original in different places, a patch against one of the
//! values has the differences of both, and is twice as large as a patch against the original. A
//! majority vote can reconstruct the original: where most of the values replace a part of the base
//! with the same bytes, those bytes go into the base. So every byte of the result comes from the
//! values or from the first base.

use super::{Matcher, Patch, is_patchable};

/// The first vote has only this many values, so that a family without a common original costs few
/// searches.
const FIRST_VOTERS: usize = 4;
/// A new base must save at least the size of the voters' patches divided by this.
const GAIN_DIVISOR: usize = 8;
/// An edit that skips this much more of the base than it inserts is ignored. It is probably a jump
/// to a place that matches by chance.
const JUMP_BYTES: usize = 64;

/// What a value has in place of a part of the base.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edit<'a> {
    start: usize,
    end: usize,
    bytes: &'a [u8],
}

/// A base against which `values` have clearly smaller patches than against `base`, if there is one.
/// Each value is dropped before the next is taken, so large values may be built on demand.
pub(crate) fn consensus(
    matcher: &mut Matcher,
    base: &[u8],
    values: impl Iterator<Item: AsRef<[u8]>> + Clone,
) -> Option<Vec<u8>> {
    let (mut best, mut has_gained) = vote(matcher, base, values.clone().take(FIRST_VOTERS));
    if !has_gained {
        return None;
    }
    for _ in 0..2 {
        if has_gained {
            (best, has_gained) = vote(matcher, &best, values.clone());
        }
    }
    is_patchable(best.len()).then_some(best)
}

/// Makes a new base by applying each edit that more values make than keep the bytes it replaces.
/// Also returns whether that saves much.
fn vote(
    matcher: &mut Matcher,
    base: &[u8],
    values: impl Iterator<Item: AsRef<[u8]>>,
) -> (Vec<u8>, bool) {
    matcher.forget_base();
    let patches = Vec::from_iter(values.take(u8::MAX.into()).filter_map(|value| {
        let value = value.as_ref();
        matcher.diff_again(base, value, value.len() / 4 * 3).map(<[u8]>::to_vec)
    }));
    let (voters, patch_bytes) = (patches.len(), patches.iter().map(Vec::len).sum::<usize>());
    // For each byte of the base, the number of values that copy it.
    let mut copies = vec![0; base.len()];
    let mut edits = Vec::new();
    for patch in &patches {
        collect(Patch::trusted(patch), &mut edits, &mut copies);
    }
    edits.sort_unstable();
    let (mut result, mut done, mut gain_bytes) = (Vec::with_capacity(base.len()), 0, 0);
    for votes in edits.chunk_by(|one, other| one == other) {
        let Edit { start, end, bytes } = votes[0];
        let kept = copies[start..end].iter().min().map_or(voters - votes.len(), |it| (*it).into());
        // The base itself is one more vote for its own bytes.
        if start >= done && votes.len() > kept + 1 {
            result.extend_from_slice(&base[done..start]);
            result.extend_from_slice(bytes);
            (done, gain_bytes) = (end, gain_bytes + (votes.len() - kept) * bytes.len());
        }
    }
    result.extend_from_slice(&base[done..]);
    (result, gain_bytes > patch_bytes / GAIN_DIVISOR)
}

/// Adds the edits and the copies of one value. A value that repeats itself can use a part of the
/// base many times, and still has only one vote on it.
fn collect<'a>(patch: Patch<'a>, all: &mut Vec<Edit<'a>>, copies: &mut [u8]) {
    let (mut edits, mut copied) = (Vec::new(), Vec::new());
    let mut in_base = 0;
    for step in patch.steps() {
        let bytes = step.literal;
        // Only the last step has no copy.
        let copy = if step.copy.is_empty() { copies.len()..copies.len() } else { step.copy };
        let near = in_base..=in_base + 2 * bytes.len() + JUMP_BYTES;
        if !bytes.is_empty() && near.contains(&copy.start) {
            edits.push(Edit { start: in_base, end: copy.start, bytes });
        }
        in_base = copy.end;
        copied.push((copy.start, copy.end));
    }
    edits.sort_unstable();
    edits.dedup();
    all.append(&mut edits);
    copied.sort_unstable();
    let mut counted = 0;
    for (start, end) in copied {
        copies[start.max(counted)..end.max(counted)].iter_mut().for_each(|count| *count += 1);
        counted = counted.max(end);
    }
}
