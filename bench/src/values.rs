//! The one generator of written values.
//!
//! A server may store similar values as patches, so what two values share is part of a workload.
//! Here they share only what their [`Kind`] or [`Likeness`] says. Only [`json`] compresses.

use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::Serialize;

/// The name under which a report's parameters have the kind of values.
pub const PARAMETER: &str = "values";

const WORD_BYTES: usize = 16;
/// The size of [`POOL`], chosen to fit into the first-level cache.
const POOL_WORDS: usize = 1024;
/// An update of a similar value changes this percentage of it, in at most `CHANGED_RUNS_MAX` byte
/// ranges of about `CHANGED_RUN_BYTES`.
const CHANGED_PERCENT: usize = 3;
const CHANGED_RUN_BYTES: usize = 50;
const CHANGED_RUNS_MAX: usize = 8;
/// Every third of the [`Runs`] in an object varies in length, by up to its size divided by this.
const RUN_SPREAD_DIVISOR: usize = 8;

/// The random words that all values are made from. Each process has different ones, so that the
/// values of two benchmark runs share nothing either.
static POOL: LazyLock<Vec<u128>> =
    LazyLock::new(|| std::iter::repeat_with(|| fastrand::u128(..)).take(POOL_WORDS).collect());
static FRESH_SEEDS: AtomicU64 = AtomicU64::new(0);

/// What the values of a workload have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// No value shares anything with another, as if they were encrypted.
    Random,
    /// An update changes the same 3 % of its key's value. Kubernetes objects resemble each other as
    /// on a real control plane.
    Similar,
}

/// How much the Kubernetes objects of one resource differ.
#[derive(Clone, Copy, Debug)]
pub struct Likeness {
    /// What differs between the objects of a family, such as names and addresses.
    own: Runs,
    /// What also differs between two versions, such as times and conditions.
    changing: Runs,
}

/// Short runs of bytes that are scattered over a value.
#[derive(Clone, Copy, Debug)]
struct Runs {
    count: usize,
    /// The total size of the runs of bytes, in 10 000ths of the value's size.
    share: usize,
}

/// Tuned to a real control plane: a pod of 11 KB differs by a patch of 287 B from its last version,
/// and of 440 B from another pod of its ReplicaSet. Each differing byte range adds about 5 B to a
/// patch.
pub const POD: Likeness =
    Likeness { own: Runs { count: 6, share: 110 }, changing: Runs { count: 8, share: 220 } };
/// Tuned likewise: a node lease of 480 B differs by a patch of 34 B from its last version, and of
/// 101 B from another node's.
pub const NODE_LEASE: Likeness =
    Likeness { own: Runs { count: 3, share: 1140 }, changing: Runs { count: 2, share: 340 } };
/// An estimate: a node has its own names, addresses and ids, and a report changes a few times.
pub const NODE: Likeness =
    Likeness { own: Runs { count: 12, share: 900 }, changing: Runs { count: 6, share: 80 } };
/// An estimate: names, ids, times and the message are 40 % of an event.
pub const EVENT: Likeness =
    Likeness { own: Runs { count: 5, share: 3600 }, changing: Runs { count: 2, share: 400 } };

/// Returns a value that shares no 16 bytes with any other.
pub fn random(size: usize) -> Bytes {
    expand(fresh_seed(), size).into()
}

