//! Publishes a replica's changes to a watch hub, without letting many watchers hold up the writes.
//!
//! Each turn does one step of publishing, which nearly always finishes the work. A background task
//! does the rest, while writes go on.
//!
//! A compaction may then reach revisions that the hub has not published yet, and a watcher would
//! lose an event or a `prev_kv`. So those revisions are pinned until their watchers have had time
//! to pull them.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use ringbolt_io::local::{Notify, until_cancelled};
use ringbolt_io::{Io, MonoTime};

use super::Replica;
use crate::limits::{
    PUBLISH_BACKLOG_PER_STEP, PUBLISH_LAG_MAX, PUBLISH_PIN_GRACE, PUBLISH_STEPS_MAX,
};
use crate::state::Pin;
use crate::types::Revision;
use crate::watch::Hub;

/// The hub's pin never expires. The hub relies on it, so it may be ended only where `on_turn` is
/// called right afterwards.
const NO_EXPIRY: MonoTime = MonoTime(u64::MAX);

struct Publisher {
    io: Io,
    replica: Weak<Replica>,
    hub: Rc<RefCell<Hub>>,
    step_work: usize,
    /// Keeps the unpublished revisions readable. Present while the background task runs.
    pin: RefCell<Option<Pin>>,
    /// The store's revision after the last step that left work undone. `has_work` signals such a
    /// step.
    late: Cell<Revision>,
    has_work: Notify,
}

impl Replica {
    /// Creates a hub to which this replica publishes, in steps of `step_work`: see
    /// [`crate::limits::PUBLISH_STEP_WORK`].
    #[must_use]
    pub fn new_hub(self: &Rc<Self>, step_work: usize) -> Rc<RefCell<Hub>> {
        assert!(step_work > 0, "a step must make progress");
        let hub = Hub::new(self.state().mvcc.revision(), self.io.random_u64());
        let hub = Rc::new(RefCell::new(hub));
        let publisher = Rc::new(Publisher {
            io: self.io.clone(),
            replica: Rc::downgrade(self),
            hub: hub.clone(),
            step_work,
            pin: RefCell::default(),
            late: Cell::default(),
            has_work: Notify::default(),
        });
        self.on_publish(move |_, _| publisher.on_turn());
        hub
    }
}

impl Publisher {
    fn on_turn(self: &Rc<Self>) {
        let published = self.hub.borrow().published();
        if self.pin.borrow().as_ref().is_some_and(|pin| !pin.is_live()) {
            // A snapshot or a shortage has ended the pin, so the unpublished events may be gone.
            // The hub skips them, and each watcher reads them from history or finds the gap.
            if published < self.hub.borrow().applied() {
                self.hub.borrow_mut().skip_matching();
            }
            let revision = self.replica.upgrade().map(|replica| replica.state().mvcc.revision());
            self.set_pin(revision.and_then(|revision| self.pin_at(revision)));
        }
        if self.pin.borrow().is_some() {
            self.step();
            return;
        }
        // Declare the published revision pinned: a compaction in this turn has removed nothing yet.
        // The first step must encode events as the later steps do, because a large revision is
        // streamed with the size that the steps have computed.
        self.hub.borrow_mut().set_pinned(Some(published));
        if self.step() {
            self.set_pin(self.pin_at(published));
            self.io.spawn("publish", self.clone().catch_up());
        } else {
            self.set_pin(None);
        }
    }

    /// Publishes one step, and returns true if work is left. A step grows with the backlog, which
    /// slows the writers.
    fn step(&self) -> bool {
        let Some(replica) = self.replica.upgrade() else { return false };
        let mut hub = self.hub.borrow_mut();
        let backlog = usize::try_from(hub.applied().0 - hub.published().0).unwrap_or(0);
        let steps = (1 + backlog / PUBLISH_BACKLOG_PER_STEP).min(PUBLISH_STEPS_MAX);
        hub.limit_rings(replica.config().buffer_bytes());
        let has_more = hub.publish_step(&replica.state().mvcc, steps * self.step_work);
        if has_more {
            self.late.set(hub.applied());
            self.has_work.notify();
        }
        has_more
    }

    /// The background task that publishes the backlog. It moves the pin forward in each pass, so
    /// that a hub that is always late blocks no history removal for good.
    async fn catch_up(self: Rc<Self>) {
        loop {
            let target = self.hub.borrow().applied();
            let next_pin = self.pin_at(target);
            self.publish_up_to(target).await;
            let grace_end = self.io.now() + PUBLISH_PIN_GRACE;
            while self.io.now() < grace_end {
                until_cancelled(self.io.sleep_until(grace_end), self.has_work.notified()).await;
                self.io.yield_background().await;
                self.step();
            }
            if !self.step() && self.late.get() <= target {
                return self.set_pin(None);
            }
            if next_pin.as_ref().is_some_and(Pin::is_live) {
                self.set_pin(next_pin);
            }
        }
    }

    async fn publish_up_to(&self, target: Revision) {
        let deadline = self.io.now() + PUBLISH_LAG_MAX;
        loop {
            self.io.yield_background().await;
            if !self.step() || self.hub.borrow().has_published(target) {
                return;
            }
            if self.io.now() >= deadline {
                return self.hub.borrow_mut().skip_matching();
            }
        }
    }

    fn pin_at(&self, revision: Revision) -> Option<Pin> {
        Some(self.replica.upgrade()?.state().pin(revision, NO_EXPIRY))
    }

    fn set_pin(&self, pin: Option<Pin>) {
        self.hub.borrow_mut().set_pinned(pin.as_ref().map(Pin::at));
        self.pin.replace(pin);
    }
}
