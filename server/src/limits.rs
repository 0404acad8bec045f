//! The limits and tuning constants of the server.
//!
//! "Under memory pressure" means that `budget::policy` shrinks buffers. That module also defines
//! the levels of `Pressure`.

use std::time::Duration;

use ringbolt_engine::limits::{BACKUP_READS_PER_STEP, RANGE_CHUNK_SLACK_BYTES, WAL_READ_BYTES};

/// Largest frame payload we accept, as advertised in SETTINGS. Source: RFC 9113 6.5.2, and etcd.
pub const FRAME_BYTES_MAX: usize = 16_384;
/// Largest frame payload we send, even if the client accepts more, so that streams interleave
/// fairly.
pub const FRAME_SENT_BYTES_MAX: usize = 16_384;
/// Initial receive window of a stream.
pub const STREAM_WINDOW_BYTES: u32 = 65_535;
/// Replaces [`STREAM_WINDOW_BYTES`] while a connection holds too many partial requests.
pub const NARROW_WINDOW_BYTES: u32 = 1024;
/// Most credit that a receive window is granted in advance of a large request. It exceeds the
/// largest request.
pub const WINDOW_ADVANCE_BYTES_MAX: usize = 1 << 30;
/// Receive window of a connection, granted during the handshake.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Hard limit on the open streams of a connection, regardless of `--max-concurrent-streams`. It
/// is advertised to a client that reaches half of it.
pub const STREAMS_PER_CONNECTION_MAX: usize = 1 << 17;
/// Closed streams that are tracked to distinguish a late frame from a protocol error.
pub const CLOSED_STREAMS_TRACKED_MAX: usize = 256;
/// Largest header block, including its CONTINUATION frames.
pub const HEADER_BLOCK_BYTES_MAX: usize = 64 * 1024;
/// Most CONTINUATION frames in one header block.
pub const CONTINUATIONS_MAX: usize = 32;
/// Largest decoded header list, measured as in RFC 9113 6.5.2.
pub const HEADER_LIST_BYTES_MAX: usize = 256 * 1024;
/// Size of a connection's HPACK dynamic table: the protocol default, which we never raise.
pub const HEADER_TABLE_BYTES_MAX: usize = 4096;
/// Header blocks cached per connection, so that a repeated block is not decoded again.
pub const HEADER_CACHE_ENTRIES: usize = 8;
/// A header block is not cached if its encoded or decoded size exceeds this.
pub const HEADER_CACHE_BLOCK_BYTES_MAX: usize = 2048;
/// A connection stops encoding frames while this much output is waiting for the socket.
pub const OUTPUT_PENDING_BYTES_MAX: usize = 256 * 1024;
/// Backpressure: a connection stops reading requests while this much output is waiting. The count
/// is the encoded bytes plus [`READY_STREAM_BYTES`] for each stream that is ready to send.
pub const OUTPUT_BACKPRESSURE_BYTES: usize = 2 * OUTPUT_PENDING_BYTES_MAX;
/// Replaces [`OUTPUT_BACKPRESSURE_BYTES`] under memory pressure.
pub const OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES: usize = 32 * 1024;
/// Estimated output of a stream that is ready to send but not encoded yet.
pub const READY_STREAM_BYTES: usize = 256;
/// Without memory pressure, a socket write gathers output until it has this size. A connection gets
/// one write per turn of the executor, so this must exceed the size of the watch events that one
/// turn's requests cause.
pub const WRITE_BYTES_MAX: usize = 1024 * 1024;
/// Most buffers in one vectored write.
pub const OUTPUT_SLICES_MAX: usize = 512;
/// The queue of streams blocked on the connection window is purged of closed streams when its
/// length exceeds twice the number of open streams plus this.
pub const BLOCKED_STREAMS_SLACK: usize = 64;
/// Most non-gRPC HTTP/2 requests in progress on one connection, apart from those to the gateway.
pub const HTTP_CALLS_MAX: usize = 16;
/// A connection refuses non-gRPC HTTP/2 requests while this much output is buffered.
pub const HTTP_RESPONSES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Payload up to this size is copied next to its frame header. Larger payload is written without a
/// copy.
pub const COPIED_PAYLOAD_BYTES_MAX: usize = 2048;
/// Backpressure: a handler waits while this many bytes are in its stream's send queue.
pub const STREAM_QUEUE_BYTES_MAX: usize = 64 * 1024;
/// Burst size of the token bucket for resets that a client provokes (CVE-2025-8671).
pub const RESETS_BURST: u32 = 2_000;
/// Refill rate of the bucket of [`RESETS_BURST`].
pub const RESETS_PER_S: u32 = 500;
/// Burst size of the token bucket for frames that carry no request: SETTINGS, PING, WINDOW_UPDATE,
/// PRIORITY, empty DATA and unknown types.
pub const IDLE_FRAMES_BURST: u32 = 10_000;
/// Refill rate of the bucket of [`IDLE_FRAMES_BURST`].
pub const IDLE_FRAMES_PER_S: u32 = 2_000;
/// Frames with which a client may react to each frame we send, beyond [`IDLE_FRAMES_BURST`].
pub const REACTIONS_PER_SENT_FRAME: u32 = 4;
/// Most frames that a client can save up from [`REACTIONS_PER_SENT_FRAME`]. It is enough for all of
/// the client's streams ending at once.
pub const REACTIONS_MAX: u32 = 1 << 20;
/// DATA of this size on a closed stream is the rest of a request, not a flood of small frames.
pub const LATE_PAYLOAD_BYTES_MIN: usize = 1024;
/// A change of the initial window size visits every open stream. It takes one token from the bucket
/// of [`IDLE_FRAMES_BURST`] per this many streams.
pub const WINDOW_CHANGES_PER_IDLE_FRAME: usize = 128;
/// Tokens that an oversized header list takes from the bucket of [`RESETS_BURST`], to reflect the
/// cost of decoding the list.
pub const OVERSIZE_HEADERS_IN_RESETS: u32 = 400;
/// A client gets a strike for each ping that follows the previous one sooner than this.
pub const PING_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Replaces [`PING_INTERVAL_MIN`] while the client has no open stream.
pub const PING_INTERVAL_WITHOUT_STREAM_MIN: Duration = Duration::from_secs(2 * 3600);
/// How many strikes for pinging too often a client may get. One more closes the connection.
pub const PING_STRIKES_MAX: u32 = 2;
/// The server pings a connection that has been idle this long. Source: etcd's
/// `--grpc-keepalive-interval`.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 3600);
/// Caps the keepalive interval after the client has sent GOAWAY.
pub const GOAWAY_IDLE_TIME_MAX: Duration = Duration::from_secs(5);
/// The server closes a connection that stays idle this long after a ping. Source: etcd's
/// `--grpc-keepalive-timeout`.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Protocol detection gives up after this many bytes without a complete HTTP/1 request line.
pub const REQUEST_LINE_BYTES_MAX: usize = 8 * 1024;
/// Time allowed for an HTTP/1 request line, or for the HTTP/2 preface and the first SETTINGS frame.
/// Source: grpc-go's connection timeout.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(120);
/// Time allowed for a client to read the last frames of a closing connection.
pub const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);
/// A gRPC request may exceed `--max-request-bytes` by this much, as in etcd.
pub const MESSAGE_SLACK_BYTES: usize = 512 * 1024;
/// A connection shrinks its streams' windows to [`NARROW_WINDOW_BYTES`] when its partly received
/// requests that have no memory reservation exceed this size.
pub const PARTIAL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Replaces [`PARTIAL_BYTES_MAX`] under memory pressure.
pub const PARTIAL_BYTES_LOW_MEMORY_MAX: usize = 256 * 1024;
/// Most large requests of one connection that have their memory reserved and are still arriving.
/// The connection's timer visits them all.
pub const UPLOADS_ACTIVE_MAX: usize = 1024;
/// Most unread request bytes that a connection may park, that is, hold outside its flow-control
/// window while their handlers are busy.
pub const PARKED_BYTES_PER_CONNECTION_MAX: usize = 16 * 1024 * 1024;
/// How often a connection retries to park unread requests (hold them outside its flow-control
/// window) after there was no room for them.
pub const PARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a half-closed watch stream without watchers stays open. etcd keeps such a stream for as
/// long as its connection lasts.
pub const ABANDONED_STREAM_TIME_MAX: Duration = Duration::from_secs(30);
/// A WAL write that takes longer is logged as "slow fdatasync".
pub const SLOW_WAL_WRITE: Duration = Duration::from_secs(1);
/// Most bytes of log lines queued for output. Further lines are dropped and counted.
pub const LOG_QUEUE_BYTES_MAX: usize = 1024 * 1024;
/// How long the process waits at exit for queued log lines to be written.
pub const LOG_FLUSH_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of members whose names the log remembers, over all keyspaces.
pub const LOG_MEMBER_NAMES_MAX: usize = 4096;
/// How many lines of one kind the log's limiter admits within `LOG_REPEATS_PERIOD`.
pub const LOG_REPEATS_MAX: u64 = 10;
/// How often the log reports the repeated lines that its rate limiter has left out, while they keep
/// coming.
pub const LOG_REPEATS_PERIOD: Duration = Duration::from_secs(30);
/// A flood of repeated log lines counts as over after this time without such a line. It exceeds the
/// default request timeout, because in an outage calls may fail only once per timeout.
pub const LOG_REPEATS_PAUSE: Duration = Duration::from_secs(10);
/// How often the log's writer thread checks whether a [`LOG_REPEATS_PERIOD`] has ended.
pub const LOG_REPEATS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most kinds of lines that the log's limiter tracks at once. Further kinds are not limited.
pub const LOG_REPEATS_KINDS_MAX: usize = 1024;
/// A call that took longer than this is assumed to have been delayed by an outage, even if it
/// succeeded. Its slow-call warning is then rate-limited like that of a failed call.
pub const LOG_OUTAGE_CALL_TIME: Duration = Duration::from_secs(1);
/// How often a process with a controlling terminal checks whether it still has it.
pub const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A SIGHUP is a hang-up if it is this close in time to the loss of the terminal.
pub const HANG_UP_WINDOW: Duration = Duration::from_secs(2);
/// A connection's hash tables are not shrunk while their capacity is at most this.
pub const TABLE_CAPACITY_MIN: usize = 64;
/// Capacity that a connection's buffer of HTTP/2 events keeps between reads.
pub const EVENTS_CAPACITY: usize = 128;
/// Capacity that a connection's queue of call timings keeps between writes.
pub const UNSENT_TIMINGS_CAPACITY: usize = 128;

