//! Keeps a shortage that only Ringbolt has from stopping the writes of etcd's members.
//!
//! A member that is short refuses its own clients, and stops before the kernel would kill it. It
//! raises NOSPACE only if the members with room are no quorum, or no etcd is left.

use crate::mvcc::ExportForm;
use crate::replica::Replica;
use crate::state::Member;
use crate::store::memory_limit::{MemoryGuard, Shortage};
use crate::types::MemberId;

pub(super) const MORE_MEMORY: &str = "raise the memory limit, or put an empty etcd in its place \
    with etcdctl member remove and member add";

/// Deals with a shortage of memory that needs no alarm. Returns false if it needs one.
pub(in crate::replica) fn contain_memory(
    replica: &Replica,
    memory: &MemoryGuard,
    shortage: Shortage,
) -> bool {
    let (cluster, members) = (&replica.cluster, replica.members());
    let has_room = |it: &&Member| {
        it.id != replica.identity.member_id
            && cluster.peer_status(it.id, |it| it.is_short_of_memory) != Some(true)
    };
    if !may_have_etcd(replica) || members.voters().filter(has_room).count() < members.quorum() {
        return false;
    }
    let is_up = |it: &&Member| cluster.network.active_since(it.id).is_some();
    // While a peer is down it holds on. An alarm would outlast that peer's return.
    let is_spare = || members.voters().filter(has_room).filter(is_up).count() >= members.quorum();
    if shortage == Shortage::Stores && is_spare() && memory.is_exhausted() {
        replica.lifecycle.fail(format!(
            "the store has outgrown this member's memory; the others go on; {MORE_MEMORY}"
        ));
    } else if cluster.network.should_warn("short of memory") {
        tracing::warn!(
            "stored-bytes" = replica.state.borrow().stored_bytes(),
            advice = format!("delete keys and compact, {MORE_MEMORY}"),
            "this member is short of memory, and refuses its own clients' writes"
        );
    }
    true
}

/// The same for the quota, which small keys fill much sooner here than in etcd's file.
pub(in crate::replica) fn contain_quota(replica: &Replica) -> bool {
    let state = replica.state.borrow();
    let is_own = may_have_etcd(replica)
        && state.export_bytes(ExportForm::Whole) < state.size_bytes() / 4 * 3;
    if is_own && replica.cluster.network.should_warn("short of quota") {
        tracing::warn!(
            "db-size-bytes" = state.size_bytes(),
            advice = "delete keys and compact, or raise --quota-backend-bytes",
            "this member has reached its quota, and refuses its own clients' writes"
        );
    }
    is_own
}

/// Whether the other voters for which `counts` holds are a quorum.
pub(super) fn has_quorum_of_others(replica: &Replica, counts: impl Fn(MemberId) -> bool) -> bool {
    let (members, own) = (replica.members(), replica.identity.member_id);
    members.voters().filter(|it| it.id != own && counts(it.id)).count() >= members.quorum()
}

fn may_have_etcd(replica: &Replica) -> bool {
    replica.has_met_etcd() == Some(true) && !replica.unconfirmed_members().is_empty()
}
