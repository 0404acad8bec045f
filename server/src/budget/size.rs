//! The size of the budget, which is derived from the memory that the stores leave free.
//!
//! Clients get half of it. The rest covers what is not charged: the allocator's waste, copies of
//! writes on their way into the log, the kernel's memory and the overdrafts.

use ringbolt_engine::replica::MemoryLimit;

use crate::limits::{
    BUDGET_ALARM_GAP_BYTES, BUDGET_FREE_DIVISOR, BUDGET_MACHINE_DIVISOR, BUDGET_SHRUNK_BYTES_MIN,
    MEMORY_BUDGET_BYTES_MIN, MEMORY_BUDGET_DIVISOR, RESULT_MEMORY_DIVISOR,
};

/// Measures the process and its current limit. This reads a file.
pub type Measure = Box<dyn Fn() -> Memory + Send + Sync>;

/// The memory of the process at one moment.
pub struct Memory {
    /// The limit of the control group, or else the machine's RAM.
    pub limit_bytes: u64,
    /// Whether `limit_bytes` is the machine's RAM, which other programs need too, rather than the
    /// limit of a control group.
    pub is_shared: bool,
    /// What the stores leave of the limit.
    pub free_bytes: u64,
    /// The resident memory of the process, plus what the tombstones would take if all keys were
    /// deleted.
    pub resident_bytes: u64,
}

impl Memory {
    /// The largest budget. `configured` is `--memory-budget`.
    pub(super) fn ceiling_bytes(&self, configured: u64) -> usize {
        size(match configured {
            0 if self.is_shared => {
                (self.limit_bytes / BUDGET_MACHINE_DIVISOR).max(MEMORY_BUDGET_BYTES_MIN)
            }
            0 => self.limit_bytes,
            _ => configured,
        })
    }

    /// Returns how much memory clients may hold, given that they now hold `held_bytes`, and the
    /// size of the largest single result, which may exceed that. In a fragmented process, both are
    /// lower than the free memory alone would suggest.
    pub(super) fn allowed_bytes(&self, held_bytes: usize) -> (usize, usize) {
        let (free, resident) = (self.free_bytes, self.resident_bytes);
        let unused = self.limit_bytes.saturating_sub(resident);
        let measured = held_bytes + size(unused / BUDGET_FREE_DIVISOR);
        // Near the NOSPACE alarm, the clients' allowance shrinks to avert it, but by at most half,
        // because they may not be its cause.
        let part = free / BUDGET_FREE_DIVISOR;
        let below_alarm = (held_bytes as u64 + MemoryLimit::alarm_bytes(self.limit_bytes))
            .saturating_sub(resident + BUDGET_ALARM_GAP_BYTES)
            .clamp(part / 2, part);
        let allowed = size(below_alarm).min(measured).max(BUDGET_SHRUNK_BYTES_MIN);
        (allowed, size((self.limit_bytes / RESULT_MEMORY_DIVISOR).min(free / 4 * 3)).min(measured))
    }

    /// Whether the process and `kernel_bytes` take more than 2/3 of the limit.
    pub(super) fn is_short(&self, kernel_bytes: usize) -> bool {
        self.resident_bytes + kernel_bytes as u64 > self.limit_bytes / 3 * 2
    }
}

/// The memory that the stores must leave for clients: `configured` (`--memory-budget`) if not zero,
/// otherwise a fraction of `memory_bytes`.
#[must_use]
pub fn process_bytes(configured: u64, memory_bytes: u64) -> usize {
    let default = (memory_bytes / MEMORY_BUDGET_DIVISOR).max(MEMORY_BUDGET_BYTES_MIN);
    size(if configured > 0 { configured } else { default })
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
