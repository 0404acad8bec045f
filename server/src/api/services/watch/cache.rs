//! Sends a progress notification to kube-apiserver's watch cache as soon as a get needs one.
//!
//! To serve a consistent get, an apiserver reads the store's revision, and then waits until its
//! watch of the resource has reached that revision. If the last write was to another resource, only
//! a progress notification can end the wait, and the apiserver asks for one at most every 100 ms.
//! The watcher has `progress_notify`, which leaves the time of notifications to the server. So the
//! read of the revision triggers one, on the same connection only.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_engine::watch::{DirtyQueue, Hub, WatcherKey};

/// A watcher of a directory with `progress_notify`, as a watch cache creates it.
pub(super) struct CacheWatcher {
    pub id: i64,
    pub key: WatcherKey,
    /// The watched prefix. It ends with a slash.
    directory: Bytes,
    stream: Rc<DirtyQueue>,
    /// The highest store revision that the client has read, and so waits for this watcher to reach.
    wanted: Cell<Revision>,
    /// The client needs no notification for revisions up to this one.
    announced: Cell<Revision>,
}

impl CacheWatcher {
    /// Returns `None` unless the watcher's range is a directory, that is, a prefix that ends with a
    /// slash. The watcher gets the events after revision `base`.
    pub(super) fn new(
        hub: &Hub,
        key: WatcherKey,
        stream: &Rc<DirtyQueue>,
        base: Revision,
    ) -> Option<CacheWatcher> {
        let KeyRange { start, end } = &hub.spec(key).range;
        (matches!(end, End::Before(_)) && start.ends_with(b"/")).then(|| CacheWatcher {
            id: hub.id(key),
            key,
            directory: start.clone(),
            stream: stream.clone(),
            wanted: Cell::new(base),
            announced: Cell::new(base),
        })
    }

    /// Wakes the stream if `key` names the directory, with or without its last slash.
    pub(super) fn note_read(&self, key: &[u8], revision: Revision) {
        let is_directory = matches!(self.directory.strip_prefix(key), Some(b"" | b"/"));
        if is_directory && revision > self.wanted.get().max(self.announced.get()) {
            self.wanted.set(revision);
            self.stream.notify.notify();
        }
    }

    /// Whether the client waits for a notification.
    pub(super) fn is_waiting(&self) -> bool {
        self.wanted.get() > self.announced.get()
    }

    /// Returns the revision to announce, once the watcher has pulled all events up to the wanted
    /// revision (WH3). The caller must have sent those events.
    pub(super) fn take_progress(&self, hub: &Hub) -> Option<Revision> {
        let reached = hub.requested_progress(std::iter::once(self.key))?;
        (reached >= self.wanted.get()).then(|| {
            self.announced.set(reached);
            reached
        })
    }
}
