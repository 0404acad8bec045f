//! The limits of the simulation.

/// Block size of simulated files: the unit of the page cache and of direct I/O.
pub const BLOCK_BYTES: usize = 4096;
/// Maximum size of a simulated file. A larger offset indicates a bug.
pub const FILE_BYTES_MAX: u64 = 4 << 30;
/// Maximum unread bytes in one direction of a connection before the sender blocks.
pub const WINDOW_BYTES: usize = 256 * 1024;
/// The unit in which a bandwidth-limited link transmits.
pub const SEGMENT_BYTES: usize = 4096;
/// How long a kernel delays an acknowledgement. Linux does so at worst, and the simulation always.
pub(super) const ACKNOWLEDGEMENT_DELAY_NS: u64 = 40_000_000;
/// The time until a lost packet is sent again, as in Linux. It doubles if that packet is lost too.
pub(super) const RETRANSMISSION_NS: u64 = 200_000_000;
/// A packet is lost at most this many times in a row.
pub(super) const RETRANSMISSIONS_MAX: usize = 8;
/// Length of a listener's accept queue. Further connections are refused.
pub const BACKLOG_MAX: usize = 128;
/// Maximum steps at one instant of virtual time. More indicate a task that wakes itself forever.
pub const TURNS_WITHOUT_TIME_MAX: u64 = 1_000_000;

const _: () = assert!(BLOCK_BYTES == crate::limits::DIRECT_ALIGN_BYTES);
/// On average, one in this many clock reads is delayed by up to `SimConfig::work_ns`.
pub(super) const CLOCK_READS_PER_LONG_WORK: u64 = 64;
/// Maximum simulated delay of an ordinary clock read, one that is not picked for a long delay (see
/// [`CLOCK_READS_PER_LONG_WORK`]).
pub(super) const SHORT_WORK_NS: u64 = 2_000;