/// A connection yields to other tasks after decompressing this many request bytes.
pub const DECOMPRESS_YIELD_BYTES: usize = 1 << 20;

const _: () = assert!(FRAME_SENT_BYTES_MAX <= OUTPUT_PENDING_BYTES_MAX);
const _: () = assert!(BUNDLE_MESSAGES_MAX < RELAY_CHUNKS_MAX);
const _: () = assert!(COPIED_PAYLOAD_BYTES_MAX <= FRAME_SENT_BYTES_MAX);
const _: () = assert!(HEADER_BLOCK_BYTES_MAX >= 2 * FRAME_BYTES_MAX);
const _: () = assert!(OUTPUT_BACKPRESSURE_BYTES > OUTPUT_PENDING_BYTES_MAX);
const _: () = assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);

/// Target size of the events in one watch response. The last revision is completed even if it
/// exceeds this.
pub const WATCH_RESPONSE_BYTES: usize = 64 * 1024;
/// Replaces [`WATCH_RESPONSE_BYTES`] for a watch stream that is not part of a wide fan-out. In a
/// wide fan-out, events go to very many watchers at once.
pub const WATCH_NARROW_RESPONSE_BYTES: usize = 256 * 1024;
/// Replaces [`STREAM_QUEUE_BYTES_MAX`] for a watch stream that is not part of a wide fan-out. It is
/// enough for one socket write.
pub const WATCH_QUEUE_BYTES: usize = WRITE_BYTES_MAX;
/// Most bytes that a connection's watch streams may together queue for one socket write during a
/// wide fan-out, in which events go to very many watchers at once.
pub const FAN_OUT_WRITE_BYTES: usize = OUTPUT_PENDING_BYTES_MAX;
/// How many waiting streams of a wide fan-out are woken at a time when their connection has room
/// again.
pub const FAN_OUT_WAKES_MAX: usize = 16;
/// Most unsent data that the kernel buffers for a connection that has had a wide fan-out.
pub const FAN_OUT_UNSENT_BYTES: u32 = 256 * 1024;
/// A watch stream lets other calls go first after this many requests.
pub const WATCH_REQUESTS_PER_STEP: u64 = 32;
/// In a wide fan-out, a watch stream lets other calls go first after sending this many bundles or
/// responses.
pub const WATCH_DELIVERIES_PER_STEP: u64 = 8;
/// A watch stream lets other calls go first after reading this many changes of a revision that is
/// too large to buffer.
pub const WATCH_STREAMED_CHANGES_PER_STEP: usize = 500;
/// How often a waiting progress request checks whether the writes before it have been published to
/// the watchers.
pub const WATCH_PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Watchers that a stream removes, or checks for progress, before it lets other calls go first.
pub const WATCHERS_PER_STEP: usize = 128;
/// Most ids that a stream keeps reserved for watchers that a compaction ended and the client has
/// not cancelled. Beyond this, the lowest ids are freed.
pub const ENDED_WATCHERS_MAX: usize = 1024;
/// Chunk size of a large Range response. A smaller response is sent in one piece.
pub const RANGE_CHUNK_BYTES: usize = ringbolt_engine::limits::RANGE_CHUNK_BYTES;
/// A response up to this size needs no capacity in the memory budget. Admission control already
/// limits the number of such calls.
pub const RESPONSE_EXEMPT_BYTES: usize = 64 * 1024;
/// Replaces [`RESPONSE_EXEMPT_BYTES`] while calls fill the memory budget: a larger result then has
/// to wait for memory. The result of a Kubernetes transaction fits in this size.
pub const TINY_RESULT_BYTES: usize = 4 * 1024;
/// While unsent responses fill the memory budget, each connection may still send this many bytes of
/// responses to writes in each [`RESPONSE_ALLOWANCE_INTERVAL`].
pub const RESPONSE_ALLOWANCE_BYTES: usize = 32 * 1024;
/// How often the allowances [`RESPONSE_ALLOWANCE_BYTES`] and [`IN_PROCESS_ALLOWANCE_BYTES`] are
/// renewed.
pub const RESPONSE_ALLOWANCE_INTERVAL: Duration = Duration::from_millis(250);
/// While the memory budget is full, the gateway reads and the Lock and Election calls of one shard
/// may together still take this many bytes in each [`RESPONSE_ALLOWANCE_INTERVAL`].
pub const IN_PROCESS_ALLOWANCE_BYTES: usize = 256 * 1024;
/// A transaction with at most this many fields decodes to about a megabyte or less, and is decoded
/// without reserving memory first.
pub const TXN_SMALL_FIELDS_MAX: usize = 2048;
/// Extra capacity of a chunk buffer, so that a typical last key-value fits without reallocation.
pub const CHUNK_SLACK_BYTES: usize = RANGE_CHUNK_SLACK_BYTES;

