//! The memory budget: what clients make the process hold beside the store itself.
//!
//! The budget of the process is split evenly over keyspaces. A keyspace's home shard has half of
//! its part, the others the rest: each has a [`BudgetShare`], kept by plain cells. What is held is
//! charged where it is taken and given back where it goes, never estimated twice. A fuller share
//! answers in steps, each before the next:
//!
//! ```text
//! calm ─► tight: streams run less far ahead of their clients, lists and events in small pieces
//!      ─► full:  connections whose requests hold much are read from at a trickle
//!      ─► busy:  calls get "etcdserver: too many requests"
//!      ─► over:  calls and watchers get ResourceExhausted, new connections are closed
//!      ─► spent: connections that hold much open no calls at all
//! ```
//! Watchers and their streams stay as long as their clients like, so they alone never fill it: once
//! they hold half of a share, no further one is created. Consensus, lease expiry and compaction are
//! no clients: they take nothing from a share. Calls that free something (compact, revoke, delete,
//! alarm) or only look are served in every step but the last.

use std::cell::Cell;
use std::rc::Rc;

use ringbolt_proto::method::{Method, Name};

use crate::limits::{
    MEMORY_BUDGET_BYTES_MAX, MEMORY_BUDGET_BYTES_MIN, MEMORY_BUDGET_DIVISOR, RESPONSE_EXEMPT_BYTES,
    WATCHERS_SHARE_DIVISOR,
};

/// What a share is charged for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// Connections and what they have not understood or written yet.
    Connections = 0,
    /// Calls in flight and their requests, those that wait to be proposed included.
    Calls = 1,
    /// Answers that wait for flow control or for the socket.
    Output = 2,
    /// Watchers.
    Watchers = 3,
}

/// Owners by the names that metrics show.
pub const OWNERS: [(Owner, &str); 4] = [
    (Owner::Connections, "connections"),
    (Owner::Calls, "calls"),
    (Owner::Output, "output"),
    (Owner::Watchers, "watchers"),
];

/// How full a share is. Each step includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Below a quarter.
    Normal,
    /// From a quarter on.
    ShrinkBuffers,
    /// From half on.
    ThrottleReads,
    /// From three quarters on.
    RejectCalls,
    /// From seven eighths on.
    RejectConnections,
    /// All of it.
    Exhausted,
}

/// Bytes held, by owner.
pub type Usage = [usize; 4];

/// One keyspace's part of the budget on one shard.
#[derive(Debug)]
pub struct BudgetShare {
    bytes: usize,
    usage: [Cell<usize>; 4],
    total: Cell<usize>,
}

impl BudgetShare {
    /// A share of so many bytes, nothing of it held.
    #[must_use]
    pub fn new(bytes: usize) -> Rc<BudgetShare> {
        Rc::new(BudgetShare { bytes, usage: Default::default(), total: Cell::new(0) })
    }

    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces a charge of `before` bytes by one of `after`.
    pub fn recharge(&self, owner: Owner, before: usize, after: usize) {
        if before != after {
            let usage = &self.usage[owner as usize];
            assert!(usage.get() >= before, "{owner:?} gives back more than it holds");
            usage.set(usage.get() - before + after);
            self.total.set(self.total.get() - before + after);
        }
    }

    /// What is held, by owner.
    #[must_use]
    pub fn usage(&self) -> Usage {
        std::array::from_fn(|index| self.usage[index].get())
    }

    /// How full it is.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let eighths = self.total.get().saturating_mul(8) / self.bytes.max(1);
        match eighths {
            0 | 1 => Pressure::Normal,
            2 | 3 => Pressure::ShrinkBuffers,
            4 | 5 => Pressure::ThrottleReads,
            6 => Pressure::RejectCalls,
            7 => Pressure::RejectConnections,
            _ => Pressure::Exhausted,
        }
    }

    /// Whether so many bytes more leave it in a step in which nobody else is turned away.
    #[must_use]
    pub fn has_capacity(&self, bytes: usize) -> bool {
        let after = self.total.get().saturating_add(bytes);
        bytes <= RESPONSE_EXEMPT_BYTES || after.saturating_mul(8) < self.bytes.saturating_mul(6)
    }

    /// Whether one more watcher may be created.
    #[must_use]
    pub fn admits_watcher(&self) -> bool {
        self.pressure() < Pressure::RejectConnections && !self.watchers_at_limit()
    }

    fn watchers_at_limit(&self) -> bool {
        self.usage[Owner::Watchers as usize].get() >= self.bytes / WATCHERS_SHARE_DIVISOR
    }

    /// Whether a call of this method is turned away now, and in which step.
    #[must_use]
    pub fn rejects(&self, method: &Method) -> Option<Pressure> {
        let pressure = self.pressure();
        let overloaded = pressure >= Pressure::RejectCalls && !is_essential(method);
        (overloaded || (method.name == Name::Watch && self.watchers_at_limit())).then_some(pressure)
    }
}

