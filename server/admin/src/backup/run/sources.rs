//! The members to read from, best first.
//!
//! Every member is probed regularly. A probe finds the leader, and makes the member retain the log
//! that the store lacks, so that shipping can continue from that member after a failover.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringbolt_proto::ringboltpb::{LogRequest, Position, Source};
use tokio::sync::watch;

use super::limits::PROBE_INTERVAL_MAX;
use crate::client::{CallError, Member};

/// The endpoints, and what each has last answered.
pub(super) struct Sources {
    /// Identifies this process to the members, which retain the log for each reader.
    pub reader: u64,
    members: Vec<Member>,
    answers: watch::Sender<Vec<Result<Source, CallError>>>,
    /// The end of the log in the store.
    shipped: watch::Sender<Option<Position>>,
}

/// A member that answered its last call.
pub(super) struct Candidate<'a> {
    pub member: &'a Member,
    /// What it said about itself then.
    pub source: Source,
    sources: &'a Sources,
    index: usize,
}

impl Sources {
    /// Starts the probes, which run until the runtime ends.
    pub fn start(members: Vec<Member>, poll_interval: Duration) -> Result<Arc<Sources>, String> {
        let unknown = |member| Err(CallError::Failed(format!("{member}: no response yet")));
        let sources = Arc::new(Sources {
            reader: crate::random_id(),
            answers: watch::Sender::new(members.iter().map(unknown).collect()),
            shipped: watch::Sender::new(None),
            members,
        });
        for index in 0..sources.members.len() {
            let sources = sources.clone();
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(poll_interval.min(PROBE_INTERVAL_MAX)).await;
                    sources.probe(index).await;
                }
            });
        }
        Ok(sources)
    }

    /// Makes the next probes retain the log from `position` on.
    pub fn retain_from(&self, position: Option<Position>) {
        self.shipped.send_replace(position);
    }

    /// The members that answer: the leader first, and one with a corrupt state last. If none is
    /// known to answer, all are asked now. Members of another cluster or history than the first
    /// are left out.
    ///
    /// # Errors
    /// What each member failed with. It is `Refused` only if all of them refuse.
    pub async fn ranked(&self) -> Result<Vec<Candidate<'_>>, CallError> {
        if self.answers.borrow().iter().all(Result::is_err) {
            join_all((0..self.members.len()).map(|index| self.probe(index))).await;
        }
        let answers = self.answers.borrow().clone();
        let mut ranked = Vec::new();
        for (index, (member, answer)) in self.members.iter().zip(&answers).enumerate() {
            if let Ok(source) = *answer {
                ranked.push(Candidate { member, source, sources: self, index });
            }
        }
        ranked.sort_by_key(|Candidate { source, .. }| {
            (source.is_corrupt, !source.is_leader, Reverse(source.term))
        });
        if let Some(best) = ranked.first().map(|best| best.source) {
            ranked.retain(|candidate| !are_apart(&best, &candidate.source));
            return Ok(ranked);
        }
        let errors = Vec::from_iter(answers.into_iter().filter_map(Result::err));
        let text = Vec::from_iter(errors.iter().map(CallError::to_string)).join(" | ");
        let all_refuse = errors
            .iter()
            .all(|error| matches!(error, CallError::Unserved(_) | CallError::Refused(_)));
        Err(if all_refuse { CallError::Refused(text) } else { CallError::Failed(text) })
    }

    /// Whether the members that answer belong to more than one cluster or history.
    pub fn has_several_clusters(&self) -> bool {
        let answers = self.answers.borrow();
        let sources = || answers.iter().flatten();
        sources().any(|one| sources().any(|other| are_apart(one, other)))
    }

    async fn probe(&self, index: usize) {
        let after = *self.shipped.borrow();
        let request = LogRequest { reader: self.reader, after, until: None, retain_only: true };
        let answer = async {
            let (first, mut rest) = self.members[index].log(request).await?;
            rest.next().await?;
            Ok(first.source.unwrap_or_default())
        };
        let answer = answer.await;
        self.answers.send_modify(|answers| answers[index] = answer);
    }
}

impl Candidate<'_> {
    /// Records the outcome of a call. A member that failed is not used until it answers a probe.
    pub fn record(&self, answer: Result<Source, CallError>) {
        self.sources.answers.send_modify(|answers| answers[self.index] = answer);
    }
}

/// A member that has not applied its history id yet may be of any history.
fn are_apart(one: &Source, other: &Source) -> bool {
    let ids = [one.history_id, other.history_id];
    one.cluster_id != other.cluster_id || (!ids.contains(&0) && ids[0] != ids[1])
}
