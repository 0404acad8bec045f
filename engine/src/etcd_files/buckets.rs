//! The names of etcd's buckets, and of the fixed keys in them.

/// Alarms: the key is an `AlarmMember`, the value is empty.
pub const ALARM: &[u8] = b"alarm";
/// Holds `AUTH_ENABLED` and `AUTH_REVISION`.
pub const AUTH: &[u8] = b"auth";
/// Roles by name, as `authpb.Role`.
pub const AUTH_ROLES: &[u8] = b"authRoles";
/// Users by name, as `authpb.User`.
pub const AUTH_USERS: &[u8] = b"authUsers";
/// Holds `CLUSTER_VERSION` and `DOWNGRADE`.
pub const CLUSTER: &[u8] = b"cluster";
/// All versions by revision, as `mvccpb.KeyValue`.
pub const KEY: &[u8] = b"key";
/// Leases by big-endian id, as `leasepb.Lease`.
pub const LEASE: &[u8] = b"lease";
/// Members by hexadecimal id, as JSON.
pub const MEMBERS: &[u8] = b"members";
/// The hexadecimal ids of removed members.
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
/// Holds the Raft position, the compacted revision and the storage version.
pub const META: &[u8] = b"meta";

/// One byte, 0 or 1.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
/// A big-endian `u64`.
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// Text, such as `3.7.0`.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// JSON with the target version of a downgrade.
pub const DOWNGRADE: &[u8] = b"downgrade";
/// JSON with the voters and learners; from 3.5.
pub const CONF_STATE: &[u8] = b"confState";
/// The index of the last applied entry, a big-endian `u64`.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The last compaction that is complete, as a key of the bucket `KEY`.
pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
/// The last compaction that was requested, in the same form.
pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
/// Text, such as `3.7.0`; from 3.6.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The term of the last applied entry, a big-endian `u64`; from 3.5.
pub const TERM: &[u8] = b"term";
