//! Finds the cluster of a keyspace other than `default` when this member has no files of it.
//!
//! An empty directory may mean that the keyspace is new, or that its volume is not mounted.
//! Founding it again in the second case would serve an empty store in place of the real one. So the
//! log of `default` records how far each keyspace has come, and this module decides by that record
//! and by the answers of the peers:
//!
//! | its record in `default` | a peer has it | no peer that answers has it |
//! |---|---|---|
//! | none, or announced | join | ask to found it, once a quorum runs it and no peer can hold it |
//! | founding | found or join | found it with the recorded founders |
//! | served | join, once the peers hold all of it | wait for the files |
//!
//! A member that *accepts a loss* does not wait for the files. When all members accept it, the
//! keyspace is founded again, and begins with a revision fence. In memory mode a member always
//! accepts the loss. In the other modes, the operator must create [`ACCEPT_LOSS_FILE`].

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;

use super::bootstrap::{alone, ask, joining, others, vouches};
use super::config::{Mode, OpenError, ReplicaConfig};
use super::member_file::{MemberFile, Phase};
use crate::limits::{BOOTSTRAP_RETRY, LEADERLESS_WARNING_TIMEOUTS};
use crate::peer::frame::{Info, Refusal};
use crate::peer::siblings::{Reference, Report, is_founder};
use crate::peer::{Network, Unanswered};
use crate::state::members::bootstrap_member_id;
use crate::state::{KeyspaceRecord, KeyspaceStep, Member, Members, Origin};
use crate::types::{ClusterId, MemberId};
use crate::wal::Identity;

/// The file that an operator creates in an empty keyspace directory to give up the data that it
/// once held. It is removed when the keyspace starts, so it counts once.
pub const ACCEPT_LOSS_FILE: &str = "accept-loss";

/// What a keyspace without files does next.
#[allow(clippy::large_enum_variant, reason = "one value at a time, during a start")]
enum Next {
    Start(MemberFile),
    /// Asks `default` to record in its log that this keyspace is being founded.
    Found,
    /// Waits for a peer that has the keyspace, or for `default`.
    Wait,
    /// Waits for the other members, of which too few have the keyspace in their settings.
    WaitForSettings,
    /// Waits for the operator, or for peers that hold the data.
    WaitForFiles,
}

/// What one round of queries to the peers has shown.
struct Round<'a> {
    config: &'a ReplicaConfig,
    reference: &'a Reference,
    record: KeyspaceRecord,
    accepts_loss: bool,
    /// The answer of each other member of `default`.
    answers: Vec<(MemberId, Result<Info, Unanswered>)>,
}

/// Decides the identity and the first member list of a keyspace other than `default`.
pub(super) async fn follow(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
) -> Result<MemberFile, OpenError> {
    let (name, marker) = (&config.cluster.keyspace, config.directory.join(ACCEPT_LOSS_FILE));
    let mut since = None;
    loop {
        let reference = current_reference(network).await?;
        let (record, own) = (reference.record(name), reference.member_id);
        let is_marked = io.disk().size(&marker).await.is_ok_and(|size| size.is_some());
        let accepts_loss = is_marked || config.mode == Mode::Memory;
        let is_willing = accepts_loss && record.is_served();
        network.absence.set(if is_willing { Refusal::Empty } else { Refusal::Absent });
        let peers = reference.members.iter().map(|member| member.id).filter(|id| *id != own);
        // `default` may have been founded or restored anew next to a running cluster. That cluster
        // has the same ids for this keyspace, so ignore answers whose `default` has another
        // history.
        let of_own_history = |answer: Result<Info, Unanswered>| match answer {
            Ok(info) if !info.claim.may_have_parent(reference.history) => {
                Err(String::from("its default keyspace is of another history").into())
            }
            answer => answer,
        };
        let answers = ask(network, others(&reference.members, own)).await;
        let answers = peers.zip(answers.into_iter().map(of_own_history)).collect();
        let round = Round { config, reference: &reference, record, accepts_loss, answers };
        let next = match round.next() {
            Next::Start(file) if !is_marked => return Ok(file),
            Next::Start(file) => {
                let failed = |source| crate::wal::OpenError::Io { file: marker.clone(), source };
                let removed = io.disk().remove(&marker).await;
                return removed.map(|()| file).map_err(|error| OpenError::Wal(failed(error)));
            }
            Next::WaitForFiles if reference.members.len() == 1 => {
                return Err(OpenError::Bootstrap(files_missing(config)));
            }
            next => next,
        };
        let waited = io.now().since(*since.get_or_insert(io.now()));
        round.warn(&next, waited, network);
        network.post_report(round.report(&next));
        io.timeout(BOOTSTRAP_RETRY, network.siblings.changed.notified()).await;
    }
}