/// If at least this many shards are *spare* (home to no keyspace), they alone serve TCP
/// connections. A single spare shard would be busier than the home shard that it relieves.
pub const SPARE_SHARDS_MIN: usize = 2;
/// Limits how many connections a shard takes over from other shards before it yields: one, plus the
/// free memory budget divided by this.
pub const HANDOFF_BUDGET_BYTES: usize = 32 * ringbolt_io::limits::INBOX_BYTES_MAX;
/// Most open calls that one shard may relay to one keyspace. The memory budget binds first.
pub const RELAY_CALLS_MAX: usize = 1 << 30;
/// The home shard keeps the allocations of this many ended calls per relay channel, for reuse.
pub const RELAY_CALLS_REUSED_MAX: usize = 4096;
/// A message is relayed to another shard in decoded form only if that form takes at most this much
/// memory, or no more than the encoded message.
pub const RELAY_DECODED_BYTES_MAX: usize = 2048;
/// Largest write request whose log entry is encoded in advance by the connection's shard, before
/// the request is relayed to the keyspace's home shard.
pub const RELAY_DRAFT_BYTES_MAX: usize = 256 * 1024;
/// The relay's proxy returns flow-control credit to the home shard when it owes this many bytes, or
/// [`RELAY_CREDIT_CHUNKS`] chunks. Both must be below the amounts that block the stream.
pub const RELAY_CREDIT_BYTES: usize = STREAM_QUEUE_LOW_MEMORY_BYTES / 2;
/// The relay's proxy returns flow-control credit to the home shard when it owes credit for this
/// many response chunks, or for [`RELAY_CREDIT_BYTES`].
pub const RELAY_CREDIT_CHUNKS: usize = RELAY_CHUNKS_MAX / 2;
/// The home shard charges the responses that are on their way to another shard in steps of this
/// size. The other shard acknowledges each step with a *receipt*, which ends its charge.
pub const RELAY_RECEIPT_BYTES: usize = 256 * 1024;
/// How long a shard may delay its receipt for relayed responses (see [`RELAY_RECEIPT_BYTES`]), so
/// that the receipt can travel together with another message to the home shard.
pub const RELAY_RECEIPT_DELAY: Duration = Duration::from_millis(20);
/// Capacity of a relay mailbox. Further messages wait in the sender's outbox.
pub const RELAY_MAILBOX_MAX: usize = 1 << 14;
/// A buffer of relay messages keeps room for this many after a burst.
pub const RELAY_BATCH_KEPT: usize = 1024;
/// Most request messages of one stream that are forwarded but not yet consumed on the home shard. A
/// batch counts as one message.
pub const RELAY_MESSAGES_IN_FLIGHT_MAX: usize = 8;
/// A batch of small request messages is forwarded to the home shard when it reaches this size.
pub const RELAY_REQUEST_BATCH_BYTES: usize = STREAM_QUEUE_BYTES_MAX / RELAY_MESSAGES_IN_FLIGHT_MAX;
/// Replaces [`STREAM_QUEUE_BYTES_MAX`] for the response to a relayed unary call, once it has
/// begun to leave for the client. It is enough for one socket write, so that a chunk does not have
/// to wait for the credit of the chunk before it.
pub const RELAY_QUEUE_BYTES: usize = CHUNKED_SLICE_BYTES;
/// Most chunks of one relayed response for which the proxy has not yet returned credit.
pub const RELAY_CHUNKS_MAX: usize = 256;
/// Most responses in one bundle, a batch that is sent together. An in-process call gets each
/// response as a separate chunk.
pub const BUNDLE_MESSAGES_MAX: usize = 64;
/// A bundle (batch) of responses of at least this size is written to the socket before other
/// tasks run.
pub const BUNDLE_FLUSH_BYTES: usize = 8 * 1024;

