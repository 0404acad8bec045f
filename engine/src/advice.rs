//! Advice for the operator that several error messages share. A member cannot know whether its
//! cluster will have a quorum when the operator acts, so each text covers both cases.

use std::fmt::Display;
use std::path::Path;

use crate::types::MemberId;

/// For members with the same cluster id whose logs do not go back to the same beginning.
pub(crate) const KEEP_EITHER: &str = "if a volume is missing, mount it and restart. Otherwise stop \
    the members of the history to give up, and move their data directories away. If the other has \
    no quorum, stop it too and start one of its members with --force-new-cluster; if it has one, \
    run etcdctl member remove for each missing member. Then add them with: etcdctl member add";

/// For a peer URL at which an HTTP proxy answers.
pub const PASS_TCP: &str = "Ringbolt members cannot link through an HTTP proxy; make it pass TCP \
    through, or let the peer URLs bypass it";

/// A cause and its next step as one message.
#[must_use]
pub fn join((cause, next): (String, Option<String>)) -> String {
    next.map(|next| format!("{cause}; {next}")).unwrap_or(cause)
}

/// The cause and the next step for a file whose format is too new.
pub(crate) fn later_format(file: &Path, version: u16) -> (String, Option<String>) {
    let found = format!("format version {version} was written by a later release");
    (format!("{}: {found}", file.display()), Some("start that release".to_owned()))
}

/// How a member without usable data gets back into its cluster, where it has the id `id`.
#[must_use]
pub fn replace(id: impl Display) -> String {
    format!(
        "To replace this member, move its data directory away and run: etcdctl member remove {id}. \
         If too few members have their data for a quorum, instead stop all and start the one with \
         the newest data with --force-new-cluster. Then run etcdctl member add, and start this \
         member with the flags that it prints"
    )
}

/// For a peer whose release is too old to share a cluster with this one. The text must not begin
/// with `cluster ID mismatch`: that peer would log etcd's line, on which scripts replace a member.
pub(crate) fn outdated(id: MemberId) -> String {
    format!(
        "member {id} runs a release before 0.5.0; upgrade every member to 0.5.0 first, or stop all \
         members and upgrade them together"
    )
}

/// For a member that does not answer at its recorded peer URL.
pub(crate) fn not_at_url(id: MemberId) -> String {
    format!(
        "if that process runs on a copy of the data directory, stop it: it acts as the member. If \
         the member has moved, run: etcdctl member update {id} --peer-urls=URL. Otherwise check \
         the URL's name, firewall and proxy, which must pass TCP through"
    )
}

/// For a member that returns without the data that it had.
pub(crate) fn already_bootstrapped(id: MemberId) -> String {
    format!(
        "member {id} has already been bootstrapped, but its data is gone; if a volume is missing, \
         mount it. {}",
        replace(id)
    )
}

/// For a sole voter with a store of its own, which another cluster lists as a member. `other` is
/// the id of that cluster's history, if known.
pub(crate) fn counted_elsewhere(other: Option<String>) -> String {
    let history = other.map(|history| format!(", history {history},")).unwrap_or_default();
    format!(
        "this member runs a store of its own, but another cluster{history} counts it as a member: \
         its data directory was missing, emptied or an old copy; no data was changed; if a volume \
         is missing, mount it. {}. To keep this store instead, remove it from that cluster or stop \
         that cluster, and start with --force-new-cluster",
        replace("ID")
    )
}
