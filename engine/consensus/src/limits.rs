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
/// About this many are in flight under a steady load.
pub(crate) const READ_REQUESTS_UNDER_LOAD: usize = 8;
/// Maximum requests that a leader has not answered. It drops further ones, which are repeated.
pub(crate) const CONFIRMATIONS_MAX: usize = 32 * READ_REQUESTS_MAX;
/// A follower that is silent for more ticks than this gets no announcements.
pub(crate) const ANNOUNCEMENT_SILENCE_TICKS: u64 = 2;
/// A follower that is up to date may lack this many bytes of recent entries, however few it has
/// stored lately. A link of 1 Mbit/s carries them in half a second.
pub(crate) const BACKLOG_BYTES_FREE: u64 = 64 * 1024;
/// How often the election timeout doubles while elections fail.
pub(crate) const ELECTION_DOUBLINGS_MAX: u32 = 3;
/// The largest term or index in a valid message. Incrementing it cannot overflow.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

const _: () = assert!(MESSAGE_BYTES_MAX <= COMMITTED_BYTES_MAX);