/// Waits until `default` has caught up with all that was recorded before this start, and returns
/// its member list and its table of keyspaces.
async fn current_reference(network: &Network) -> Result<Reference, OpenError> {
    loop {
        let reference = network.siblings.reference.borrow().clone();
        match reference {
            Some(it) if it.members.is_removed(it.member_id) => return Err(OpenError::Removed),
            Some(reference) if reference.is_current => return Ok(reference),
            _ => network.siblings.changed.notified().await,
        }
    }
}

impl Round<'_> {
    fn infos(&self) -> impl Iterator<Item = &Info> {
        self.answers.iter().filter_map(|(_, answer)| answer.as_ref().ok())
    }

    /// Whether `member` has answered with `refusal`. Always true for this member itself, which is
    /// not among the answers.
    fn has_said(&self, member: &Member, refusal: Refusal) -> bool {
        let answer = self.answers.iter().find(|(id, _)| *id == member.id);
        answer.is_none_or(|(_, it)| it.as_ref().is_err_and(|it| it.refusal == Some(refusal)))
    }

    fn next(&self) -> Next {
        let (members, own) = (&self.reference.members, self.reference.member_id);
        if let Some(info) = self.infos().max_by_key(|info| info.members.version) {
            return self.join(info);
        }
        if let Some(founders) = &self.record.founders {
            return founders.get(own).map_or(Next::Wait, |_| Next::Start(self.founding(founders)));
        }
        let is_quorum = |agrees: &dyn Fn(&Member) -> bool| {
            members.voters().filter(|voter| agrees(voter)).count() >= members.quorum()
        };
        let is_absent = |member: &Member| self.has_said(member, Refusal::Absent);
        let runs = |member: &Member| member.id == own || self.record.is_run_by(member.id);
        if self.record.is_served() {
            let is_empty = |member: &Member| self.has_said(member, Refusal::Empty);
            let is_gone = members.voters().all(|it| is_empty(it) || (is_absent(it) && !runs(it)));
            let may_found = self.accepts_loss && is_gone && is_quorum(&is_empty);
            return if may_found { Next::Found } else { Next::WaitForFiles };
        }
        // A member that is down may hold data of this keyspace from a release that kept no table of
        // keyspaces. So every member that has ever started must be accounted for.
        let mut started = members.iter().filter(|member| member.has_published());
        let is_unheld = started.all(|member| runs(member) || is_absent(member));
        if is_unheld && is_quorum(&runs) { Next::Found } else { Next::WaitForSettings }
    }

    fn join(&self, info: &Info) -> Next {
        let (reference, cluster) = (self.reference, info.identity.cluster_id);
        let (own, is_served) = (reference.member_id, self.record.is_served());
        // If a peer has only just founded the keyspace, start as a founder too. Joiners lack the
        // founders' first entry, so a quorum of them could elect a leader whose log contradicts the
        // founder's.
        let founding = self.founding(self.record.founders.as_ref().unwrap_or(&reference.members));
        let is_new = info.members.version == 0 && !info.members.iter().any(Member::has_published);
        let is_founder = cluster == founding.identity.cluster_id && info.members.get(own).is_some();
        if is_new && is_founder && !is_served {
            let (phase, members) = (Phase::Founding, founding.members);
            return Next::Start(MemberFile { phase, members, ..joining(info, own) });
        }
        let is_own = |one: &&Member| {
            match reference.counterpart(&self.config.cluster.keyspace, cluster, one.id) {
                id if reference.knows(id) => id == own,
                // `default` was restored under other ids, so match by peer URL.
                _ => one.peer_urls.iter().any(|url| self.config.peer_urls.contains(url)),
            }
        };
        let Some(entry) = info.members.iter().find(is_own) else { return Next::Wait };
        let phase = if entry.has_published() { Phase::Rejoining } else { Phase::Joining };
        let file = MemberFile { phase, ..joining(info, entry.id) };
        // Also consult the record in `default`: a peer that is behind may not know that this member
        // has held data.
        let may_have_voted = !entry.is_learner && (is_served || entry.has_published());
        if may_have_voted && !self.accepts_loss && !self.is_held_by_peers(&file) {
            return Next::WaitForFiles;
        }
        Next::Start(file)
    }

    /// Whether the peers are known to hold every committed entry: a leader has answered, or so many
    /// intact voters that every quorum includes one.
    fn is_held_by_peers(&self, file: &MemberFile) -> bool {
        let vouching = self.infos().filter(|info| {
            info.identity.cluster_id == file.identity.cluster_id
                && file.claim().agrees_with(&info.claim)
                && file.members.voters().any(|voter| voter.id == info.identity.member_id)
                && vouches(info, file)
        });
        let vouching: Vec<_> = vouching.collect();
        vouching.iter().any(|info| info.claim.is_leader)
            || vouching.len() > file.members.voters().count() - file.members.quorum()
    }

    /// The file `members` for founding this keyspace with `founders`. The cluster id is derived
    /// from the version of the list too, so founders with different lists never mix.
    fn founding(&self, founders: &Members) -> MemberFile {
        let Reference { cluster_id, member_id, .. } = *self.reference;
        if founders.len() == 1 && is_founder(cluster_id, member_id) {
            return alone(self.config);
        }
        let blank = |one: &Member| Member { client_urls: Vec::new(), ..one.clone() };
        let members = Members::of(founders.iter().map(blank));
        let seed = format!("{cluster_id}/{}", founders.version);
        let cluster_id = ClusterId(bootstrap_member_id(&[seed], &self.config.cluster.keyspace).0);
        let (identity, origin) = (Identity { cluster_id, member_id }, Origin::Founding);
        MemberFile { phase: Phase::Founding, identity, members, origin, ..MemberFile::default() }
    }

    fn report(&self, next: &Next) -> Report {
        let (member, generation) = (self.reference.member_id, self.record.generation);
        let wanted = match next {
            _ if !self.record.is_run_by(member) => {
                Some(KeyspaceStep::Run { member, alias: member })
            }
            Next::Found => Some(KeyspaceStep::Found { generation }),
            _ => None,
        };
        let problem = match next {
            // Do not make the process unready. The keyspace has no data to lose, and the rolling
            // restart that adds it to the other members must be able to go on.
            Next::WaitForSettings => None,
            Next::WaitForFiles => Some("its files are missing"),
            _ => Some("it is starting"),
        };
        Report { wanted, problem, is_new: problem.is_none(), group: None }
    }

    fn warn(&self, next: &Next, waited: Duration, network: &Network) {
        let keyspace = &self.config.cluster.keyspace;
        let is_long = waited >= self.config.election_timeout() * LEADERLESS_WARNING_TIMEOUTS;
        match next {
            Next::Wait if is_long && network.should_warn("not listed") => tracing::warn!(
                keyspace,
                "this keyspace has not started, as it has not added this member yet; it needs a \
                 leader for that. Run the other members with its --keyspace, and see their logs"
            ),
            Next::WaitForFiles if self.accepts_loss && network.should_warn("all voters") => {
                tracing::warn!(
                    keyspace,
                    "this keyspace has no files here, and waits until every voter has it or \
                     accepts its loss; start the other members"
                );
            }
            Next::WaitForFiles if !self.accepts_loss && network.should_warn("files") => {
                let error = files_missing(self.config);
                tracing::error!(keyspace, error, "waiting for the files of a keyspace");
            }
            Next::WaitForSettings if network.should_warn("settings") => tracing::info!(
                keyspace,
                "this keyspace starts once a quorum of the members has its --keyspace, and no \
                 member is down"
            ),
            _ => {}
        }
    }
}

fn files_missing(config: &ReplicaConfig) -> String {
    let directory = ringbolt_io::shell_word(&config.directory.to_string_lossy());
    format!(
        "this keyspace has been served, but {directory} has no data and too few peers hold it; \
         mount its volume or correct data-dir= and start again, or start the other members. To go \
         on without that data, run on each member that lacks it: mkdir -p {directory} && touch \
         {directory}/{ACCEPT_LOSS_FILE}"
    )
}
