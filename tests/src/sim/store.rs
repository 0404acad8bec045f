//! The interface between the simulation and a store. The replica implements it, as do the mock
//! stores that test the checkers.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::auth::Principal;
use ringbolt_io::Io;
use ringbolt_io::sim::CrashKind;
use ringbolt_proto::mvccpb::event::EventType;
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::auth::Shown;
use super::model::contains;
use super::recovery::Stored;
use super::request::{Outcome, Request};

/// The durability of an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The write is durable.
    Safe,
    /// The write has completed, and a flush follows later.
    NoFsync,
    /// The write exists in memory only.
    Memory,
}

impl Mode {
    /// Whether a crash of this kind can lose writes that the member has acknowledged.
    #[must_use]
    pub fn is_lossy(self, kind: CrashKind) -> bool {
        match self {
            Mode::Safe => false,
            Mode::NoFsync => kind == CrashKind::Power,
            Mode::Memory => true,
        }
    }
}

/// The location and settings of a store.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The store's own directory. Its parent exists and is durable.
    pub directory: PathBuf,
    /// The durability mode.
    pub mode: Mode,
    /// How often `Mode::NoFsync` flushes.
    pub flush_interval: Duration,
    /// How long a leader must be silent before an election.
    pub election_timeout: Duration,
    /// Minimum WAL bytes between two checkpoints.
    pub checkpoint_bytes: u64,
    /// If set, a write is applied one key at a time, and each key takes this long, so that much
    /// else happens in the middle of a write.
    pub slow_slices: Option<Duration>,
}

impl Setup {
    /// The `slow_slices` of a seed. A quarter of the runs apply their writes slowly.
    #[must_use]
    pub fn slow_slices_of(seed: u64) -> Option<Duration> {
        (seed % 4 == 3).then_some(Duration::from_micros(300))
    }
}

/// The options of a watcher.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchSpec {
    /// First key.
    pub key: Bytes,
    /// End of the range, as in requests.
    pub range_end: Bytes,
    /// Includes the previous key-value in each event.
    pub prev_kv: bool,
    /// Filters out puts.
    pub no_put: bool,
    /// Filters out deletions.
    pub no_delete: bool,
    /// The client requests progress notifications instead of waiting for periodic ones.
    pub requests_progress: bool,
}

impl WatchSpec {
    /// Whether an event matches the watcher's range and filters.
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        let kept = match event.r#type() {
            EventType::Put => !self.no_put,
            EventType::Delete => !self.no_delete,
        };
        let key = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
        kept && contains(&self.key, &self.range_end, key)
    }
}

/// A message delivered to a watcher.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Events of whole revisions, in order.
    Events {
        /// The revision in the header.
        header: i64,
        /// The matching events, in revision order.
        events: Vec<Event>,
    },
    /// All events up to this revision have been sent.
    Progress(i64),
    /// The watcher is cancelled, because history that it needs was compacted at this revision.
    Compacted(i64),
}

impl Message {
    /// The revision that this message proves the store to have reached.
    #[must_use]
    pub fn revision(&self) -> i64 {
        match self {
            Message::Events { header: revision, .. } | Message::Progress(revision) => *revision,
            Message::Compacted(at) => *at,
        }
    }
}

/// A store under test. It lives on one shard of a simulated machine.
pub trait Store: Sized + 'static {
    /// A handle to a watcher. Dropping it cancels the watcher.
    type Watch: 'static;

    /// Whether the store has users and roles. If not, every request comes from the server itself.
    const HAS_AUTH: bool;

    /// Opens or creates the store of `setup`, which serves once this returns. Calls `stored` with
    /// the recovered state before the store makes any change of its own.
    ///
    /// # Errors
    /// The reason why the store refuses to open.
    fn open(
        io: &Io,
        setup: &Setup,
        stored: impl FnOnce(Stored),
    ) -> impl Future<Output = Result<Rc<Self>, String>>;
    /// Executes a request, as the server would for a client.
    fn execute(&self, principal: Principal, request: Request) -> impl Future<Output = Outcome>;
    /// The current revision.
    fn revision(&self) -> i64;
    /// The current compacted revision, or -1 before the first compaction.
    fn compacted(&self) -> i64;
    /// The events from revision `from` on, grouped by revision.
    fn events(&self, from: i64) -> Vec<(i64, Vec<Event>)>;
    /// Every live key.
    fn state(&self) -> Vec<KeyValue>;
    /// Every lease as (id, granted TTL in seconds).
    fn leases(&self) -> Vec<(i64, i64)>;
    /// The users and roles, if the store has any.
    fn auth(&self) -> Option<Shown> {
        None
    }
    /// Registers `hook` to run after each checkpoint, if the store writes any.
    fn on_checkpoint(&self, _hook: Box<dyn Fn()>) {}
    /// Registers `hook` to run after changes become visible and before their requests complete.
    fn on_publish(&self, hook: Box<dyn Fn()>);
    /// Creates a watcher. Also returns the revision in the creation response.
    fn watch(self: &Rc<Self>, spec: &WatchSpec, start: Option<i64>) -> (i64, Self::Watch);
    /// Waits for the watcher's next message.
    fn next(watch: &Self::Watch) -> impl Future<Output = Message>;
    /// The last applied index and the rolling hash at it, if the store has one.
    fn hash(&self) -> Option<(u64, u64)>;
    /// The store's logical size: the memory that its data would take with every value stored in
    /// full.
    fn bytes(&self) -> u64;
    /// The number of registered watchers.
    fn watchers(&self) -> usize;
    /// Replays the files of a closed store and compares the hashes in `seen`, index by index.
    ///
    /// # Errors
    /// The first mismatch.
    fn audit(
        io: &Io,
        setup: &Setup,
        seen: &BTreeMap<u64, u64>,
    ) -> impl Future<Output = Result<(), String>>;
    /// Repairs a damaged store by dropping unreadable data, as `recover --accept-loss` does.
    ///
    /// # Errors
    /// The reason why the repair is impossible.
    fn accept_loss(io: &Io, setup: &Setup) -> impl Future<Output = Result<(), String>>;
    /// Resolves with the cause when the store stops itself.
    fn failed(&self) -> impl Future<Output = String>;
    /// Asserts all internal invariants.
    fn check(&self);
    /// Shuts down cleanly.
    fn close(&self) -> impl Future<Output = ()>;
}
