//! The memory budget: a bound on the memory that clients make the server use, excluding the store.
//!
//! The process has one [`Budget`]. A shard charges it through a [`BudgetShare`], which counts in
//! plain cells and publishes its total in blocks, so that a call costs no atomic write. Memory is
//! charged once, where it is allocated, and released where it is freed.
//!
//! `policy` decides what the server does as the budget fills. Senders first wait (`waiting`), and
//! then the clients that hold the most lose calls (`shedding`).
//!
//! The size of the budget is derived from the free memory (`size`), and `eviction` ends the clients
//! that no longer fit. Consensus, lease expiry and compaction are never charged. Design:
//! docs/decisions/memory.md.

mod eviction;
pub mod policy;
mod refusal;
mod shedding;
mod size;
mod sockets;
#[cfg(test)]
mod tests;
mod waiting;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ringbolt_io::MonoTime;

use self::eviction::{Census, Occupants};
pub use self::eviction::{Occupancy, Occupant};
use self::policy::Fill;
pub use self::refusal::{ADVICE, REFUSALS, Refusal};
pub use self::shedding::{Holder, Registration};
use self::shedding::{Holders, LargestHolders};
pub use self::size::{Measure, Memory, process_bytes};
pub use self::sockets::SocketMeter;
use self::sockets::Sockets;
pub use self::waiting::{Need, Pace, WaitingResponses};
use self::waiting::{Overdraft, Queue};
use crate::limits::{
    BUDGET_BLOCK_BYTES_MAX, BUDGET_BLOCKS_PER_SHARE, IN_PROCESS_ALLOWANCE_BYTES,
    RESPONSE_ALLOWANCE_INTERVAL,
};

/// The category of a memory charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// Connections, with their unparsed input.
    Connections = 0,
    /// Open calls and their requests, from the first byte until the response.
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

/// Charged bytes, indexed by [`Owner`].
pub type Usage = [usize; 4];

/// The memory budget that all shards and keyspaces of the process charge.
pub struct Budget {
    /// Measures the process's memory. `None` for a budget of a fixed size.
    memory: Option<Measure>,
    /// [`Memory::free_bytes`] at the last measurement.
    free_bytes: AtomicU64,
    /// `--memory-budget`.
    configured_bytes: u64,
    ceiling_bytes: AtomicUsize,
    /// What the free memory allows. The size of the budget is the lower of this and
    /// `ceiling_bytes`.
    allowed_bytes: AtomicUsize,
    /// The largest result that the free memory allows beyond the budget.
    result_bytes_max: AtomicUsize,
    /// The sum of the [`SocketMeter`]s, and their number.
    kernel_bytes: AtomicUsize,
    sockets_count: AtomicUsize,
    census: Census,
    block_bytes: usize,
    /// The bytes charged to watchers, summed over what the budget's shares have published.
    watchers: AtomicUsize,
    /// The bytes charged to all owners other than watchers, summed over what the budget's shares
    /// have published.
    others: AtomicUsize,
    /// The part of `others` that is output, as of each share's last publication.
    output: AtomicUsize,
    /// The number of keyspaces whose responses wait for the output to shrink.
    response_queues: AtomicUsize,
    shares_created: AtomicUsize,
    /// Indexed by [`Need`].
    overdrafts: [Overdraft; 2],
    largest_holders: LargestHolders,
}

impl Budget {
    /// The budget of a process with at most `shares` shares. `configured` is `--memory-budget`.
    /// Without `memory`, its size is fixed.
    #[must_use]
    pub fn new(configured: u64, memory: Option<Measure>, shares: usize) -> Arc<Budget> {
        let measured = memory.as_ref().map(|measure| measure());
        let (ceiling_bytes, (allowed, result), at_nospace) = match &measured {
            Some(it) => (
                it.ceiling_bytes(configured),
                it.allowed_bytes(0),
                process_bytes(0, it.limit_bytes) / 2,
            ),
            None => (process_bytes(configured, 0), (usize::MAX, 0), usize::MAX),
        };
        let block_bytes = ceiling_bytes.min(at_nospace) / BUDGET_BLOCKS_PER_SHARE / shares.max(1);
        Arc::new(Budget {
            memory,
            free_bytes: AtomicU64::new(measured.map_or(0, |it| it.free_bytes)),
            configured_bytes: configured,
            ceiling_bytes: AtomicUsize::new(ceiling_bytes),
            allowed_bytes: AtomicUsize::new(allowed),
            result_bytes_max: AtomicUsize::new(result),
            kernel_bytes: AtomicUsize::new(0),
            sockets_count: AtomicUsize::new(0),
            census: Census::default(),
            block_bytes: block_bytes.clamp(1, BUDGET_BLOCK_BYTES_MAX),
            watchers: AtomicUsize::new(0),
            others: AtomicUsize::new(0),
            output: AtomicUsize::new(0),
            response_queues: AtomicUsize::new(0),
            shares_created: AtomicUsize::new(0),
            overdrafts: Default::default(),
            largest_holders: LargestHolders::default(),
        })
    }

