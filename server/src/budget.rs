//! The memory budget: a bound on the memory that clients make the server use, excluding the store.
//!
//! The budget of the process is split evenly over the keyspaces. With several shards, a keyspace's
//! home shard gets half of its part and the other shards split the rest. Each of these is a
//! [`BudgetShare`], local to its shard. Memory is charged once, where it is allocated, and released
//! where it is freed. As a share fills, the server applies backpressure and then sheds load:
//!
//! | used | [`Pressure`] | effect, in addition to those above |
//! |---|---|---|
//! | 1/4 | `ShrinkBuffers` | send queues, Range buffers and watch responses shrink |
//! | 1/2 | `ThrottleReads` | connections with much buffered input are read slowly |
//! | 3/4 | `RejectCalls` | calls get "etcdserver: too many requests" |
//! | 7/8 | `RejectConnections` | calls and watchers get `ResourceExhausted`; no new connections |
//! | all | `Exhausted` | connections that use much memory can open no call at all |
//!
//! Watchers live as long as their clients like, so they and their streams are limited to half of a
//! share. Essential calls, which free resources (compact, revoke, delete, unlock, alarm), keep
//! leases alive or report status, are served at every level but the last. Consensus, lease expiry
//! and compaction are never charged. Design: docs/decisions/memory.md.

use std::cell::Cell;
use std::rc::Rc;

use ringbolt_proto::method::{Method, Name};

use crate::limits::{
    MEMORY_BUDGET_BYTES_MAX, MEMORY_BUDGET_BYTES_MIN, MEMORY_BUDGET_DIVISOR, RESPONSE_EXEMPT_BYTES,
    WATCHERS_SHARE_DIVISOR,
};

/// The category of a memory charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// Connections, with their unparsed input and partial messages.
    Connections = 0,
    /// Open calls and their requests, including those queued for proposal.
    Calls = 1,
    /// Responses that are waiting for flow-control credit or for the socket.
    Output = 2,
    /// Watchers and their streams.
    Watchers = 3,
}

/// The owners with their metric label values.
pub const OWNERS: [(Owner, &str); 4] = [
    (Owner::Connections, "connections"),
    (Owner::Calls, "calls"),
    (Owner::Output, "output"),
    (Owner::Watchers, "watchers"),
];

/// How full a share is, named by the server's reaction. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Less than 1/4 is used.
    Normal,
    /// At least 1/4 is used.
    ShrinkBuffers,
    /// At least 1/2 is used.
    ThrottleReads,
    /// At least 3/4 is used.
    RejectCalls,
    /// At least 7/8 is used.
    RejectConnections,
    /// The whole share is used.
    Exhausted,
}

/// Charged bytes, indexed by [`Owner`].
pub type Usage = [usize; 4];

/// One keyspace's part of the memory budget on one shard.
#[derive(Debug)]
pub struct BudgetShare {
    bytes: usize,
    usage: [Cell<usize>; 4],
    total: Cell<usize>,
}

impl BudgetShare {
    /// Creates a share of `bytes` bytes with nothing charged.
    #[must_use]
    pub fn new(bytes: usize) -> Rc<BudgetShare> {
        Rc::new(BudgetShare { bytes, usage: Default::default(), total: Cell::new(0) })
    }

    /// The size of the share in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Replaces a charge of `before` bytes with one of `after` bytes. A charge never fails; callers
    /// check the pressure instead.
    pub fn recharge(&self, owner: Owner, before: usize, after: usize) {
        if before != after {
            let usage = &self.usage[owner as usize];
            assert!(usage.get() >= before, "{owner:?} releases more than it was charged");
            usage.set(usage.get() - before + after);
            self.total.set(self.total.get() - before + after);
        }
    }

    /// The bytes currently charged to each owner.
    #[must_use]
    pub fn usage(&self) -> Usage {
        std::array::from_fn(|index| self.usage[index].get())
    }

    /// The pressure level for the total of all charges.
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

    /// Whether `bytes` more can be charged without reaching [`Pressure::RejectCalls`]. Always true
    /// up to `RESPONSE_EXEMPT_BYTES`.
    #[must_use]
    pub fn has_capacity(&self, bytes: usize) -> bool {
        let after = self.total.get().saturating_add(bytes);
        bytes <= RESPONSE_EXEMPT_BYTES || after.saturating_mul(8) < self.bytes.saturating_mul(6)
    }

    /// Whether another watcher may be created: the pressure is below
    /// [`Pressure::RejectConnections`] and watchers are below their own limit.
    #[must_use]
    pub fn admits_watcher(&self) -> bool {
        self.pressure() < Pressure::RejectConnections && !self.watchers_at_limit()
    }

    fn watchers_at_limit(&self) -> bool {
        self.usage[Owner::Watchers as usize].get() >= self.bytes / WATCHERS_SHARE_DIVISOR
    }

    /// Returns the current pressure if a call of `method` must be rejected, `None` if it is
    /// admitted.
    #[must_use]
    pub fn rejects(&self, method: &Method) -> Option<Pressure> {
        let pressure = self.pressure();
        let overloaded = pressure >= Pressure::RejectCalls && !is_essential(method);
        (overloaded || (method.name == Name::Watch && self.watchers_at_limit())).then_some(pressure)
    }
}

/// A charge against a share that is released on drop.
#[derive(Debug)]
pub struct Charge {
    share: Rc<BudgetShare>,
    owner: Owner,
    bytes: usize,
}

impl Charge {
    /// Charges `bytes` to `owner`.
    #[must_use]
    pub fn new(share: &Rc<BudgetShare>, owner: Owner, bytes: usize) -> Charge {
        share.recharge(owner, 0, bytes);
        Charge { share: share.clone(), owner, bytes }
    }

    /// Changes the charge to `bytes`.
    pub fn set(&mut self, bytes: usize) {
        self.share.recharge(self.owner, self.bytes, bytes);
        self.bytes = bytes;
    }

    /// The current charge in bytes.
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

/// Methods that free resources, keep leases alive, or let an operator diagnose the overload.
fn is_essential(method: &Method) -> bool {
    matches!(
        method.name,
        Name::Compact
            | Name::DeleteRange
            | Name::LeaseRevoke
            | Name::LeaseKeepAlive
            | Name::Unlock
            | Name::Alarm
            | Name::Status
            | Name::MemberList
            | Name::HealthCheck
    )
}

/// The budget of the process: `configured` (`--memory-budget`) if not zero, otherwise a fraction of
/// `memory_bytes` within fixed bounds.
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

    /// Watch streams are rejected before puts are, so long-lived streams cannot block writes.
    #[test]
    fn watch_streams_leave_capacity_for_calls() {
        let share = BudgetShare::new(800);
        while share.rejects(method("Watch")).is_none() {
            share.recharge(Owner::Watchers, 0, 1);
        }
        assert!(!share.admits_watcher());
        assert_eq!(share.rejects(method("Put")), None);
    }

    /// The levels rise in order as charges grow, and fall again when charges are released.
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

    /// A new watcher needs both the total and the watchers' own usage to be below their limits.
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

    /// A configured budget is used as is. The default is a fraction of memory, within bounds.
    #[test]
    fn size_of_the_budget() {
        assert_eq!(process_bytes(5, 1 << 40), 5);
        assert_eq!(process_bytes(0, 4 << 30), 256 << 20);
        assert_eq!(process_bytes(0, 1 << 40), 512 << 20);
        assert_eq!(process_bytes(0, 1 << 20), 64 << 20);
    }
}
