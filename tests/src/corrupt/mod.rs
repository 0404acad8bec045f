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
//! durable (in its *watermark*), recovery may treat damage to them as a torn tail. Exactly their
//! writes are then missing.

pub mod checker;
pub mod coverage;
pub mod damage;
pub mod fixture;
pub mod layout;
