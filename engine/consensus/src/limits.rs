//! The limits of the consensus crate.

/// Maximum bytes of entries in one append message. A single entry may exceed it.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;
/// A probe with more bytes of entries than this is not repeated until the follower has answered it.
pub(crate) const PROBE_REPEAT_BYTES_MAX: usize = 4096;
/// Maximum unacknowledged append messages per follower.
pub(crate) const MESSAGES_IN_FLIGHT_MAX: usize = 64;
/// Maximum bytes of committed entries that one step returns. A single entry may exceed it.
pub(crate) const COMMITTED_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum reads that wait for a read index. The caller must enforce this limit.
pub const READS_WAITING_MAX: usize = 64 * 1024;
/// Maximum `ReadIndex` requests that one member has in flight.
pub(crate) const READ_REQUESTS_MAX: usize = 32;
/// The number of `ReadIndex` requests that a member aims to have in flight under a steady load.
pub(crate) const READ_REQUESTS_UNDER_LOAD: usize = 8;
/// Maximum `ReadIndex` requests that wait on a leader for their answer. It drops further requests,
/// and their senders repeat them.
pub(crate) const CONFIRMATIONS_MAX: usize = 32 * READ_REQUESTS_MAX;
/// The leader stops announcing its durable index (CN10) to a follower that has been silent for more
/// ticks than this.
pub(crate) const ANNOUNCEMENT_SILENCE_TICKS: u64 = 2;
/// A follower still counts as up to date if it lacks this many bytes of recent entries, however few
/// it has stored lately. A link of 1 Mbit/s carries them in half a second.
pub(crate) const BACKLOG_BYTES_FREE: u64 = 64 * 1024;
/// The maximum number of times that the election timeout doubles while elections keep failing.
pub(crate) const ELECTION_DOUBLINGS_MAX: u32 = 3;
/// The largest term or index in a valid message. Incrementing it cannot overflow.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

const _: () = assert!(MESSAGE_BYTES_MAX <= COMMITTED_BYTES_MAX);