/// Returns a list of objects in JSON. Two such values share only the short names of their fields.
pub fn json(size: usize) -> Bytes {
    let mut text = String::from("[");
    while text.len() < size {
        let (id, port) = (fastrand::u64(..), fastrand::u16(..));
        text += &format!(r#"{{"containerID":"{id:x}","ready":true,"port":{port}}},"#);
    }
    text.truncate(size);
    text.into()
}

impl Kind {
    /// Returns the next value of `key`.
    pub fn value(self, key: &[u8], size: usize) -> Bytes {
        if self == Kind::Random || size == 0 {
            return random(size);
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let mut value = expand(hasher.finish(), size);
        let changes = expand(fresh_seed(), (size * CHANGED_PERCENT).div_ceil(100));
        let runs = (changes.len() / CHANGED_RUN_BYTES).clamp(1, CHANGED_RUNS_MAX);
        let step = size / runs;
        for (index, run) in changes.chunks(changes.len().div_ceil(runs)).enumerate() {
            value[index * step + step / 2..][..run.len()].copy_from_slice(run);
        }
        value.into()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if *self == Kind::Random { "random" } else { "similar" })
    }
}

impl Likeness {
    /// Returns the next version of the object `id`, of about `size` bytes. Objects share something
    /// only if they have the same likeness, family and size.
    pub fn value(self, family: u64, id: u64, size: usize) -> Bytes {
        let seed = mix(mix(family) ^ mix((size * self.own.share) as u64).rotate_left(32));
        let template = expand(seed, size);
        let sources = [(self.own, mix(seed ^ mix(!id))), (self.changing, fresh_seed())];
        let [own, changing] = sources.map(|(runs, seed)| {
            let run_bytes = size * runs.share / 10_000 / runs.count;
            (run_bytes, expand(seed, 2 * (run_bytes + 1) * runs.count))
        });
        let mut sources = [&own, &changing].map(|(run, bytes)| (*run, bytes.chunks(2 * (run + 1))));
        let count = self.own.count + self.changing.count;
        let (mut value, mut done) = (Vec::with_capacity(size + size / 16), 0);
        for index in 0..count {
            // The two kinds of runs alternate as evenly as their numbers allow.
            let is_changing = index * self.changing.count % count < self.changing.count;
            let (run_bytes, chunks) = &mut sources[usize::from(is_changing)];
            let chunk = chunks.next().expect("there is a chunk for each run");
            let spread = if index % 3 == 0 { *run_bytes / RUN_SPREAD_DIVISOR } else { 0 };
            let length = *run_bytes - spread + usize::from(chunk[0]) % (2 * spread + 1);
            let start = (2 * index + 1) * size / (2 * count) - *run_bytes / 2;
            value.extend_from_slice(&template[done..start]);
            value.extend_from_slice(&chunk[1..=length]);
            done = start + *run_bytes;
        }
        value.extend_from_slice(&template[done..]);
        value.into()
    }
}

/// Returns a number that looks random, and that no other number gives: SplitMix64's output step.
pub fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

fn fresh_seed() -> u64 {
    mix(FRESH_SEEDS.fetch_add(1, Ordering::Relaxed))
}

/// Returns the bytes of a seed, at the cost of a copy: the pool, XORed with a word that belongs to
/// this seed and this pass over the pool.
fn expand(seed: u64, size: usize) -> Vec<u8> {
    let (pool, count) = (POOL.as_slice(), size.div_ceil(WORD_BYTES));
    let (mut words, mut low) = (Vec::with_capacity(count), seed);
    while words.len() < count {
        let high = mix(low);
        low = mix(high);
        let mask = u128::from(high) << 64 | u128::from(low);
        let part = &pool[..POOL_WORDS.min(count - words.len())];
        words.extend(part.iter().map(|word| (word ^ mask).to_le_bytes()));
    }
    let mut bytes = words.into_flattened();
    bytes.truncate(size);
    bytes
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Returns the bytes of `value` that are in no block that `base` has, and their runs.
    fn unshared(base: &[u8], value: &[u8]) -> (usize, usize) {
        let blocks: HashSet<&[u8]> = base.windows(WORD_BYTES).collect();
        let mut is_shared = vec![false; value.len()];
        for (at, _) in value.windows(WORD_BYTES).enumerate().filter(|it| blocks.contains(it.1)) {
            is_shared[at..at + WORD_BYTES].fill(true);
        }
        let runs = is_shared.chunk_by(|one, next| one == next).filter(|run| !run[0]);
        runs.fold((0, 0), |(bytes, count), run| (bytes + run.len(), count + 1))
    }

    #[test]
    fn no_block_of_random_values_occurs_twice() {
        let values = [16, 17, 256, 256, 10_000, 10_000, 40_000].map(random);
        let mut seen = HashSet::new();
        assert!(values.iter().flat_map(|it| it.windows(WORD_BYTES)).all(|it| seen.insert(it)));
    }

    #[test]
    fn values_have_their_size() {
        for size in (0..70).chain([3333, 3334, 16_384, 16_385]) {
            assert_eq!(Kind::Random.value(b"a", size).len(), size);
            assert_eq!(Kind::Similar.value(b"a", size).len(), size);
        }
    }

    #[test]
    fn updates_change_the_same_three_percent_and_keys_share_nothing() {
        let versions = [(); 5].map(|()| Kind::Similar.value(b"a", 10_000));
        let changes = |at: &usize| versions.iter().any(|it| it[*at] != versions[0][*at]);
        assert_eq!((0..10_000).filter(changes).count(), 300);
        assert_eq!(unshared(&versions[0], &versions[1]).1, 6);
        assert_eq!(unshared(&versions[0], &Kind::Similar.value(b"b", 10_000)), (10_000, 1));
    }

    #[test]
    fn objects_differ_as_on_a_real_control_plane() {
        // A patch has a head and a first copy, and three numbers for each run.
        let cases = [(POD, 11_000, 5, [287, 440]), (NODE_LEASE, 480, 4, [34, 101])];
        for (likeness, size, step_bytes, expected) in cases {
            let first = likeness.value(1, 1, size);
            for (id, expected) in [1, 2].into_iter().zip(expected) {
                let (bytes, runs) = unshared(&first, &likeness.value(1, id, size));
                let patch: usize = 9 + bytes + step_bytes * runs;
                assert!(patch.abs_diff(expected) <= expected / 6, "{patch} for {expected}");
            }
            let stranger = likeness.value(2, 1, size);
            assert_eq!(unshared(&first, &stranger), (stranger.len(), 1));
        }
    }

    #[test]
    fn versions_of_an_object_differ_in_length() {
        for (likeness, size) in [(POD, 10_000), (NODE_LEASE, 500), (NODE, 6000), (EVENT, 600)] {
            let sizes: HashSet<usize> = (0..50).map(|_| likeness.value(0, 0, size).len()).collect();
            assert!(sizes.len() > 1 && sizes.iter().all(|it| it.abs_diff(size) < size / 20));
        }
    }
}
