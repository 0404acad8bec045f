//! The stores that tests of the data directory begin with.

use super::Harness;

/// Moves the store out of `member/`, as layout 5 has it.
pub const FLATTEN: &str = "mv data/member/keyspaces data \
    && rm data/member/ringbolt data/member/snap \
    && rm -f data/member/id data/member/started data/member/wal/_sentinel own/owner \
    && (rmdir data/member/wal data/member || true) \
    && echo ringbolt data 5 > data/ringbolt \
    && find . -name data-dir -exec sed -i 's,/member/keyspaces/,/keyspaces/,' {} +";

/// A harness whose server wrote one key and was then killed.
pub fn with_data(name: &str, flags: &[&str]) -> Harness {
    let harness = Harness::new(name);
    harness.start(flags).put("key", "old");
    harness
}
