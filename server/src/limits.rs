//! Every limit of the server.

use std::time::Duration;

use ringbolt_engine::limits::RANGE_CHUNK_SLACK_BYTES;

/// Largest frame payload we accept, as our SETTINGS say. Source: RFC 9113 6.5.2, etcd's own value.
pub const FRAME_BYTES_MAX: usize = 16_384;
/// Largest frame payload we send, whatever more the client would take: fairness between streams.
pub const FRAME_SENT_BYTES_MAX: usize = 16_384;
/// Receive window of a stream until it is given more.
pub const STREAM_WINDOW_BYTES: u32 = 65_535;
/// Receive window of a connection, granted with the first frames.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Streams one connection may have open, whatever `--max-concurrent-streams` says: the memory of
/// a connection is bounded.
pub const STREAMS_PER_CONNECTION_MAX: usize = 1 << 17;
/// Streams remembered after they closed, to tell a late frame from a wrong one.
pub const CLOSED_STREAMS_TRACKED_MAX: usize = 256;
/// Bytes of one header block, CONTINUATION frames included.
pub const HEADER_BLOCK_BYTES_MAX: usize = 64 * 1024;
/// CONTINUATION frames of one header block.
pub const CONTINUATIONS_MAX: usize = 32;
/// Decoded size of one header list, counted as RFC 9113 6.5.2 says.
pub const HEADER_LIST_BYTES_MAX: usize = 256 * 1024;
/// HPACK dynamic table of a connection: the protocol's default, which we never raise.
pub const HEADER_TABLE_BYTES_MAX: usize = 4096;
/// Header blocks remembered per connection, so that a repeated block is not decoded again.
pub const HEADER_CACHE_ENTRIES: usize = 8;
/// A header block above this size is not remembered, nor one whose fields are larger.
pub const HEADER_CACHE_BLOCK_BYTES_MAX: usize = 2048;
/// Encoded output waiting for the socket above which a connection stops producing more.
pub const OUTPUT_PENDING_BYTES_MAX: usize = 256 * 1024;
/// Output waiting for the socket above which a connection stops reading: encoded bytes, and
/// [`READY_STREAM_BYTES`] for each stream whose turn has not come.
pub const OUTPUT_BACKPRESSURE_BYTES: usize = 2 * OUTPUT_PENDING_BYTES_MAX;
/// The same while memory is tight.
pub const OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES: usize = 32 * 1024;
/// What a stream that waits for its turn counts as.
pub const READY_STREAM_BYTES: usize = 256;
/// Slices handed to one gathered write.
pub const OUTPUT_SLICES_MAX: usize = 512;
/// Streams that may wait for the connection's window before those that were closed are looked for.
pub const BLOCKED_STREAMS_SLACK: usize = 64;
/// Requests over HTTP/2 that are not gRPC and wait for their answer, of one connection.
pub const HTTP_CALLS_MAX: usize = 16;
/// Answers that wait on a connection above which it gets no more such requests served.
pub const HTTP_RESPONSES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Payload up to this size is copied next to its frame header; a larger one is passed as it is.
pub const COPIED_PAYLOAD_BYTES_MAX: usize = 2048;
/// Bytes a stream may queue ahead of flow control before its producer waits.
pub const STREAM_QUEUE_BYTES_MAX: usize = 64 * 1024;
/// Client resets in a burst, and how many a second are forgiven (CVE-2023-44487).
pub const RESETS_BURST: u32 = 2_000;
/// See [`RESETS_BURST`].
pub const RESETS_PER_S: u32 = 500;
/// The reset of a call that was open for so long, or answered, is not counted: a client may give up
/// any number of calls at once, and one that waits before it resets floods nobody.
pub const RESET_FREE_AFTER: Duration = Duration::from_millis(100);
/// Frames that carry no request (SETTINGS, PING, WINDOW_UPDATE, PRIORITY, empty DATA, unknown) in
/// a burst, how many a second are forgiven, and how many each frame we send forgives.
pub const IDLE_FRAMES_BURST: u32 = 10_000;
/// See [`IDLE_FRAMES_BURST`].
pub const IDLE_FRAMES_PER_S: u32 = 2_000;
/// See [`IDLE_FRAMES_BURST`].
pub const IDLE_FRAMES_PER_SENT_FRAME: u32 = 4;
/// A change of the initial window walks over every open stream: so many cost an idle frame.
pub const WINDOW_CHANGES_PER_IDLE_FRAME: usize = 128;
/// Decoding a header list that is too large costs us as much as so many resets.
pub const OVERSIZE_HEADERS_IN_RESETS: u32 = 400;
/// A client that pings more often than this collects strikes.
pub const PING_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The same while it has no stream open.
pub const PING_INTERVAL_WITHOUT_STREAM_MIN: Duration = Duration::from_secs(2 * 3600);
/// Strikes forgiven; the next one ends the connection.
pub const PING_STRIKES_MAX: u32 = 2;
/// We ping a connection that was silent this long. Source: etcd `--grpc-keepalive-interval`.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2 * 3600);
/// The same for a client that has said that it goes.
pub const GOAWAY_IDLE_TIME_MAX: Duration = Duration::from_secs(5);
/// And give it up when it stays silent this much longer. Source: `--grpc-keepalive-timeout`.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// An HTTP/1 request line, and with it what is read before the protocol is known.
pub const REQUEST_LINE_BYTES_MAX: usize = 8 * 1024;
/// How long a client may take to say what it speaks, by a request line or by the whole preface
/// of HTTP/2 and its first SETTINGS. Source: grpc-go's connection timeout.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(120);
/// How long a client may take to read the last frames of a connection that is over.
pub const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);
/// A message may be this much larger than `--max-request-bytes`.
pub const MESSAGE_SLACK_BYTES: usize = 512 * 1024;
/// Request bytes one connection may hold in messages that are still incomplete.
pub const ASSEMBLY_BYTES_PER_CONNECTION_MAX: usize = 64 * 1024 * 1024;
/// Requests of busy streams that one connection may hold beside what its window does.
pub const PARKED_BYTES_PER_CONNECTION_MAX: usize = 16 * 1024 * 1024;
/// After so long it is tried again whether they fit.
pub const PARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a watch stream stays that can have no watcher any more. Source: etcd keeps it for as
/// long as the connection lasts.
pub const ABANDONED_STREAM_TIME_MAX: Duration = Duration::from_secs(30);
/// A log write that takes longer is told.
pub const SLOW_WAL_WRITE: Duration = Duration::from_secs(1);
/// Bytes of log lines that wait for an output; what comes beyond is counted and lost.
pub const LOG_QUEUE_BYTES_MAX: usize = 1024 * 1024;
/// How long the end of the process waits for the last lines to be written.
pub const LOG_FLUSH_TIME_MAX: Duration = Duration::from_secs(1);
/// Entries that a table of a connection keeps room for when they are gone.
pub const TABLE_CAPACITY_MIN: usize = 64;
/// Events of one read that a connection keeps room for.
pub const EVENTS_CAPACITY: usize = 128;
/// A call whose client has sent nothing for so long lets the next one go on with its message.
pub const ASSEMBLY_IDLE_TIME_MAX: Duration = Duration::from_secs(1);