/// Without `--memory-budget`, the stores must leave the memory limit divided by this for clients.
pub const MEMORY_BUDGET_DIVISOR: u64 = 16;
/// The least memory that the stores leave for clients without `--memory-budget`.
pub const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The memory budget for clients is the free memory divided by this.
pub const BUDGET_FREE_DIVISOR: u64 = 2;
/// The memory budget begins to shrink when the resident memory comes this close to the level that
/// raises NOSPACE.
pub const BUDGET_ALARM_GAP_BYTES: u64 = 12 * 1024 * 1024;
/// Without a control group, the default budget is at most the machine's RAM divided by this.
pub const BUDGET_MACHINE_DIVISOR: u64 = 4;
/// The memory budget does not shrink below this, so that a full store can still be read and
/// emptied.
pub const BUDGET_SHRUNK_BYTES_MIN: usize = 8 * 1024 * 1024;
/// How often a shard with clients resizes the memory budget and measures the kernel memory of their
/// sockets.
pub const RESIZE_INTERVAL: Duration = Duration::from_millis(250);
/// How often a shard resizes the budget while clients hold more than a quarter of their allowed
/// memory.
pub const RESIZE_BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// A shard resizes the memory budget and measures its sockets ahead of schedule once the bytes that
/// it has charged or transferred since the last measurement exceed the clients' allowed memory
/// divided by this.
pub const RESIZE_GROWTH_DIVISOR: usize = 16;
/// The time between two rounds of evicting clients when the process is short of memory.
pub const EVICTION_ROUND_INTERVAL: Duration = RESIZE_BUSY_INTERVAL;
/// One round of eviction ends at most the number of candidate clients divided by this, because the
/// memory that each holds is only an estimate.
pub const EVICTION_ROUND_DIVISOR: usize = 4;
/// A connection younger than this may be a health probe, and is evicted only if it holds more than
/// [`NEWCOMER_BYTES_MAX`].
pub const NEWCOMER_TIME_MAX: Duration = Duration::from_millis(500);
/// A connection younger than [`NEWCOMER_TIME_MAX`] is not evicted while it holds at most this much
/// memory.
pub const NEWCOMER_BYTES_MAX: usize = 32 * 1024;
/// A shard's new connections that hold more than [`NEWCOMER_BYTES_MAX`] are still spared from
/// eviction as long as they together hold at most the memory of all clients divided by this.
pub const NEWCOMERS_HELD_DIVISOR: usize = 32;
/// The kernel's memory for a socket with empty buffers.
pub const SOCKET_BYTES: usize = 4 * 1024;
/// The unsent data that the kernel buffers for one socket is limited to the free memory divided by
/// this.
pub const SOCKET_UNSENT_DIVISOR: u64 = 1024;
/// The limit on the unsent data that the kernel buffers for one socket is never lower than this.
pub const SOCKET_UNSENT_BYTES_MIN: u64 = 32 * 1024;
/// A shard measures the kernel memory of this many sockets before it lets other tasks run.
pub const SOCKETS_PER_STEP: usize = 256;
/// Longest time that the socket of an ended connection stays open, with its kernel memory counted,
/// while it has unsent data.
pub const SOCKET_DRAIN_TIME_MAX: Duration = Duration::from_secs(30);
/// How often the socket of an ended connection is checked for unsent data.
pub const SOCKET_DRAIN_INTERVAL: Duration = Duration::from_millis(50);
/// The result of one call at a time may exceed the memory budget. Its size is limited to the
/// process's memory limit divided by this.
pub const RESULT_MEMORY_DIVISOR: u64 = 4;
/// A `BudgetShare` adds its charges to the process-wide sum in blocks. A block is the budget
/// divided by the number of shares and by this.
pub const BUDGET_BLOCKS_PER_SHARE: usize = 128;
/// Largest size of the blocks in which a `BudgetShare` adds its memory charges to the process-wide
/// sum.
pub const BUDGET_BLOCK_BYTES_MAX: usize = 1024 * 1024;
/// Buffers shrink (`Pressure::ShrinkBuffers`) once this much of the memory budget is used, however
/// large the budget is. More buffering would gain no speed.
pub const SHRINK_BUFFERS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// An overdraft (the one reservation that may exceed the budget) counts towards the pressure with
/// at most the budget divided by this.
pub const OVERDRAFT_DIVISOR: usize = 8;
/// A reservation is small if it is at most the room (the budget without the watchers) divided by
/// this. Small ones are granted until 2/3 of the room is used, others only until half.
pub const SMALL_RESERVATION_DIVISOR: usize = 128;
/// How often a shard whose calls wait for memory looks for what other shards have freed.
pub const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A client that has memory reserved for a request or response must transfer [`PACE_BYTES_MIN`] in
/// each interval of this length, or it may lose the reservation.
pub const PACE_INTERVAL: Duration = Duration::from_secs(1);
/// A client that has memory reserved for a request or response must transfer this many bytes in
/// each [`PACE_INTERVAL`], or it may lose the reservation.
pub const PACE_BYTES_MIN: usize = 64 * 1024;
/// A client that holds at most this much is not refused for lack of memory.
pub const SMALL_HOLDER_BYTES: usize = 128 * 1024;
/// If the memory budget stays exhausted although the clients above [`SMALL_HOLDER_BYTES`] are being
/// shed (their calls are ended), clients that hold more than this are shed too.
pub const SMALL_HOLDER_EXHAUSTED_BYTES: usize = 8 * 1024;
/// Interval between two checks of the memory pressure, while that is high enough for shedding
/// (ending the calls of the clients that hold the most).
pub const SHED_INTERVAL: Duration = Duration::from_millis(100);
/// How often a shard checks whether other shards have raised the pressure to `Pressure::Shed`. It
/// must notice in time to publish the size of its largest client before they begin to shed.
pub const SHED_IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// Shedding (ending the calls of the clients that hold the most memory) begins after this many
/// consecutive checks at `Pressure::Shed` or above.
pub const SHED_CHECKS: u32 = 10;
/// Shedding begins after this many consecutive checks at `Pressure::Exhausted`, even if
/// [`SHED_CHECKS`] has not been reached.
pub const SHED_CHECKS_EXHAUSTED: u32 = 5;
/// The least time between two log lines about one kind of refusal.
pub const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a *temporary* connection is served: one that arrives when the memory budget or the open
/// files are used up. The time is extended while it awaits a response.
pub const TEMPORARY_TIME_MAX: Duration = Duration::from_secs(10);
/// A shard's limit on temporary connections (see [`TEMPORARY_TIME_MAX`]) is the memory budget
/// divided by this.
pub const TEMPORARY_BUDGET_BYTES: usize = 512 * 1024;
/// The lowest limit on a shard's temporary connections. It is also their limit when the open files
/// are used up.
pub const TEMPORARY_CONNECTIONS_MIN: usize = 16;
/// The highest limit on a shard's temporary connections.
pub const TEMPORARY_CONNECTIONS_MAX: usize = 256;
/// A connection that arrives within this time after one from the same host was closed for overload
/// counts as a reconnect. It then has the same time to send a request.
pub const RECONNECT_TIME_MAX: Duration = Duration::from_millis(250);
/// Memory charge of an idle connection: its tasks, tables and I/O buffers.
pub const CONNECTION_BYTES: usize = 8 * 1024;
/// Memory charge of a call, in addition to its headers and its request.
pub const CALL_BYTES: usize = 1024;
/// Memory charge of a task, in addition to its future: executor slot, waker and timer. It applies
/// to a spawned handler and to the relay task of a stream.
pub const TASK_BYTES: usize = 768;
/// The memory that each watch stream counts for when the server looks for the client whose watches
/// hold the most. It roughly equals the stream's memory charge.
pub const WATCH_STREAM_WEIGHT_BYTES: usize = 2560;
/// Memory charge of a watcher. Its key range is charged once for all who watch it.
pub const WATCHER_BYTES: usize = 128;
/// Replaces [`STREAM_QUEUE_BYTES_MAX`] under memory pressure.
pub const STREAM_QUEUE_LOW_MEMORY_BYTES: usize = 4 * 1024;
/// Replaces [`WATCH_RESPONSE_BYTES`] under memory pressure.
pub const WATCH_RESPONSE_LOW_MEMORY_BYTES: usize = 4 * 1024;
/// Backpressure: a connection is not read while the server works on this many of its calls.
pub const WORKING_CALLS_MAX: usize = 8 * 1024;
/// From `Pressure::Wait` on, a connection is not read while the calls that the server works on for
/// it hold more than this.
pub const WORKING_BYTES_LOW_MEMORY_MAX: usize = 32 * 1024;
/// A connection may always have this many unanswered read requests, however many the other
/// connections have.
pub const UNANSWERED_READS_MIN: usize = 8;
/// How long a task dispatches the calls from one socket read, or the messages of one relay batch,
/// before it yields.
pub const DISPATCH_TIME_SLICE: Duration = Duration::from_millis(1);
/// A task that dispatches calls or relay messages checks whether [`DISPATCH_TIME_SLICE`] has passed
/// once per this many of them.
pub const CALLS_PER_CLOCK_CHECK: usize = 8;
/// Longest pause before a socket read while a connection has too many unanswered calls (see
/// [`WORKING_CALLS_MAX`]), so that pings, resets and window updates still arrive.
pub const READ_PAUSE_MAX: Duration = Duration::from_millis(500);
/// How many bytes of a large response are encoded at once. They fill one socket write.
pub const CHUNKED_SLICE_BYTES: usize = OUTPUT_PENDING_BYTES_MAX;
/// A write of at least this size counts as large, and small writes may overtake it. Nearly all
/// objects of Kubernetes are smaller.
pub const LARGE_WRITE_BYTES: u64 = 128 * 1024;
/// Pairs of a waiting time and a window in bytes. Until a large write has waited for a pair's time,
/// it is proposed only while the other large writes in flight total less than the pair's window.
/// The second window leaves half of the proposal queue to small writes.
pub const LARGE_WRITE_WINDOWS: [(Duration, u64); 2] =
    [(Duration::from_millis(250), 1024 * 1024), (Duration::from_secs(1), 8 * 1024 * 1024)];
