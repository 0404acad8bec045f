//! How a keyspace other than `default` finds its cluster, by the members of the default keyspace.

use std::rc::Rc;

use ringbolt_io::Io;

use super::bootstrap::{alone, ask, joining};
use super::config::{OpenError, ReplicaConfig};
use super::member_file::{MemberFile, Phase};
use crate::limits::BOOTSTRAP_RETRY;
use crate::peer::frame::{Info, Refusal};
use crate::peer::{Network, Reference, Unanswered};
use crate::state::members::{bootstrap_member_id, cluster_id};
use crate::state::{Member, Members, Origin};
use crate::types::{ClusterId, MemberId};
use crate::wal::Identity;

/// A keyspace other than `default`: joins it if a peer has it, and else founds it with the default
/// keyspace's members, once a quorum of them is known not to have it.
pub(super) async fn follow(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
) -> Result<MemberFile, OpenError> {
    loop {
        let reference = network.reference.borrow().clone();
        let Some(reference) = reference.filter(|reference| !reference.members.is_empty()) else {
            io.sleep(BOOTSTRAP_RETRY / 50).await;
            continue;
        };
        let (own, members) = (reference.member_id, &reference.members);
        let own_entry = members.get(own).ok_or(OpenError::Removed)?;
        if members.len() == 1 && is_founder(reference.cluster_id, own) {
            return Ok(alone(config));
        }
        let voters = members.voters().filter(|voter| voter.id != own);
        let answers = ask(network, voters.map(|voter| voter.peer_urls.clone()).collect()).await;
        let is_absent = |answer: &&Result<Info, Unanswered>| {
            answer.as_ref().is_err_and(|error| error.refusal == Some(Refusal::Absent))
        };
        if let Some(info) = answers.iter().flatten().max_by_key(|info| info.members.version) {
            // A peer has only just founded it. Joiners have no first entry, so a quorum of them
            // could elect a leader whose log contradicts the founder's.
            let founding = founding_from(config, &reference);
            let is_new =
                info.members.version == 0 && !info.members.iter().any(Member::has_published);
            if is_new && info.identity.cluster_id == founding.identity.cluster_id {
                return Ok(MemberFile {
                    phase: Phase::Founding,
                    members: founding.members,
                    ..joining(info, own)
                });
            }
            let mut listed = info.members.iter();
            let cluster = info.identity.cluster_id;
            if let Some(entry) = listed.find(|one| counterpart(&reference, cluster, one.id) == own)
            {
                // The default keyspace vouches for this member, so lost data is fetched again.
                let phase = if entry.has_published() { Phase::Rejoining } else { Phase::Joining };
                return Ok(MemberFile { phase, ..joining(info, entry.id) });
            }
        } else if !own_entry.is_learner
            && answers.iter().filter(is_absent).count() + 1 >= members.quorum()
        {
            return Ok(founding_from(config, &reference));
        }
        io.sleep(BOOTSTRAP_RETRY).await;
    }
}

/// The cluster id covers the version of the list, so founders with different lists never mix.
fn founding_from(config: &ReplicaConfig, reference: &Reference) -> MemberFile {
    let blank = |one: &Member| Member { client_urls: Vec::new(), ..one.clone() };
    let members = Members::of(reference.members.iter().map(blank));
    let seed = format!("{}/{}", reference.cluster_id, reference.members.version);
    let cluster_id = ClusterId(bootstrap_member_id(&[seed], &config.cluster.keyspace).0);
    let identity = Identity { cluster_id, member_id: reference.member_id };
    let (phase, origin) = (Phase::Founding, Origin::Founding);
    MemberFile { phase, identity, members, origin, ..MemberFile::default() }
}

/// Whether `member` started its cluster alone: the cluster id is then derived from its id.
fn is_founder(cluster: ClusterId, member: MemberId) -> bool {
    cluster_id(&[member]) == cluster
}

/// The id in the default keyspace of a `member` of the keyspace `cluster`. It is the same, except
/// that a process which started alone has derived an id for each keyspace.
pub(crate) fn counterpart(reference: &Reference, cluster: ClusterId, member: MemberId) -> MemberId {
    let ids = reference.members.iter().map(|one| one.id).chain(reference.members.removed());
    let mut founders = ids.filter(|id| is_founder(reference.cluster_id, *id));
    founders.next().filter(|_| is_founder(cluster, member)).unwrap_or(member)
}