/// Once compressed requests of a connection gave so many bytes, others have their turn.
pub const DECOMPRESS_YIELD_BYTES: usize = 1 << 20;
/// Above this the clients of all calls but one wait with the rest of their messages.
pub const ASSEMBLY_CONCURRENT_BYTES_MAX: usize = ASSEMBLY_BYTES_PER_CONNECTION_MAX / 16;

const _: () = assert!(FRAME_SENT_BYTES_MAX <= OUTPUT_PENDING_BYTES_MAX);
const _: () = assert!(BUNDLE_MESSAGES_MAX < RELAY_CHUNKS_MAX);
const _: () = assert!(COPIED_PAYLOAD_BYTES_MAX <= FRAME_SENT_BYTES_MAX);
const _: () = assert!(HEADER_BLOCK_BYTES_MAX >= 2 * FRAME_BYTES_MAX);
const _: () = assert!(OUTPUT_BACKPRESSURE_BYTES > OUTPUT_PENDING_BYTES_MAX);
const _: () = assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);

/// Bytes of events one watch response holds before the revision that completes it.
pub const WATCH_RESPONSE_BYTES: usize = 64 * 1024;
/// Watchers of one stream at most; each costs about 300 bytes.
pub const WATCHERS_PER_STREAM_MAX: usize = 1 << 20;
/// Watchers of one stream that a compaction ended and nobody cancelled, of which the ids are kept;
/// beyond, the lowest are free again.
pub const ENDED_WATCHERS_MAX: usize = 1024;
/// Bytes of one piece of a list's answer; a list that is smaller is sent whole.
pub const RANGE_CHUNK_BYTES: usize = ringbolt_engine::limits::RANGE_CHUNK_BYTES;
/// What an answer may hold however full the memory budget is: those calls are turned away as such.
pub const RESPONSE_EXEMPT_BYTES: usize = 64 * 1024;
/// Room behind a piece for the key-value that exceeds it, so that common ones do not grow it.
pub const CHUNK_SLACK_BYTES: usize = RANGE_CHUNK_SLACK_BYTES;

