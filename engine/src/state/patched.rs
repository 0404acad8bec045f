//! Updates that the log carries as patches.
//!
//! Kubernetes updates a key with a put in a transaction that compares the key's mod revision. If
//! the proposer has that version, it logs a patch against it. Where the compare holds, the member
//! has the same version. Where it fails, the put does not run and needs no value.

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{Compare, PutRequest, TxnRequest};

use super::State;
use super::command::{Command, PATCH_FORMAT_LEVEL};
use crate::mvcc::{KnownPatch, Value, ValueRef};
use crate::patch::{Backoff, Matcher, Patch, is_candidate, is_patchable, worthwhile_bytes};
use crate::types::Revision;

/// A transaction in which one put has a patch in place of its value.
#[derive(Clone, Debug, PartialEq)]
pub struct PatchedTxn {
    /// The index of that put among the success operations.
    pub op: u32,
    /// The transaction.
    pub txn: TxnRequest,
}

/// Makes the patches of a proposer.
#[derive(Debug, Default)]
pub(crate) struct Patcher {
    matcher: Matcher,
    backoff: Backoff,
    /// A buffer in which the previous version is built, if the store has that as a patch too.
    base: Vec<u8>,
}

impl PatchedTxn {
    /// The size of the value that the patch stands for.
    ///
    /// # Errors
    /// The operation is no put of a patch under a compare of its mod revision.
    pub(super) fn value_bytes(&self) -> Result<usize, &'static str> {
        Patch::claimed_bytes(&self.put()?.0.value)
    }

    fn put(&self) -> Result<(&PutRequest, Revision), &'static str> {
        guarded_put(&self.txn, self.op as usize).ok_or("a patch without a compare of its base")
    }
}

impl Patcher {
    /// The form of `txn` with a patch, to log in its place, if the cluster can apply patches and it
    /// is much smaller. May also return the patch to store in memory, which spares the put a second
    /// search.
    pub(crate) fn patch(
        &mut self,
        state: &State,
        txn: &TxnRequest,
    ) -> Option<(PatchedTxn, Option<KnownPatch>)> {
        if state.format_level < PATCH_FORMAT_LEVEL || !state.config.shares_values {
            return None;
        }
        let op = txn.success.iter().position(|op| {
            matches!(&op.request, Some(Request::RequestPut(put)) if is_patchable(put.value.len()))
        })?;
        let (put, revision) = guarded_put(txn, op)?;
        let attempt = self.backoff.attempt(&put.key, put.value.len())?;
        let previous = state.version_of(&put.key, revision)?;
        if !is_candidate(previous.len(), put.value.len()) {
            return None;
        }
        let base: &[u8] = match previous.whole() {
            Some(whole) => whole,
            None => {
                self.base.clear();
                previous.append_to(&mut self.base);
                &self.base
            }
        };
        let patch = self.matcher.diff(base, &put.value, worthwhile_bytes(put.value.len()));
        // Verify the patch now. This member applies the original command, not the patch, so it
        // would not notice a wrong one later.
        let is_right = |patch: &&[u8]| {
            Patch::parse(patch, base.len()).is_ok_and(|patch| patch.makes(base, &put.value))
        };
        let patch = patch.filter(is_right);
        self.backoff.record(attempt, patch.is_some());
        let stored = previous.derive(Patch::trusted(patch?));
        let known = stored.map(|stored| KnownPatch { value: put.value.clone(), stored });
        let txn = with_value(txn, op, Bytes::copy_from_slice(patch?));
        Some((PatchedTxn { op: u32::try_from(op).ok()?, txn }, known))
    }
}

impl State {
    /// The command to apply next in place of `patched`.
    ///
    /// # Errors
    /// The patch does not fit this member's version of the key. The caller must stop: the entry or
    /// the state is damaged.
    pub(super) fn resolve_patch(&mut self, patched: &PatchedTxn) -> Result<Command, String> {
        let (put, revision) = patched.put()?;
        let (value, stored) = match self.version_of(&put.key, revision) {
            Some(previous) => build(previous, &put.value)
                .map_err(|found| format!("{found}, against the version of revision {revision}"))?,
            None => (Bytes::new(), None),
        };
        if let Some(stored) = stored {
            self.mvcc.offer(KnownPatch { value: value.clone(), stored });
        }
        Ok(Command::Txn(with_value(&patched.txn, patched.op as usize, value)))
    }

    /// The value of `key`, if its mod revision is `revision`.
    fn version_of(&self, key: &[u8], revision: Revision) -> Option<ValueRef<'_>> {
        let version = self.mvcc.version(key, self.mvcc.revision())?;
        (version.mod_ == revision).then_some(version.value)
    }
}

/// The value that a logged patch makes, and its stored form if that can be derived.
fn build(previous: ValueRef<'_>, patch: &[u8]) -> Result<(Bytes, Option<Value>), &'static str> {
    let patch = Patch::parse(patch, previous.len())?;
    match previous.derive(patch) {
        Some(stored) => Ok((stored.build_checked()?, Some(stored))),
        None => Ok((patch.build_checked(&previous.contiguous())?.into(), None)),
    }
}

/// The success operation `op` if it is a put, and the mod revision that a compare of the
/// transaction requires of its key.
fn guarded_put(txn: &TxnRequest, op: usize) -> Option<(&PutRequest, Revision)> {
    let Some(Request::RequestPut(put)) = &txn.success.get(op)?.request else { return None };
    let required = |compare: &Compare| {
        let Some(TargetUnion::ModRevision(revision @ 1..)) = compare.target_union else {
            return None;
        };
        let is_guard = compare.target == CompareTarget::Mod as i32
            && compare.result == CompareResult::Equal as i32
            && compare.range_end.is_empty()
            && compare.key == put.key;
        is_guard.then_some(Revision(revision))
    };
    Some((put, txn.compare.iter().find_map(required)?))
}

fn with_value(txn: &TxnRequest, op: usize, value: Bytes) -> TxnRequest {
    let mut txn = txn.clone();
    if let Some(Request::RequestPut(put)) = &mut txn.success[op].request {
        put.value = value;
    }
    txn
}

#[cfg(test)]
mod tests;
