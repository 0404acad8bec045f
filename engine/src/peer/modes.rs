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
    let (peer, id) = (hello.sender.member_id, hello.to);
    let cause = if own == hello.mode {
        return Ok(());
    } else if own == Mode::Memory || hello.mode == Mode::Memory {
        let volatile = if own == Mode::Memory { id } else { peer };
        format!("only member {volatile} has --fsync=memory; give that mode to all members or none")
    } else if hello.mixes_modes || hello.is_snapshot {
        // The hello for a snapshot does not carry `mixes_modes`, but its sender already has a link,
        // and so has passed this check.
        return Ok(());
    } else {
        // Refuse here, or the older peer would close the link as soon as it has read the response,
        // and then dial again.
        format!(
            "member {peer} runs release 0.4.0 or earlier, which needs the same mode everywhere; \
             give both the same --fsync until all members are upgraded"
        )
    };
    Err((Refusal::Mismatch, format!("members {peer} and {id} differ in their fsync mode: {cause}")))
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
    use crate::types::{ClusterId, MemberId};
    use crate::wal::Identity;

    fn hello(mode: Mode, mixes_modes: bool) -> Hello {
        Hello {
            sender: Identity { cluster_id: ClusterId(1), member_id: MemberId(2) },
            to: MemberId(3),
            run: 4,
            mode,
            members_version: 5,
            is_blank: false,
            is_snapshot: false,
            claim: None,
            to_name: String::new(),
            link_id: None,
            peer_urls: None,
            advertised: None,
            mixes_modes,
        }
    }

    #[test]
    fn memory_mode_and_earlier_releases_need_the_same_mode() {
        use Mode::{Memory, NoFsync, Safe};
        for (own, peer, refusal) in [
            (Safe, hello(NoFsync, true), None),
            (NoFsync, hello(Safe, true), None),
            (NoFsync, Hello { is_snapshot: true, ..hello(Safe, false) }, None),
            (NoFsync, hello(NoFsync, false), None),
            (Memory, hello(Memory, true), None),
            (Safe, hello(NoFsync, false), Some("member 2 runs release 0.4.0")),
            (NoFsync, hello(Safe, false), Some("member 2 runs release 0.4.0")),
            (Safe, hello(Memory, true), Some("only member 2 has --fsync=memory")),
            (Memory, hello(NoFsync, true), Some("only member 3 has --fsync=memory")),
            (Memory, Hello { is_snapshot: true, ..hello(Safe, false) }, Some("only member 3")),
        ] {
            match (check(own, &peer), refusal) {
                (Ok(()), None) => {}
                (Err((Refusal::Mismatch, text)), Some(cause)) if text.contains(cause) => {}
                (verdict, _) => panic!("{own:?} and {peer:?}: {verdict:?}"),
            }
        }
    }
}