/// Calls one shard may have open at the home of a keyspace on another.
pub const RELAY_CALLS_MAX: usize = 1 << 16;
/// Values in a mailbox between two shards; more wait in the outbox of their shard.
pub const RELAY_MAILBOX_MAX: usize = 1 << 14;
/// Messages of one stream that are on their way to the home.
pub const RELAY_MESSAGES_IN_FLIGHT_MAX: usize = 8;
/// Pieces of one streaming answer that are on their way from the home, or wait for room.
pub const RELAY_CHUNKS_MAX: usize = 256;
/// Messages that leave as one piece of payload at most. To another shard each goes by itself.
pub const BUNDLE_MESSAGES_MAX: usize = 64;
/// A bundle of so many bytes is written before other tasks have their turn.
pub const BUNDLE_FLUSH_BYTES: usize = 8 * 1024;

/// The memory budget without `--memory-budget`: this part of the memory the process may use.
pub const MEMORY_BUDGET_DIVISOR: u64 = 16;
/// See [`MEMORY_BUDGET_DIVISOR`]: at least.
pub const MEMORY_BUDGET_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// See [`MEMORY_BUDGET_DIVISOR`]: at most.
pub const MEMORY_BUDGET_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// So many of the largest requests have room in one part of the budget.
pub const SHARE_REQUESTS_MIN: usize = 8;
/// What an idle connection is charged: its tasks, its tables and its lent buffers.
pub const CONNECTION_BYTES: usize = 8 * 1024;
/// What a call is charged besides its head and its request.
pub const CALL_BYTES: usize = 1024;
/// What a call that goes on as a task is charged besides that and its handler's state: its place in
/// the executor, its waker and its timer. A task that relays it on another shard counts as much.
pub const TASK_BYTES: usize = 768;
/// What a watcher is charged besides its range.
pub const WATCHER_BYTES: usize = 512;
/// Watchers may hold this part of a share: they stay, and would leave no room for calls.
pub const WATCHERS_SHARE_DIVISOR: usize = 2;
/// As [`STREAM_QUEUE_BYTES_MAX`], while memory is tight.
pub const STREAM_QUEUE_LOW_MEMORY_BYTES: usize = 4 * 1024;
/// As [`WATCH_RESPONSE_BYTES`], while memory is tight.
pub const WATCH_RESPONSE_LOW_MEMORY_BYTES: usize = 4 * 1024;
/// A connection that holds more than this is read from at a trickle while memory is full.
pub const CONNECTION_THROTTLE_BYTES: usize = 64 * 1024;
/// Calls of one read, and values from another shard, are taken for so long before others have their
/// turn.
pub const DISPATCH_TIME_SLICE: Duration = Duration::from_millis(1);
/// The clock is looked at after so many of them.
pub const CALLS_PER_CLOCK_CHECK: usize = 8;
/// Time between two reads of such a connection.
pub const READ_THROTTLE_INTERVAL: Duration = Duration::from_millis(50);
/// Bytes of header lists that the open calls of one connection may hold.
pub const HEADS_PER_CONNECTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long a unary list keeps its revision from being removed; a client that reads slower sees it
/// end as compacted when a compaction passes.
pub const LIST_PIN_TIME_MAX: Duration = Duration::from_secs(60);
/// How often an answer whose client does not read looks whether the store still has what it has.
pub const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Hashes of a keyspace's history that are taken at once; each goes through all of it.
pub const CONCURRENT_HASHES_MAX: usize = 8;
/// Leases, or keys of one, of which an answer is made without letting others go first.
pub const LEASE_ENTRIES_INLINE_MAX: usize = 1000;
/// Bytes of key-values of a list that are held; a longer one is read again as it is sent.
pub const LIST_BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// As [`LIST_BUFFER_BYTES_MAX`], while memory is tight.
pub const LIST_BUFFER_LOW_MEMORY_BYTES: usize = 64 * 1024;
/// As [`STREAM_QUEUE_BYTES_MAX`], for what is held anyhow: as much as one write takes.
pub const LIST_QUEUE_BYTES: usize = OUTPUT_PENDING_BYTES_MAX;
/// Steps of a list that are walked without others in between, and the time after which no further
/// one is begun.
pub const LIST_STEPS_MAX: usize = 8;
/// See [`LIST_STEPS_MAX`].
pub const LIST_TIME_MAX: Duration = Duration::from_micros(100);
/// A read of one key takes far less, so it is not timed unless somebody looks that closely.
pub const QUICK_READ_TIME: Duration = Duration::from_millis(1);
/// Keys that are read again at once for the next pieces of a long list.
pub const LIST_REFILL_KEYS: i64 = 256;

