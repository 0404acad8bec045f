//! What to provide for a store of a given stored size: the rules of docs/manual/sizing.md, and
//! their inverses. The stored size is `dbSize` if values share nothing, and less otherwise.
//! The tuner and `ringbolt-admin assess` share them.

/// One mebibyte.
pub const MIB: u64 = 1024 * 1024;

/// The process without data and clients, at most.
const PROCESS_BYTES: u64 = 32 * MIB;
const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * MIB;
const MEMORY_BUDGET_DIVISOR: u64 = 16;
/// The memory that deleting a key takes until the delete is compacted.
const KEY_DELETE_BYTES: u64 = 128;
/// The spare segments and the longer WAL of a small store grow with it, between these bounds.
const DISK_EXTRA_BYTES_MIN: u64 = 24 * MIB;
const DISK_EXTRA_BYTES_MAX: u64 = 260 * MIB;
const DISK_EXTRA_FACTOR: u64 = 6;
/// Two checkpoints, a WAL of twice the store and the reserve, in eighths of the store.
const DISK_EIGHTHS: u64 = 41;
/// The WAL that a leader may keep for a slow follower, in eighths of the store.
const DISK_FOLLOWER_EIGHTHS: u64 = 16;

/// What the server keeps free for clients by default, with this much memory.
pub fn memory_budget_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes / MEMORY_BUDGET_DIVISOR).max(MEMORY_BUDGET_BYTES_MIN)
}

/// The RAM of a member at which this store gets NOSPACE, with the default memory budget.
pub fn ram_bytes(stored_bytes: u64, keys: u64) -> u64 {
    // The allocator's size classes add at most a quarter.
    let needed = stored_bytes + stored_bytes / 4 + keys * KEY_DELETE_BYTES + PROCESS_BYTES;
    needed + (needed / (MEMORY_BUDGET_DIVISOR - 1)).max(MEMORY_BUDGET_BYTES_MIN)
}

/// The disk space for one of `members`.
pub fn disk_bytes(stored_bytes: u64, members: u64) -> u64 {
    let eighths = DISK_EIGHTHS + if members > 1 { DISK_FOLLOWER_EIGHTHS } else { 0 };
    let extra = DISK_EXTRA_BYTES_MIN + DISK_EXTRA_FACTOR * stored_bytes;
    stored_bytes / 8 * eighths + extra.min(DISK_EXTRA_BYTES_MAX)
}

/// The largest stored size in `ram_bytes`, beside this memory budget.
pub fn stored_in_ram(ram_bytes: u64, budget_bytes: u64) -> u64 {
    ram_bytes.saturating_sub(budget_bytes.saturating_add(PROCESS_BYTES)) / 5 * 4
}

/// The largest stored size of a single member on `disk_bytes`.
pub fn stored_on_disk(disk_bytes: u64) -> u64 {
    let large = disk_bytes.saturating_sub(DISK_EXTRA_BYTES_MAX) / DISK_EIGHTHS;
    let small =
        disk_bytes.saturating_sub(DISK_EXTRA_BYTES_MIN) / (DISK_EIGHTHS + 8 * DISK_EXTRA_FACTOR);
    8 * large.max(small)
}

/// A size as the server's configuration takes it, without rounding.
pub fn setting(bytes: u64) -> String {
    match bytes {
        _ if bytes.is_multiple_of(1024 * MIB) => format!("{}GiB", bytes / (1024 * MIB)),
        _ if bytes.is_multiple_of(MIB) => format!("{}MiB", bytes / MIB),
        _ => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inverses_give_the_size_back() {
        for size in [10 * MIB, 100 * MIB, 2000 * MIB, 64_000 * MIB] {
            let ram = ram_bytes(size, 0);
            assert!(stored_in_ram(ram, memory_budget_bytes(ram)).abs_diff(size) < 64);
            assert_eq!(stored_on_disk(disk_bytes(size, 1)), size);
        }
    }
}
