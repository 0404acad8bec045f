//! Tracks the memory of the watch streams of each client connection, so that the largest client is
//! the first to be refused new watchers and to lose its streams. A client's *weight* is the memory
//! that it would take if it shared no watched range with others.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use ringbolt_engine::{Reason, Revision};
use ringbolt_proto::method::{METHODS, Name};
use slab::Slab;

use super::cache::CacheWatcher;
use crate::api::services::Keyspace;
use crate::budget::{Occupancy, Occupant, Owner, Refusal};
use crate::codec::grpc::{Code, Status};
use crate::limits::{SMALL_HOLDER_BYTES, WATCH_STREAM_WEIGHT_BYTES};
use crate::rpc::error::status_of;
use crate::rpc::{AbortHandle, Call, ClientInfo};

/// The clients with a watch stream, by the address of their `ClientInfo`.
#[derive(Default)]
pub(in crate::api::services) struct WatchClients {
    by_address: RefCell<BTreeMap<*const ClientInfo, Rc<Client>>>,
    last_number: Cell<u64>,
}

struct Client {
    /// All calls of a connection share this allocation.
    info: Rc<ClientInfo>,
    number: u64,
    weight_bytes: Cell<usize>,
    watchers_count: Cell<usize>,
    /// The user who has last created a watcher.
    user: RefCell<Option<Arc<str>>>,
    streams: RefCell<Slab<AbortHandle>>,
    cache: RefCell<Weak<CacheWatcher>>,
    _occupancy: Occupancy,
}

impl Client {
    fn has_no_watcher(&self) -> bool {
        self.watchers_count.get() == 0
    }

    fn holds_little(&self) -> bool {
        self.weight_bytes.get() <= SMALL_HOLDER_BYTES
    }

    fn end_streams(&self, refusal: Refusal) {
        refusal.record(&self.info.name);
        // On `Unavailable`, clients reopen the stream instead of canceling its watchers.
        let status = Status { code: Code::Unavailable, ..status_of(Reason::TooManyRequests) };
        for (_, stream) in self.streams.borrow().iter() {
            stream.clone().abort(status.clone());
        }
    }
}

impl Occupant for Client {
    fn occupied_bytes(&self) -> usize {
        self.weight_bytes.get()
    }

    fn evict(&self) {
        self.end_streams(Refusal::Evicted);
    }
}

/// A stream's part of its client's weight. Dropping it unregisters the stream.
pub(super) struct Holding {
    keyspace: Rc<Keyspace>,
    client: Rc<Client>,
    stream: usize,
}

impl Holding {
    /// Registers the stream of `call`.
    pub(super) fn new(keyspace: &Rc<Keyspace>, call: &Call) -> Holding {
        let new = || {
            let streams = RefCell::new(Slab::with_capacity(1));
            let number = keyspace.watch_clients.last_number.get() + 1;
            keyspace.watch_clients.last_number.set(number);
            Rc::new_cyclic(|this: &Weak<Client>| Client {
                info: call.client.clone(),
                number,
                weight_bytes: Cell::new(0),
                watchers_count: Cell::new(0),
                user: RefCell::default(),
                streams,
                cache: RefCell::default(),
                _occupancy: keyspace.share.occupy(&keyspace.io, this.clone()),
            })
        };
        let address = Rc::as_ptr(&call.client);
        let client = keyspace
            .watch_clients
            .by_address
            .borrow_mut()
            .entry(address)
            .or_insert_with(new)
            .clone();
        let stream = client.streams.borrow_mut().insert(call.responder.abort_handle());
        // Opening a stream needs no credentials, so unlike adding a watcher, it never ends the
        // streams of another client.
        client.weight_bytes.update(|weight| weight + WATCH_STREAM_WEIGHT_BYTES);
        Holding { keyspace: keyspace.clone(), client, stream }
    }

    /// Identifies the client within the keyspace. It counts up from 1.
    pub(super) fn client_number(&self) -> u64 {
        self.client.number
    }

    /// Whether the budget has room for another watcher of this client. If not, the refusal is
    /// counted and logged.
    pub(super) fn admits_watcher(&self) -> bool {
        // A small client is admitted even without room, if a large client exists: its own stream
        // may have taken the last room, and `add` then makes room by ending other streams.
        let admits = self.keyspace.share.fill().admits_watcher(self.client.weight_bytes.get())
            || (self.client.holds_little()
                && self.must_shed()
                && self.keyspace.watch_clients.has_large_holder());
        if !admits {
            Refusal::Watcher.record(&self.client.info.name);
        }
        admits
    }

