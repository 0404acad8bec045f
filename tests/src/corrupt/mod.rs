//! Corruption tests: damage one position in one file of a stopped member, and check the next
//! startup.
//!
//! ```text
//! fixture (seeded workload, then a stop) ─► copy of its files ─► one injection ─► startup
//!     ─► refused: the error names the file, offset, expected and found values and the next
//!        step, and the files are unchanged
//!     ─► or started: the state is exactly as before
//! ```
//!
//! There is one exception. If a member crashed before the WAL had recorded its last batches as
//! durable (in its *watermark*), recovery drops the damaged ones. Exactly their writes are then
//! missing, and the revision jumps ahead, unless the damage has replaced whole sectors, as an
//! interrupted write would.

pub mod checker;
pub mod coverage;
pub mod damage;
pub mod fixture;
pub mod layout;
