//! What this member knows about the other members at one moment: which of them vote, run etcd, are
//! connected or are short of memory.
//!
//! The parts of `mixed` cannot see the replica, so they make their decisions from this list.

use ringbolt_io::MonoTime;

use crate::peer::Protocol;
use crate::state::Members;
use crate::types::MemberId;

pub(super) struct Roster {
    pub(super) peers: Vec<Seen>,
    pub(super) quorum: usize,
    /// The cluster is mixed, and some member has linked to etcd.
    pub(super) has_met_etcd: bool,
}

pub(super) struct Seen {
    pub(super) id: MemberId,
    pub(super) is_voter: bool,
    pub(super) protocol: Protocol,
    /// When its link of either protocol began; `None` while it is down.
    pub(super) since: Option<MonoTime>,
    pub(super) has_native_link: bool,
    /// `None` without a status frame, which etcd never sends.
    pub(super) is_short_of_memory: Option<bool>,
}

impl Roster {
    pub(super) fn ids(&self, test: impl Fn(&Seen) -> bool) -> Vec<MemberId> {
        self.peers.iter().filter(|it| test(it)).map(|it| it.id).collect()
    }

    /// The members that are not known to run Ringbolt now.
    pub(super) fn unconfirmed(&self) -> Vec<MemberId> {
        self.ids(|it| !it.has_native_link || it.is_short_of_memory.is_none())
    }

    /// Whether the voters that pass `test` are a quorum without this member.
    pub(super) fn has_quorum(&self, test: impl Fn(&Seen) -> bool) -> bool {
        self.ids(|it| it.is_voter && test(it)).len() >= self.quorum
    }
}

/// The ids and names of these members, for a message.
pub(super) fn named(members: &Members, ids: &[MemberId]) -> String {
    let one = |id: &MemberId| match members.get(*id).filter(|it| !it.name.is_empty()) {
        Some(member) => format!("{id} ({:.64})", member.name.escape_debug().to_string()),
        None => id.to_string(),
    };
    let noun = if ids.len() == 1 { "member" } else { "members" };
    format!("{noun} {}", Vec::from_iter(ids.iter().map(one)).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Roster {
        /// The peers of voter 1, with a letter each: `e`tcd, etcd that is `d`own or a `l`earner,
        /// `r`ingbolt, and Ringbolt that is `s`hort of memory or `n`ew and has sent no status.
        pub(in super::super) fn of(letters: &str) -> Roster {
            let seen = |(id, letter): (u64, char)| Seen {
                id: MemberId(id),
                is_voter: letter != 'l',
                protocol: if "edl".contains(letter) { Protocol::Etcd } else { Protocol::Native },
                since: (letter != 'd').then_some(MonoTime(0)),
                has_native_link: "rsn".contains(letter),
                is_short_of_memory: "rs".contains(letter).then_some(letter == 's'),
            };
            let peers = Vec::from_iter((2..).zip(letters.chars()).map(seen));
            let voters = 1 + peers.iter().filter(|it| it.is_voter).count();
            Roster { peers, quorum: voters / 2 + 1, has_met_etcd: true }
        }
    }

    #[test]
    fn only_a_status_confirms_ringbolt() {
        assert_eq!(Roster::of("rsned").unconfirmed(), [4, 5, 6].map(MemberId));
    }
}
