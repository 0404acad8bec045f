//! Admission control: the checks that a write must pass before it is queued.
//!
//! Every member has to store and apply whatever enters the log, so a write that is too large or too
//! costly is rejected before it is proposed. The checks run in this order: the scan cost of a
//! transaction, the quota and the alarms, WAL space, a compaction that was already done, and the
//! limits on the queue and on the size of a request.
//!
//! A full queue (PQ1) rejects a write with `TooManyRequests`. A caller that would rather wait for
//! room checks [`has_room`] first, and then never gets that error.

use super::disk::space::{DiskSpace, refusal};
use super::proposals::{Proposal, Proposals};
use crate::error::{Error, Reason};
use crate::limits::{
    PROPOSAL_OVERHEAD_BYTES, PROPOSAL_SMALL_BYTES, PROPOSALS_BYTES_MAX, PROPOSALS_RESERVED,
    PROPOSALS_ROOM_BYTES, PROPOSALS_SCAN_KEYS_MAX, PROPOSALS_WAITING_MAX, TXN_SCAN_KEYS_FREE,
    TXN_SCAN_KEYS_MAX,
};
use crate::state::format::COMMAND_HEADER_SIZE;
use crate::state::quota::{cost_bytes, frees_space};
use crate::state::scan_cost::estimate_txn;
use crate::state::{Command, Envelope, State};
use crate::types::Revision;

/// What the checks read.
pub(super) struct Admission<'a> {
    pub(super) max_request_bytes: usize,
    pub(super) state: &'a State,
    pub(super) proposals: &'a Proposals,
    /// `None` if the WAL is closed.
    pub(super) space: Option<DiskSpace<'a>>,
}

impl Admission<'_> {
    /// Checks a client's command against the state and the WAL. Returns the scan cost to charge to
    /// the queue. Above the quota, the caller raises the NOSPACE alarm.
    #[inline]
    pub(super) fn check(&self, command: &Command) -> Result<u64, Error> {
        let scan_keys = check_scan_cost(command, self.state, self.proposals)?;
        self.check_space(command)?;
        check_compaction(command, self.state)?;
        Ok(scan_keys)
    }

    /// Checks the quota and the alarms and, if the command adds data, that the disk has space for
    /// both the entry and the next checkpoint.
    #[inline]
    fn check_space(&self, command: &Command) -> Result<(), Error> {
        let Admission { state, proposals, space, .. } = *self;
        if let Err(reason) = state.admit(command) {
            let (error, is_over_quota) = (reason.into(), state.exceeds_quota(command));
            return Err(if is_over_quota { error } else { self.too_large_or(command, error) });
        }
        let cost = cost_bytes(command);
        if cost == 0 || frees_space(command) {
            return Ok(());
        }
        let Some(space) = space else {
            return Err(self.too_large_or(command, Error::Stop));
        };
        let bytes = usize::try_from(cost).unwrap_or(usize::MAX);
        // No alarm is raised, so writes resume by themselves when there is space again.
        if !space.admits(state, proposals.waiting_bytes(), bytes) {
            let error = self.too_large_or(command, refusal(space.wal).into());
            if error != Reason::RequestTooLarge.into() {
                space.count_refusal(bytes);
            }
            return Err(error);
        }
        Ok(())
    }

    /// `RequestTooLarge` takes precedence over alarms and a full disk, but not over the quota: etcd
    /// checks the quota first, then the size, and alarms only when it applies the entry.
    #[cold]
    fn too_large_or(&self, command: &Command, error: Error) -> Error {
        if request_size(command.encode().len()) > self.max_request_bytes {
            return Reason::RequestTooLarge.into();
        }
        error
    }
}

/// Checks that a client's command is within the request size limit and the queue has capacity
/// for it. A full queue is backpressure: the error is `Retry(TooManyRequests)`.
#[inline]
pub(super) fn check_limits(
    next: &Proposal,
    queue: &Proposals,
    size_max: usize,
) -> Result<(), Error> {
    let (count, bytes) = queue.own();
    if count >= PROPOSALS_WAITING_MAX {
        return Err(Reason::TooManyRequests.into());
    }
    if request_size(next.bytes - Envelope::fixed_size(&next.principal)) > size_max {
        return Err(Reason::RequestTooLarge.into());
    }
    if bytes >= PROPOSALS_BYTES_MAX && next.bytes > PROPOSAL_SMALL_BYTES {
        return Err(Reason::TooManyRequests.into());
    }
    Ok(())
}

/// Measures the request as etcd does, so that both reject exactly the same requests.
fn request_size(encoded_bytes: usize) -> usize {
    encoded_bytes.saturating_sub(COMMAND_HEADER_SIZE) + PROPOSAL_OVERHEAD_BYTES
}

/// Whether the queue can accept any one command now, and still keep its reserve.
#[inline]
pub(super) fn has_room(proposals: &Proposals) -> bool {
    let (count, bytes) = proposals.own();
    count < PROPOSALS_WAITING_MAX - 2 * PROPOSALS_RESERVED
        && bytes < PROPOSALS_ROOM_BYTES
        && proposals.scan_keys() <= PROPOSALS_SCAN_KEYS_MAX - TXN_SCAN_KEYS_MAX
}

/// Whether the reserve that [`has_room`] leaves can accept a small command. Half of the reserve is
/// kept for the callers that do not wait for room.
pub(super) fn has_reserve(proposals: &Proposals) -> bool {
    proposals.own().0 < PROPOSALS_WAITING_MAX - PROPOSALS_RESERVED
}

/// Checks that the queue, including its reserve, has capacity for one internal proposal.
pub(super) fn check_reserve(proposals: &Proposals) -> Result<(), Error> {
    if proposals.own().0 >= PROPOSALS_WAITING_MAX + PROPOSALS_RESERVED {
        return Err(Reason::TooManyRequests.into());
    }
    Ok(())
}

/// Rejects a transaction that would block the shard for too long while it is applied, alone or
/// together with the pending ones. Returns the estimated keys scanned, or 0 if that is negligible.
#[inline]
fn check_scan_cost(command: &Command, state: &State, proposals: &Proposals) -> Result<u64, Reason> {
    let Command::Txn(txn) = command else { return Ok(0) };
    let scan_keys = estimate_txn(&state.mvcc, txn);
    if scan_keys > TXN_SCAN_KEYS_MAX {
        return Err(Reason::TooManyOps);
    }
    if scan_keys <= TXN_SCAN_KEYS_FREE {
        return Ok(0);
    }
    if proposals.scan_keys() + scan_keys > PROPOSALS_SCAN_KEYS_MAX {
        return Err(Reason::TooManyRequests);
    }
    Ok(scan_keys)
}

/// Rejects a compaction to an already compacted revision without proposing it. On a full disk such
/// requests would use up the WAL space that is kept for a compaction that does free space.
fn check_compaction(command: &Command, state: &State) -> Result<(), Reason> {
    match command {
        Command::Compact(request) if Revision(request.revision) <= state.mvcc.compacted() => {
            Err(Reason::Compacted)
        }
        _ => Ok(()),
    }
}