/// What one holder is charged, given back when it is dropped.
#[derive(Debug)]
pub struct Charge {
    share: Rc<BudgetShare>,
    owner: Owner,
    bytes: usize,
}

impl Charge {
    /// Charges so many bytes.
    #[must_use]
    pub fn new(share: &Rc<BudgetShare>, owner: Owner, bytes: usize) -> Charge {
        share.recharge(owner, 0, bytes);
        Charge { share: share.clone(), owner, bytes }
    }

    /// Holds so much now.
    pub fn set(&mut self, bytes: usize) {
        self.share.recharge(self.owner, self.bytes, bytes);
        self.bytes = bytes;
    }

    /// How much it holds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Methods that free something, keep something alive, or tell an operator what is wrong.
fn is_essential(method: &Method) -> bool {
    matches!(
        method.name,
        Name::Compact
            | Name::DeleteRange
            | Name::LeaseRevoke
            | Name::LeaseKeepAlive
            | Name::Alarm
            | Name::Status
            | Name::MemberList
            | Name::HealthCheck
    )
}

/// The budget of the process: what was asked for, or a part of the memory there is.
#[must_use]
pub fn process_bytes(configured: u64, memory_bytes: u64) -> usize {
    let chosen = if configured > 0 {
        configured
    } else {
        let part = memory_bytes / MEMORY_BUDGET_DIVISOR;
        part.clamp(MEMORY_BUDGET_BYTES_MIN, MEMORY_BUDGET_BYTES_MAX)
    };
    usize::try_from(chosen).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::method::METHODS;

    use super::*;

    fn method(name: &str) -> &'static Method {
        METHODS.iter().find(|method| method.method == name).expect("a method")
    }

    /// They were refused in the same step as puts, and kept the share in it.
    #[test]
    fn watch_streams_leave_capacity_for_calls() {
        let share = BudgetShare::new(800);
        while share.rejects(method("Watch")).is_none() {
            share.recharge(Owner::Watchers, 0, 1);
        }
        assert!(!share.admits_watcher());
        assert_eq!(share.rejects(method("Put")), None);
    }

    /// Steps come in their order, and what is given back lowers them again.
    #[test]
    fn pressure_levels() {
        let share = BudgetShare::new(800);
        let mut seen = vec![share.pressure()];
        for usage in (0..800).step_by(100) {
            share.recharge(Owner::Output, usage, usage + 100);
            seen.push(share.pressure());
        }
        use Pressure::{
            Exhausted, Normal, RejectCalls, RejectConnections, ShrinkBuffers, ThrottleReads,
        };
        assert_eq!(
            seen,
            [
                Normal,
                Normal,
                ShrinkBuffers,
                ShrinkBuffers,
                ThrottleReads,
                ThrottleReads,
                RejectCalls,
                RejectConnections,
                Exhausted
            ]
        );
        assert_eq!(share.rejects(method("Put")), Some(Exhausted));
        assert_eq!(share.rejects(method("LeaseRevoke")), None);
        share.recharge(Owner::Output, 800, 600);
        assert_eq!(share.rejects(method("Range")), Some(RejectCalls));
        assert_eq!(share.rejects(method("Compact")), None);
        share.recharge(Owner::Output, 600, 0);
        assert_eq!((share.pressure(), share.usage()), (Normal, [0; 4]));
        assert_eq!(share.rejects(method("Put")), None);
    }

    /// Watchers have their own bound below that of everything together.
    #[test]
    fn watchers_are_limited_to_half_of_a_share() {
        let share = BudgetShare::new(800);
        share.recharge(Owner::Watchers, 0, 399);
        share.recharge(Owner::Output, 0, 300);
        assert!(share.admits_watcher());
        share.recharge(Owner::Output, 300, 301);
        assert!(!share.admits_watcher());
        share.recharge(Owner::Output, 301, 0);
        share.recharge(Owner::Watchers, 399, 400);
        assert!(!share.admits_watcher());
        assert_eq!(share.rejects(method("Put")), None);
    }

    /// Asked for, a part of the memory, and its bounds.
    #[test]
    fn size_of_the_budget() {
        assert_eq!(process_bytes(5, 1 << 40), 5);
        assert_eq!(process_bytes(0, 4 << 30), 256 << 20);
        assert_eq!(process_bytes(0, 1 << 40), 512 << 20);
        assert_eq!(process_bytes(0, 1 << 20), 64 << 20);
    }
}