/// For this long after a small write, more are expected, so [`LARGE_WRITE_WINDOWS`] applies.
pub const SMALL_WRITE_RECENT: Duration = Duration::from_secs(1);
/// How often the writes of closed calls are dropped from the backlog of writes that wait to be
/// proposed.
pub const BACKLOG_PURGE_INTERVAL: Duration = Duration::from_millis(50);
/// Once the header lists of a connection's open calls take this much memory, it refuses calls with
/// large header lists.
pub const HEADS_PER_CONNECTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A header list above this size counts as large for [`HEADS_PER_CONNECTION_BYTES_MAX`]. A header
/// list with a JWT is about a quarter of this size.
pub const LARGE_HEAD_BYTES: usize = 8 * 1024;
/// How long a large response pins its revision against removal by compaction. After that, a slow
/// client's call fails if the revision is compacted.
pub const LIST_PIN_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a response that is blocked on a slow client checks that its revision is still
/// available.
pub const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest name of a user or role. In a snapshot it is a key, and this is bbolt's limit.
pub const AUTH_NAME_BYTES_MAX: usize = 32 * 1024;
/// Bytes of a snapshot file in one message. They are encoded and hashed without yielding, and a put
/// may have to wait for one such step at each of its passes through the executor.
pub const SNAPSHOT_MESSAGE_BYTES: usize = 32 * 1024;
/// Memory charge of the buffers for sending a snapshot: an open and a finished bbolt leaf, the rest
/// of the leaf before them, and a message.
pub const SNAPSHOT_BUFFERS_BYTES: usize =
    3 * ringbolt_engine::limits::BBOLT_LEAF_BYTES + SNAPSHOT_MESSAGE_BYTES;
