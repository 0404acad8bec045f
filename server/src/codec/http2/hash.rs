//! A deterministic hasher for stream ids, so that iteration order never depends on a random seed.

use std::hash::{BuildHasherDefault, Hash, Hasher};

use hashbrown::HashMap;

use crate::limits::TABLE_CAPACITY_MIN;

/// A multiplicative hash. Each connection has its own map, so a client that picks colliding ids
/// causes collisions only in its own.
pub type FixedHash = BuildHasherDefault<FixedHasher>;

/// See [`FixedHash`].
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedHasher(u64);

/// Shrinks a map that is less than one eighth full. Cheap enough to call after every removal.
pub fn trim<K: Eq + Hash, V>(map: &mut HashMap<K, V, FixedHash>) {
    if map.capacity() > TABLE_CAPACITY_MIN && map.len() < map.capacity() / 8 {
        map.shrink_to(2 * map.len());
    }
}

impl Hasher for FixedHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(u64::from(value));
    }

    fn write_u64(&mut self, value: u64) {
        let mixed = (self.0 ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }
}