    /// A handle for the calling shard, with nothing charged.
    #[must_use]
    pub fn share(self: &Arc<Self>) -> Rc<BudgetShare> {
        Rc::new(BudgetShare {
            budget: self.clone(),
            id: self.shares_created.fetch_add(1, Ordering::Relaxed),
            usage: Default::default(),
            watchers: Meter::default(),
            others: Meter::default(),
            published_output: Cell::new(0),
            queues: Default::default(),
            overdraft_bytes_max: Default::default(),
            unanswered_reads: Cell::new(0),
            allowance: Cell::default(),
            holders: Holders::default(),
            occupants: Occupants::default(),
            sockets: Sockets::default(),
        })
    }

    fn charged_bytes(&self) -> usize {
        self.watchers.load(Ordering::Relaxed) + self.others.load(Ordering::Relaxed)
    }

    /// Updates and returns what the free memory allows. This reads a file.
    fn resize(&self) -> usize {
        let held = self.charged_bytes() + self.kernel_bytes.load(Ordering::Relaxed);
        let Some(memory) = self.memory.as_ref().map(|measure| measure()) else { return usize::MAX };
        let (allowed, result) = memory.allowed_bytes(held);
        self.free_bytes.store(memory.free_bytes, Ordering::Relaxed);
        self.ceiling_bytes.store(memory.ceiling_bytes(self.configured_bytes), Ordering::Relaxed);
        self.result_bytes_max.store(result, Ordering::Relaxed);
        self.allowed_bytes.store(allowed, Ordering::Relaxed);
        allowed
    }
}

/// One [`BudgetShare`]'s part of a process-wide sum in the [`Budget`].
#[derive(Debug, Default)]
struct Meter {
    exact: Cell<usize>,
    /// What this share has added to the process-wide sum: at least `exact`, and at most two blocks
    /// more.
    published: Cell<usize>,
}

impl Meter {
    /// The process-wide `sum`, with this share's published part replaced by its exact one.
    fn total(&self, sum: &AtomicUsize) -> usize {
        sum.load(Ordering::Relaxed) - self.published.get() + self.exact.get()
    }

    fn publish(&self, sum: &AtomicUsize, bytes: usize) {
        sum.fetch_add(bytes.wrapping_sub(self.published.replace(bytes)), Ordering::Relaxed);
    }
}

/// The charges of one keyspace on one shard, and its view of the whole [`Budget`].
pub struct BudgetShare {
    budget: Arc<Budget>,
    id: usize,
    usage: [Cell<usize>; 4],
    watchers: Meter,
    others: Meter,
    /// This share's part of the budget's `output`.
    published_output: Cell<usize>,
    /// Indexed by [`Need`].
    queues: [Queue; 2],
    /// The most that this share's overdraft counts against the budget. Indexed by [`Need`].
    overdraft_bytes_max: [Cell<usize>; 2],
    /// The number of reads, on all connections of this share, whose response has not begun and so
    /// is not charged yet.
    pub(crate) unanswered_reads: Cell<usize>,
    /// When the current interval of `take_allowance` began, and what has been taken in it.
    allowance: Cell<(MonoTime, usize)>,
    holders: Holders,
    occupants: Occupants,
    sockets: Sockets,
}