/// Most history hashes computed at once per keyspace. Each scans the whole history.
pub const CONCURRENT_HASHES_MAX: usize = 8;
/// How long a call of the Backup service waits for a quorum to confirm that this member is up to
/// date. It is below the backup tool's timeout.
pub const BACKUP_BARRIER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a call of the Backup service waits to reserve memory for a large message.
pub const BACKUP_RESERVE_TIME_MAX: Duration = Duration::from_secs(30);
/// Bytes of keys in one message of a full backup.
pub const BACKUP_CHUNK_BYTES: usize = 64 * 1024;
/// The memory that the Backup service reserves to read and encode one message of WAL entries.
pub const BACKUP_LOG_BUFFERS_BYTES: usize = (2 * BACKUP_READS_PER_STEP + 1) * WAL_READ_BYTES;
/// The leases, or the keys of one lease, that are checked or encoded before other tasks run.
pub const LEASE_ENTRIES_INLINE_MAX: usize = 1000;
/// Most encoded key-value bytes that a Range buffers. The rest is read again while it is sent.
pub const LIST_BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Replaces [`LIST_BUFFER_BYTES_MAX`] under memory pressure.
pub const LIST_BUFFER_LOW_MEMORY_BYTES: usize = 64 * 1024;
/// Replaces [`STREAM_QUEUE_BYTES_MAX`] for a Range response that is already in memory: enough for
/// one socket write.
pub const LIST_QUEUE_BYTES: usize = OUTPUT_PENDING_BYTES_MAX;
/// Most scan steps that a Range runs before it yields.
pub const LIST_STEPS_MAX: usize = 8;
/// A Range starts no further scan step after this time without yielding first.
pub const LIST_TIME_MAX: Duration = Duration::from_micros(100);
/// A single-key read takes far less than this, so it is timed only if the slow-read threshold is
/// lower.
pub const QUICK_READ_TIME: Duration = Duration::from_millis(1);
/// Most gets that wait for a read barrier in one task, which answers them without yielding.
pub const GETS_PER_BATCH_MAX: usize = 32;
/// Most keys that a large Range reads again at a time to refill its buffer.
pub const LIST_REFILL_KEYS: i64 = 256;

