//! What this member knows about its own waiting calls: which share a key, and when they must stop.
//!
//! A client that times out usually calls again with the same lease, and so with the same key. If
//! the first call then deleted that key, the second could report a lock that it no longer holds. A
//! key is therefore deleted only by the last call that uses it, and only while it is still queued.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::local::Notify;
use slab::Slab;

use super::Store;

type Keys = RefCell<BTreeMap<Bytes, Rc<Cell<KeyState>>>>;

/// The waiting calls of one keyspace.
#[derive(Default)]
pub(in crate::api::services) struct Registry {
    keys: Rc<Keys>,
    stop_signals: RefCell<Slab<Rc<Notify>>>,
    is_stopping: Cell<bool>,
}

/// The last thing that a call learned about a key, or did to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Unknown,
    Queued,
    /// With the create revision that the key had then.
    Granted(i64),
}

/// One call's use of a key, until it is dropped.
pub(super) struct KeyUse {
    keys: Rc<Keys>,
    key: Bytes,
    state: Rc<Cell<KeyState>>,
}

/// Removes a stop signal from the registry when its wait ends.
struct Subscription<'a>(&'a Registry, usize);

impl Registry {
    /// Registers a call that is about to queue `key`.
    pub(super) fn claim(&self, key: Bytes) -> KeyUse {
        let mut keys = self.keys.borrow_mut();
        let state =
            keys.entry(key.clone()).or_insert_with(|| Rc::new(Cell::new(KeyState::Unknown)));
        KeyUse { keys: self.keys.clone(), key, state: state.clone() }
    }

    /// Ends all present and future waits, so that a graceful shutdown need not outlast them.
    pub fn stop(&self) {
        self.is_stopping.set(true);
        self.stop_signals.borrow().iter().for_each(|(_, signal)| signal.notify());
    }

    /// Whether no call is registered.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.keys.borrow().is_empty() && self.stop_signals.borrow().is_empty()
    }

    /// Waits for [`Registry::stop`].
    pub(super) async fn stopping(&self) {
        if !self.is_stopping.get() {
            let signal = Rc::new(Notify::default());
            let index = self.stop_signals.borrow_mut().insert(signal.clone());
            let _subscription = Subscription(self, index);
            signal.notified().await;
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.0.stop_signals.borrow_mut().remove(self.1);
    }
}

impl KeyUse {
    /// Records that the key waits behind another. If a key with this create revision has been
    /// granted already, that stays recorded: otherwise a late call could delete a lock that is
    /// held.
    pub fn queue(&self, create_revision: i64) {
        if self.state.get() != KeyState::Granted(create_revision) {
            self.state.set(KeyState::Queued);
        }
    }

    /// Records that a client is told that the key is first.
    pub fn grant(&self, create_revision: i64) {
        self.state.set(KeyState::Granted(create_revision));
    }

    /// Deletes the key for a call that gives up, if it is queued and no other call uses it.
    pub async fn leave(&self, store: &Store) {
        // A member that has fallen out would not learn when its delete takes effect, and by then
        // the client may hold the lock through another member.
        let is_in_step = store.keyspace.replica.fallen_out().is_none();
        if is_in_step && self.is_last() && self.state.get() == KeyState::Queued {
            self.state.set(KeyState::Unknown);
            // If this fails, the key lasts as long as its lease. The delete is not retried, because
            // a retry could come so late that it deletes a key which the client has queued again
            // through another member.
            let _deleted_or_leased = store.delete(self.key.clone()).await;
        }
    }

    /// Whether no other call uses the key. The registry itself holds the other reference.
    fn is_last(&self) -> bool {
        Rc::strong_count(&self.state) == 2
    }
}

impl Drop for KeyUse {
    fn drop(&mut self) {
        if self.is_last() {
            self.keys.borrow_mut().remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call that reports a key as queued after it was granted changes nothing, unless the key has
    /// been created anew since.
    #[test]
    fn a_late_call_does_not_undo_a_grant() {
        let registry = Registry::default();
        let (holder, late) = (registry.claim("l/1".into()), registry.claim("l/1".into()));
        holder.grant(5);
        late.queue(5);
        assert!(late.state.get() == KeyState::Granted(5));
        late.queue(9);
        assert!(late.state.get() == KeyState::Queued);
    }
}
