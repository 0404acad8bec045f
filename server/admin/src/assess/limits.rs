//! The limits of an assessment.

/// The ranges that are sampled if etcd's metrics cannot be read. etcd counts all keys of a range
/// whatever the limit, and holds up writes meanwhile, so these are ranges that stay small in a
/// Kubernetes cluster of any size.
pub const SAMPLE_PREFIXES: [&str; 4] = [
    "/registry/leases/kube-system/",
    "/registry/serviceaccounts/kube-system/",
    "/registry/services/specs/kube-system/",
    "/registry/roles/kube-system/",
];
/// The keys that are read from each of those ranges.
pub const SAMPLE_KEYS_MAX: i64 = 16;
/// How much is read of the response to a call that is expected to be refused.
pub const REFUSAL_BYTES_MAX: u64 = 64 * 1024;
/// A larger size in a member's status is not believed. This keeps the estimates from overflowing.
pub const DATABASE_BYTES_MAX: u64 = 1 << 48;
/// Reading a snapshot may take this fraction of the free memory. The rest stays with the other
/// programs and with the page cache, on which etcd depends.
pub const FREE_MEMORY_DIVISOR: u64 = 2;
/// The memory of the process is measured each time that this much of a snapshot has been read.
pub const MEMORY_CHECK_BYTES: usize = 1024 * 1024;
/// The longest text that the variables of a settings file may expand to.
pub const EXPANDED_BYTES_MAX: usize = 128 * 1024;
/// The most words or variables that are taken from one settings file.
pub const ENTRIES_MAX: usize = 1024;