    /// Adds a watcher's weight. If that leaves no room for a new client's watcher, it ends streams
    /// to make some.
    pub(super) fn add(&self, bytes: usize) {
        self.client.watchers_count.update(|count| count + 1);
        self.client.weight_bytes.update(|weight| weight + bytes);
        if self.must_shed() {
            self.keyspace.watch_clients.shed(self.keyspace.share.fill().watcher_bytes_to_shed());
        }
    }

    /// Whether streams must be ended, because not even a new client could create a watcher.
    fn must_shed(&self) -> bool {
        let share = &self.keyspace.share;
        share.fill().must_shed_watchers(share.usage()[Owner::Watchers as usize])
    }

    /// Records that this stream ends for lack of memory.
    pub(super) fn record_refusal(&self) {
        let path = || vec![("method", METHODS[Name::Watch as usize].path.into())];
        Refusal::Call.record_with(Some(&self.client.info.name), path);
    }

    pub(super) fn set_user(&self, user: &Arc<str>) {
        self.client.user.replace(Some(user.clone()));
    }

    /// Makes `cache` the watcher that gets a progress notification when this connection reads the
    /// store's revision (see the module `cache`).
    pub(super) fn set_cache(&self, cache: &Rc<CacheWatcher>) {
        self.client.cache.replace(Rc::downgrade(cache));
    }

    /// Counts the events of a watcher of the range from `key`, for the Activity service.
    pub(super) fn count_events(&self, key: &[u8], bytes: usize) {
        let Client { info, user, .. } = &*self.client;
        self.keyspace.activity.count_events(key, info, user.borrow().as_deref(), bytes);
    }

    /// Undoes [`Holding::add`].
    pub(super) fn subtract(&self, bytes: usize) {
        self.client.watchers_count.update(|count| count - 1);
        self.client.weight_bytes.update(|weight| weight - bytes);
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.client.weight_bytes.update(|weight| weight - WATCH_STREAM_WEIGHT_BYTES);
        let mut streams = self.client.streams.borrow_mut();
        streams.remove(self.stream);
        if streams.is_empty() {
            self.keyspace
                .watch_clients
                .by_address
                .borrow_mut()
                .remove(&Rc::as_ptr(&self.client.info));
        }
    }
}

impl WatchClients {
    /// Notes that a get with `limit: 1` has found no `key` at `revision`, which is how an apiserver
    /// reads the store's revision.
    pub(in crate::api::services) fn note_revision_read(
        &self,
        client: &Rc<ClientInfo>,
        key: &[u8],
        revision: Revision,
    ) {
        let clients = self.by_address.borrow();
        let client = clients.get(&Rc::as_ptr(client));
        if let Some(cache) = client.and_then(|client| client.cache.borrow().upgrade()) {
            cache.note_read(key, revision);
        }
    }

    /// Passes each client that has watchers to `visit`, with its user and their number.
    pub(in crate::api::services) fn for_each(
        &self,
        mut visit: impl FnMut(&ClientInfo, Option<&str>, usize),
    ) {
        for client in self.by_address.borrow().values().filter(|it| !it.has_no_watcher()) {
            visit(&client.info, client.user.borrow().as_deref(), client.watchers_count.get());
        }
    }

    #[cold]
    fn has_large_holder(&self) -> bool {
        self.by_address.borrow().values().any(|client| !client.holds_little())
    }

    /// Ends the streams of all clients without a watcher, who may be unauthenticated. If those
    /// weigh less than `enough_bytes`, it also ends the streams of the heaviest client, unless that
    /// one holds little.
    #[cold]
    fn shed(&self, enough_bytes: usize) {
        let clients = self.by_address.borrow();
        let (mut chosen, others): (Vec<_>, Vec<_>) =
            clients.values().partition(|client| client.has_no_watcher());
        if chosen.iter().map(|client| client.weight_bytes.get()).sum::<usize>() < enough_bytes {
            let largest = others.into_iter().max_by_key(|client| client.weight_bytes.get());
            chosen.extend(largest.filter(|one| !one.holds_little()));
        }
        for client in chosen {
            client.end_streams(Refusal::Shed);
        }
    }
}
