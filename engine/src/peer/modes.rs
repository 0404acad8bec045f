//! Decides which fsync modes may be in one cluster. Operators change the mode with a rolling
//! restart, so members with different modes must be able to connect wherever that is safe.
//!
//! `safe` and `unsafe-no-fsync` members may connect, because no member acts on a peer's mode. Each
//! member finds out from its own WAL whether it may have lost entries, and reports that. Those
//! reports decide who may vote and whether the revision must jump. A `memory` member loses its
//! whole log at every restart, and connects only to other `memory` members.
//! `docs/decisions/replication.md` has the full argument.

use super::frame::{Hello, Refusal};
use super::network::{Network, Verdict};
use crate::wal::Mode;

/// Whether a member in the mode `own` admits the sender of `hello`.
pub(super) fn check(own: Mode, hello: &Hello) -> Verdict {
    if (own == Mode::Memory) == (hello.mode == Mode::Memory) {
        return Ok(());
    }
    let (peer, id) = (hello.sender.member_id, hello.to);
    let volatile = if own == Mode::Memory { id } else { peer };
    let text = format!(
        "members {peer} and {id} differ in their fsync mode: only member {volatile} has \
         --fsync=memory; give that mode to all members or none"
    );
    Err((Refusal::Mismatch, text))
}

/// Warns if this member is `safe` and its new peer is not. The flags and the metrics of this member
/// would otherwise suggest that the cluster keeps every write.
pub(super) fn warn_of_unsafe_peer(network: &Network, hello: &Hello) {
    let is_safe = network.local.borrow().as_ref().is_some_and(|own| own.mode == Mode::Safe);
    if !is_safe || hello.mode != Mode::NoFsync {
        return;
    }
    let advice = match network.admits_etcd() {
        true => "the peer syncs every write until its first start after the move from etcd",
        false => {
            "if a quorum of the voters has that mode, a power loss can drop acknowledged writes; \
             give all members --fsync=safe to rule that out"
        }
    };
    tracing::warn!(
        "peer-id" = %hello.sender.member_id,
        keyspace = *network.keyspace.borrow(),
        advice,
        "a peer runs with --fsync=unsafe-no-fsync, although this member is safe"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Claim;
    use crate::types::{ClusterId, MemberId};
    use crate::wal::Identity;

    fn hello(mode: Mode) -> Hello {
        Hello {
            sender: Identity { cluster_id: ClusterId(1), member_id: MemberId(2) },
            to: MemberId(3),
            run: 4,
            mode,
            members_version: 5,
            is_blank: false,
            is_snapshot: false,
            claim: Claim::default(),
            to_name: String::new(),
            link_id: 6,
            peer_urls: Vec::new(),
            advertised: Vec::new(),
            is_outdated: false,
        }
    }

    #[test]
    fn only_memory_mode_needs_the_same_mode() {
        use Mode::{Memory, NoFsync, Safe};
        for (own, peer, refusal) in [
            (Safe, hello(NoFsync), None),
            (NoFsync, hello(Safe), None),
            (NoFsync, hello(NoFsync), None),
            (Memory, hello(Memory), None),
            (Safe, hello(Memory), Some("only member 2 has --fsync=memory")),
            (Memory, hello(NoFsync), Some("only member 3 has --fsync=memory")),
            (Memory, Hello { is_snapshot: true, ..hello(Safe) }, Some("only member 3")),
        ] {
            match (check(own, &peer), refusal) {
                (Ok(()), None) => {}
                (Err((Refusal::Mismatch, text)), Some(cause)) if text.contains(cause) => {}
                (verdict, _) => panic!("{own:?} and {peer:?}: {verdict:?}"),
            }
        }
    }
}