const _: () = assert!(STREAM_QUEUE_LOW_MEMORY_BYTES < STREAM_QUEUE_BYTES_MAX);
const _: () = assert!(HEADER_LIST_BYTES_MAX <= HEADS_PER_CONNECTION_BYTES_MAX);
/// Most revision samples that periodic auto-compaction keeps: enough for a year of retention.
pub const COMPACTION_SAMPLES_MAX: usize = 100_000;
/// Most distinct client versions in the metrics. A client can send any text as its version.
pub const CLIENT_VERSIONS_MAX: usize = 64;
/// Longest client version that is recorded. Each version is a label in every scrape.
pub const CLIENT_VERSION_BYTES_MAX: usize = 32;
/// Largest message we send: 2^31 - 1 bytes, as in etcd.
pub const RESPONSE_BYTES_MAX: usize = 0x7fff_ffff;
/// The buffer that coalesces small frames is sealed at this size. Otherwise it would be reallocated
/// and copied repeatedly while the client is not reading.
pub const OUTPUT_TAIL_BYTES_MAX: usize = 32 * 1024;
/// Memory charge of a queued request message, in addition to its payload.
pub const QUEUED_MESSAGE_BYTES: usize = 64;
/// Interval at which certificates and keys are checked for a change.
pub const RELOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a changed certificate or key file must stay the same before it is loaded.
pub const RELOAD_SETTLE_TIME: Duration = Duration::from_millis(200);
/// Most peer URLs that a client may give one member.
pub const PEER_URLS_MAX: usize = 64;
/// Longest peer URL that a client may give a member.
pub const PEER_URL_BYTES_MAX: usize = 1024;
/// Most members, including removed ones, whose latencies are kept between two scrapes.
pub const TIMED_PEERS_MAX: usize = 256;
/// Streams that require a leader end after this many consecutive checks without one, as in etcd.
pub const LEADERLESS_CHECKS_MAX: u32 = 3;
/// A client that logs in again this soon after a failure has no other member to try.
pub const LOGIN_RETRY_TIME_MAX: Duration = Duration::from_secs(1);
/// TTL of the lease that a Lock or Election call without one gets, as in etcd.
pub const SESSION_TTL_S: i64 = 60;
/// The most copies of its name that a Lock or Election call has in its requests to the store.
pub const WAITER_NAME_COPIES: usize = 12;
/// A waiting Lock or Election call, with its watcher, takes about as much memory as this many
/// ordinary calls.
pub const WAITER_CALLS: usize = 8;
/// Pause before a waiting Lock or Election call repeats a read that an election or an overload
/// interrupted.
pub const WAITER_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The size of one read when a file of etcd is read or unpacked from start to end.
pub const ETCD_FILE_READ_BYTES: usize = 1024 * 1024;
/// Bytes that an import from a file of etcd reads between two checks of the process's memory use.
pub const ETCD_FILE_MEMORY_CHECK_BYTES: usize = 2 * 1024 * 1024;
/// Most bytes that are unpacked after the last page of a database. bbolt preallocates 16 MiB.
pub const SNAPSHOT_TAIL_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How often `ringbolt snapshot` tries the lock of a database that another process holds.
pub const SNAPSHOT_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Most bytes of client-supplied text that an error message echoes.
pub const ECHOED_BYTES_MAX: usize = 256;
/// Most bytes of a key, and roughly of a request, that a log line shows.
pub const LOGGED_REQUEST_BYTES_MAX: usize = 1024;
/// Largest size of the marker file that records the layout version of a data directory.
pub const MARKER_BYTES_MAX: usize = 64;