impl BudgetShare {
    /// The only share of a separate budget of `bytes` bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Rc<BudgetShare> {
        Budget::new(bytes as u64, None, 1).share()
    }

    /// The current size of the whole budget in bytes.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        let ceiling = self.budget.ceiling_bytes.load(Ordering::Relaxed);
        ceiling.min(self.budget.allowed_bytes.load(Ordering::Relaxed))
    }

    /// The most memory that the result of one call may take.
    #[must_use]
    pub fn result_bytes_max(&self) -> usize {
        self.bytes().max(self.budget.result_bytes_max.load(Ordering::Relaxed))
    }

    /// Replaces a charge of `before` bytes with one of `after` bytes. A charge never fails; callers
    /// ask `policy` instead.
    #[inline]
    pub fn recharge(&self, owner: Owner, before: usize, after: usize) {
        if before != after {
            self.count_usage(owner, before, after);
            self.count_against_budget(owner, before, after);
        }
    }

    /// The bytes currently charged to each owner through this share.
    #[must_use]
    pub fn usage(&self) -> Usage {
        std::array::from_fn(|index| self.usage[index].get())
    }

    /// How full the budget of the whole process is, which `policy` decides by.
    #[inline]
    #[must_use]
    pub fn fill(&self) -> Fill {
        Fill {
            budget_bytes: self.bytes(),
            watcher_bytes: self.watchers.total(&self.budget.watchers),
            used_bytes: self.others.total(&self.budget.others),
        }
    }

    /// Whether the budget is overloaded, and this share's calls are a large part of the cause.
    #[must_use]
    pub fn are_calls_excessive(&self) -> bool {
        self.fill().are_calls_excessive(self.usage[Owner::Calls as usize].get())
    }

    /// Whether the budget is overloaded, and unsent responses are a large part of the cause.
    #[inline]
    #[must_use]
    pub fn is_output_excessive(&self) -> bool {
        self.fill().is_output_excessive(|| self.output_bytes())
    }

    /// Whether responses that wait for memory may be sent.
    #[must_use]
    pub fn has_output_room(&self) -> bool {
        self.fill().has_output_room(self.output_bytes())
    }

    /// Whether an in-process call, which has no connection of its own, may take `bytes` although
    /// others have filled the budget. An ordinary call cannot be told from the bursts that must be
    /// refused, so a small number of bytes is admitted per interval. That is enough for ordinary
    /// clients, and shedding frees memory faster than they take it.
    pub fn take_allowance(&self, now: MonoTime, bytes: usize) -> bool {
        let (since, taken) = match self.allowance.get() {
            (since, _) if now.since(since) >= RESPONSE_ALLOWANCE_INTERVAL => (now, 0),
            current => current,
        };
        let is_granted = taken < IN_PROCESS_ALLOWANCE_BYTES;
        self.allowance.set((since, if is_granted { taken + bytes } else { taken }));
        is_granted
    }

    /// The unsent responses of the whole process.
    fn output_bytes(&self) -> usize {
        let elsewhere = self.budget.output.load(Ordering::Relaxed) - self.published_output.get();
        elsewhere + self.usage[Owner::Output as usize].get()
    }

    #[inline]
    fn count_usage(&self, owner: Owner, before: usize, after: usize) {
        let usage = &self.usage[owner as usize];
        assert!(usage.get() >= before, "{owner:?} releases more than it was charged");
        usage.set(usage.get() - before + after);
    }

    #[inline]
    fn count_against_budget(&self, owner: Owner, before: usize, after: usize) {
        let (meter, sum) = match owner {
            Owner::Watchers => (&self.watchers, &self.budget.watchers),
            _ => (&self.others, &self.budget.others),
        };
        let exact = meter.exact.get() - before + after;
        meter.exact.set(exact);
        // The difference wraps around if more is charged than published.
        if meter.published.get().wrapping_sub(exact) > 2 * self.budget.block_bytes {
            self.publish(meter, sum);
        }
    }

    #[cold]
    fn publish(&self, meter: &Meter, sum: &AtomicUsize) {
        let has_fallen = meter.exact.get() < meter.published.get();
        let published = meter.exact.get() + self.budget.block_bytes;
        self.on_growth(published.saturating_sub(meter.published.get()));
        meter.publish(sum, published);
        self.publish_output(self.usage[Owner::Output as usize].get());
        if has_fallen {
            self.queues.iter().for_each(Queue::wake);
        } else if self.fill().is_overloaded() {
            self.holders.wake();
        }
    }

    fn publish_output(&self, bytes: usize) {
        let change = bytes.wrapping_sub(self.published_output.replace(bytes));
        self.budget.output.fetch_add(change, Ordering::Relaxed);
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.watchers.publish(&self.budget.watchers, 0);
        self.others.publish(&self.budget.others, 0);
        self.publish_output(0);
    }
}

/// A charge against a share that is released on drop.
pub struct Charge {
    share: Rc<BudgetShare>,
    owner: Owner,
    /// Set if this charge is the overdraft for that [`Need`]: the one reservation that is granted
    /// although the budget has no room.
    overdraft: Option<Need>,
    bytes: usize,
}

impl Charge {
    /// Charges `bytes` to `owner`.
    #[must_use]
    pub fn new(share: &Rc<BudgetShare>, owner: Owner, bytes: usize) -> Charge {
        share.recharge(owner, 0, bytes);
        Charge { share: share.clone(), owner, overdraft: None, bytes }
    }

    /// Changes the charge to `bytes`.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let Some(need) = self.overdraft else {
            return self.share.recharge(self.owner, before, bytes);
        };
        // Only a part of an overdraft counts against the budget. If a request larger than the
        // budget counted in full, every other client would lose its calls.
        let counted_max = self.share.overdraft_bytes_max[need as usize].get();
        let (share, owner) = (&self.share, self.owner);
        share.count_usage(owner, before, bytes);
        share.count_against_budget(owner, before.min(counted_max), bytes.min(counted_max));
    }

    /// The current charge in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the charge was granted although the budget had no room for it.
    #[must_use]
    pub fn is_overdraft(&self) -> bool {
        self.overdraft.is_some()
    }

    /// Makes an overdraft an ordinary charge, so that the next waiter can have it.
    pub fn return_overdraft(&mut self) {
        if self.is_overdraft() {
            *self = Charge::new(&self.share, self.owner, self.bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        if let Some(need) = self.overdraft {
            self.share.end_overdraft(need);
        }
    }
}
