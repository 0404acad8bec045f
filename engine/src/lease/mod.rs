//! Leases: their TTLs, attached keys and expiry times.
//!
//! Replicated state and leader-local state are kept apart:
//!
//! - [`LeaseTable`] is replicated. It holds each lease's granted TTL and attached keys. It has no
//!   clock and changes only when a command is applied, so it is identical on all members at the
//!   same Raft index.
//! - [`Deadlines`] exists only on the leader. It holds each lease's expiry time on the leader's
//!   monotonic clock, and is rebuilt with full TTLs whenever a member becomes leader.
//!
//! ```text
//!   LeaseGrant applied ───► LeaseTable::grant ───► Deadlines::grant
//!   LeaseKeepAlive ──────────────────────────────► Deadlines::renew (no Raft entry)
//!   time passes ─────────────────────────────────► Deadlines::due ──► propose LeaseRevoke
//!   LeaseRevoke applied ──► LeaseTable::revoke ──► Deadlines::remove
//! ```

mod deadlines;
mod id;
mod table;

pub use deadlines::{Deadlines, Renewal};
pub use id::{choose_id, effective_ttl_s, ttl_min_s};
pub use table::{Lease, LeaseTable};