const _: () = assert!(STREAM_QUEUE_LOW_MEMORY_BYTES < STREAM_QUEUE_BYTES_MAX);
const _: () = assert!(HEADER_LIST_BYTES_MAX <= HEADS_PER_CONNECTION_BYTES_MAX);
const _: () = assert!(MEMORY_BUDGET_BYTES_MIN <= MEMORY_BUDGET_BYTES_MAX);
/// Revisions that automatic compaction notes at most: a year of periodic retention.
pub const COMPACTION_SAMPLES_MAX: usize = 100_000;
/// Client versions told apart in the metrics at most; a client may send any text.
pub const CLIENT_VERSIONS_MAX: usize = 64;
/// Bytes of a client version; a longer text is none. Each is a label of every scrape.
pub const CLIENT_VERSION_BYTES_MAX: usize = 32;
/// Largest message we send. Source: etcd 0.9 of the contract.
pub const RESPONSE_BYTES_MAX: usize = 0x7fff_ffff;
/// A buffer of small pieces is closed above this size: one that only grew would be copied and
/// copied while its client does not read.
pub const OUTPUT_TAIL_BYTES_MAX: usize = 32 * 1024;
/// What a message that waits to be taken costs beside its bytes.
pub const QUEUED_MESSAGE_BYTES: usize = 64;
/// Bytes of a client's own text that a refusal repeats.
pub const ECHOED_BYTES_MAX: usize = 256;
/// Bytes of a key, and about so many of a request, that the log shows.
pub const LOGGED_REQUEST_BYTES_MAX: usize = 1024;
/// Bytes of the file that tells the layout of a data directory.
pub const MARKER_BYTES_MAX: usize = 64;