/// An update that grows a value by fewer bytes than this is not refused by a `--limit` on keys or
/// bytes.
pub const LIMIT_FREE_GROWTH_BYTES: usize = 1024;
/// For a `--limit` on history, a key with at least this many uncompacted writes counts as being
/// rewritten in a loop.
pub const LIMIT_LOOP_WRITES_MIN: usize = 10;
/// Keys that are not rewritten in a loop may exceed a `--limit` on history by the limit divided by
/// this.
pub const LIMIT_HISTORY_GRACE_DIVISOR: u64 = 4;
/// How often a keyspace checks for new `--limit`s, to count their keys and to warn if they match
/// none.
pub const LIMIT_REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// In a new store, the warning about a `--limit` that matches no key waits this long after the
/// first key is written.
pub const LIMIT_FIRST_KEYS_TIME: Duration = Duration::from_secs(60);
/// The least time between two log lines about the requests that one `--limit` refuses.
pub const LIMIT_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How much of a request is kept, to find its keys for the slow-request line.
pub const SUBJECT_BYTES_MAX: usize = 320;

/// The calls of `Activity/Top` that may be open on one keyspace.
pub const TOP_VIEWERS_MAX: usize = 16;
/// The reporting intervals that a call of `Activity/Top` may ask for.
pub const TOP_INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(600);
/// Most rows in a table of `Activity/Top`. A full table keeps only the top [`TOP_LEADERS`] rows of
/// each column.
pub const TOP_ROWS_MAX: usize = 1024;
/// When a table of `Activity/Top` is full, it keeps the rows that rank among this many highest in
/// any column.
pub const TOP_LEADERS: usize = 100;
/// Longest key prefix or user name in `Activity/Top`. A longer one is cut off.
pub const TOP_NAME_BYTES_MAX: usize = 200;
/// For `Activity/Top`, a single-key call of fewer bytes than this is small. Small calls are counted
/// exactly up to [`TOP_EXACT_CALLS_PER_SECOND`], and sampled beyond that rate.
pub const TOP_SMALL_CALL_BYTES: usize = 16 * 1024;
/// How many small calls (see [`TOP_SMALL_CALL_BYTES`]) per second `Activity/Top` counts exactly.
/// Further small calls are sampled.
pub const TOP_EXACT_CALLS_PER_SECOND: u64 = 500;
/// Beyond [`TOP_EXACT_CALLS_PER_SECOND`], `Activity/Top` counts a random one in this many small
/// calls, and multiplies its figures by this.
pub const TOP_SAMPLED_ONE_IN: u64 = 32;
/// `Activity/Top` counts the watchers of this many watched key ranges before it yields.
pub const TOP_GROUPS_PER_STEP: usize = 500;
