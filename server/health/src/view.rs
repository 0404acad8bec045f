//! Turns the answers of the endpoints into the state of each member. Performs no I/O.
//!
//! An answer belongs to the member whose ID it carries, whatever URL it came from, because a URL
//! may be a load balancer's, or a `localhost` that several members advertise.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringbolt_connect::url::Url;
use ringbolt_proto::etcdserverpb::{self, StatusResponse};

use crate::discovery::parsed;
use crate::metrics::{Metrics, id_label, whole};
use crate::probe::{Failure, FailureKind, PeerPort, Read, is_of_proxy};

/// The most members of a cluster.
pub(crate) const MEMBERS_MAX: usize = 64;
/// Within this time, a member hears from its peers at least once.
pub(crate) const HEARING_TIME: Duration = Duration::from_millis(1100);
/// The most scrapes that are kept of one endpoint.
const SCRAPES_MAX: usize = 8;
const IS_NOT_LISTED: &str =
    "the server there is not in the member list; check whether it was removed from the cluster";
const PROXY_IS_LATE: &str = "a call through this proxy has not completed, so a member behind it \
    may hang; name the members themselves in --endpoints";

/// What one endpoint has answered last.
pub(crate) struct Answers {
    pub url: Url,
    /// The endpoint as the flags name it; `None` if it was discovered.
    pub given: Option<String>,
    pub status: Result<StatusResponse, Failure>,
    /// Whether the status query has timed out. False while the first answer may still come in time.
    pub has_timed_out: bool,
    /// Whether a silent endpoint accepts connections.
    pub is_listening: Option<bool>,
    /// The member that has answered here most recently.
    pub last_id: Option<u64>,
    pub members: Vec<etcdserverpb::Member>,
    pub read: Read,
    pub metrics: Result<Arc<Metrics>, String>,
    /// Whether the last scrape has taken longer than the endpoint's timeout.
    pub is_scrape_late: bool,
    /// The scrape before the last one.
    pub previous_metrics: Option<Arc<Metrics>>,
    /// A scrape from so long before the last one that the member must have heard from its running
    /// peers in between. A peer whose traffic counter has not grown since then is silent.
    pub old_metrics: Option<Arc<Metrics>>,
    /// The scrapes of the last [`HEARING_TIME`] and one before that, with the oldest first.
    pub scrapes: VecDeque<(Instant, Arc<Metrics>)>,
}

/// A cluster at one moment.
#[derive(Default)]
pub struct View {
    /// In the order of their names. Empty if no endpoint has answered, or several clusters have.
    pub members: Vec<Member>,
    /// Whether the cluster may have more members, because no endpoint has returned a member list or
    /// metrics.
    pub is_partial: bool,
    /// The given endpoints that have not told the status of a member.
    pub failures: Vec<FailedEndpoint>,
    /// The number of clusters that the given endpoints belong to.
    pub clusters: usize,
    /// Whether a given endpoint wants a login and has failed a linearizable read, while no given
    /// endpoint has passed one. If that endpoint has no metrics either, this is the only sign of a
    /// lost quorum.
    pub has_blocked_login: bool,
    /// The ID of the member whose own view this is. `None` if the members were asked from outside.
    pub witness: Option<u64>,
}

/// A given endpoint that has not told the status of a member.
pub struct FailedEndpoint {
    /// As the flags name it.
    pub(crate) endpoint: String,
    pub(crate) failure: Failure,
    /// Whether a member is there, which only wants a login or serves only metrics.
    pub(crate) is_alive: bool,
}

/// One member of the cluster.
#[derive(Default)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// Empty if it has never started, or if the name could not be learned.
    pub name: String,
    /// Whether it is a learner, and so has no vote.
    pub is_learner: bool,
    /// Whether it is the leader that the members with a leader follow.
    pub is_leader: bool,
    /// Whether it runs, and how that is known.
    pub presence: Presence,
    /// The URL at which the member has answered, or else at which it was asked in vain.
    pub url: Option<Url>,
    /// `url` as text, spelled as in the flags if they name it; empty if `url` is `None`.
    pub endpoint: String,
    /// Whether the flags name `url`.
    pub is_given: bool,
    /// The member's response to `Maintenance/Status`.
    pub status: Option<StatusResponse>,
    /// Why there is no status, in the form "cause; next step".
    pub error: Option<String>,
    /// The member's metrics; empty if they could not be read.
    pub metrics: Arc<Metrics>,
    /// Why the metrics could not be read.
    pub metrics_error: Option<String>,
    /// The metrics of the previous scrape.
    pub previous_metrics: Option<Arc<Metrics>>,
    /// The number of committed entries that the member has not applied.
    pub lag: Option<u64>,
    /// The outcome of a linearizable read; `None` if it could not be tried.
    pub serves_reads: Option<bool>,
    /// A URL of the member that accepts connections but does not answer on them.
    pub mute_url: Option<String>,
}

/// Whether a member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// The member has returned its status or its metrics.
    Answers,
    /// The member cannot be queried from here, but its peers get messages from it, or its peer URL
    /// answers.
    Heard,
    /// The member's peer URL answers, while its client URL accepts connections but answers nothing.
    /// A member behaves like this from its start until it has a leader.
    Waiting,
    /// The member cannot be queried from here. Its connections are open, but so are those of a
    /// frozen member.
    Connected,
    /// Nothing listens at the member's URL, and its peers do not hear from it.
    Down,
    /// The member does not answer, and its peers do not hear from it.
    Lost,
    /// The member does not answer, and no peer reports anything about it.
    Unanswered,
    /// The member has no URL of its own that can be used here, and no peer reports anything about
    /// it.
    #[default]
    Unchecked,
    /// The member was added to the cluster, and has never started.
    NotStarted,
}

impl Presence {
    fn runs(self) -> bool {
        matches!(self, Presence::Answers | Presence::Heard | Presence::Waiting)
    }
}

impl Answers {
    /// The state of an endpoint before its first answer.
    pub fn new(url: Url, given: Option<String>, patience: Duration) -> Answers {
        let failure = Failure::silent(patience);
        Answers {
            url,
            given,
            metrics: Err(failure.text.clone()),
            status: Err(failure),
            has_timed_out: false,
            is_listening: None,
            last_id: None,
            members: Vec::new(),
            read: Read::NotPossible,
            is_scrape_late: false,
            previous_metrics: None,
            old_metrics: None,
            scrapes: VecDeque::new(),
        }
    }

    /// Records the outcome of a scrape.
    pub fn take_metrics(&mut self, metrics: Result<Metrics, String>, now: Instant) {
        self.metrics = metrics.map(Arc::new);
        let metrics = self.metrics.as_ref().ok();
        // Keep only the earlier scrapes of the same member, because a load balancer may lead to
        // another member each time.
        let id = metrics.and_then(|it| it.member_id());
        self.scrapes.retain(|(_, earlier)| id.is_some() && earlier.member_id() == id);
        let is_old = |scrape: &(Instant, _)| now - scrape.0 >= HEARING_TIME;
        while self.scrapes.get(1).is_some_and(is_old) {
            self.scrapes.pop_front();
        }
        self.previous_metrics = self.scrapes.back().map(|it| it.1.clone());
        self.old_metrics = self.scrapes.front().filter(|it| is_old(it)).map(|it| it.1.clone());
        self.scrapes.truncate(SCRAPES_MAX - 1);
        self.scrapes.extend(metrics.map(|metrics| (now, metrics.clone())));
    }

    /// The member that answers here.
    pub fn id(&self) -> Option<u64> {
        let header = self.status.as_ref().ok().and_then(|status| status.header);
        header.map(|it| it.member_id).or_else(|| self.metrics.as_ref().ok()?.member_id())
    }

    /// Why there is no status.
    pub fn failure_kind(&self) -> Option<FailureKind> {
        self.status.as_ref().err().map(|failure| failure.kind)
    }

    /// Whether no status has come, so far or in time.
    pub fn is_silent(&self) -> bool {
        self.failure_kind() == Some(FailureKind::Silent)
    }

    /// Whether this is etcd's gRPC proxy, which passes each call on to any of the members.
    pub fn is_proxy(&self) -> bool {
        is_of_proxy(&self.members)
    }

    fn is_mute(&self) -> bool {
        self.is_listening == Some(true) && self.is_silent()
    }

    fn failed(&self, listed: &[etcdserverpb::Member]) -> Option<FailedEndpoint> {
        let failure = match &self.status {
            Err(failure) => failure.clone(),
            Ok(_) if self.is_proxy() && (self.read == Read::Failed || self.is_scrape_late) => {
                Failure { kind: FailureKind::Other, text: PROXY_IS_LATE.to_owned() }
            }
            Ok(_) if listed.iter().any(|member| Some(member.id) == self.id()) => return None,
            Ok(_) => Failure { kind: FailureKind::Other, text: IS_NOT_LISTED.to_owned() },
        };
        let has_answered = self.id().is_some() || self.read != Read::NotPossible;
        let is_alive = has_answered && self.failure_kind() == Some(FailureKind::Other);
        Some(FailedEndpoint { endpoint: self.text(), failure, is_alive })
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(self.status.as_ref().ok()?.header?.cluster_id)
    }

    fn text(&self) -> String {
        self.given.clone().unwrap_or_else(|| self.url.to_string())
    }

    /// Whether messages arrive on the connection from `peer`; `None` if the metrics do not tell.
    fn hears(&self, peer: u64, leader: Option<u64>) -> Option<bool> {
        let metrics = self.metrics.as_ref().ok().filter(|it| is_connected(it, peer))?;
        // A connection outlives a frozen peer, so the traffic on it decides. Ringbolt's members all
        // report to each other, whereas etcd's followers hear only from their leader.
        let has_traffic = leader.is_some_and(|id| id == peer || Some(id) == metrics.member_id())
            || metrics.of_member("ringbolt_peer_lag_entries", "Remote", peer).is_some();
        let received =
            |it: &Metrics| it.of_member("etcd_network_peer_received_bytes_total", "From", peer);
        let has_grown = received(metrics) != received(self.old_metrics.as_ref()?);
        (has_grown || has_traffic).then_some(has_grown)
    }
}

impl View {
    /// Combines the answers. Those of the given endpoints come first.
    pub(crate) fn new(all: &[&Answers], peer_ports: &BTreeMap<Url, PeerPort>) -> View {
        let given = || all.iter().filter(|it| it.given.is_some());
        let clusters = BTreeSet::from_iter(given().filter_map(|it| it.cluster_id())).len();
        if clusters > 1 {
            return View { clusters, ..View::default() };
        }
        let mut ours = of_one_cluster(all);
        let list = member_list(all);
        let is_partial = list.is_none() && ours.iter().all(|it| it.metrics.is_err());
        let listed = list.or_else(|| listed_in_metrics(&ours)).unwrap_or_default();
        ours.retain(|it| it.id().is_none_or(|id| listed.iter().any(|member| member.id == id)));
        let leader = leader(&ours);
        let member = |it| Member::new(it, &listed, &ours, leader, peer_ports);
        let mut members = Vec::from_iter(listed.iter().take(MEMBERS_MAX).map(member));
        members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        let failures = given().filter_map(|it| it.failed(&listed)).collect();
        let is_refused = |it: &Answers| it.failure_kind() == Some(FailureKind::Other);
        let has_blocked_login = given().any(|it| is_refused(it) && it.read == Read::Failed)
            && given().all(|it| it.read != Read::Passed);
        View { members, is_partial, failures, clusters, has_blocked_login, witness: None }
    }

    /// Whether a given endpoint has refused the password or the token.
    pub(crate) fn is_denied(&self) -> bool {
        self.failures.iter().any(|it| it.failure.kind == FailureKind::Denied)
    }

    /// Whether a member reports a move from etcd that is not finished.
    pub fn is_moving(&self) -> bool {
        self.members.iter().any(|member| member.metrics.value("ringbolt_mixed") == Some(1.0))
    }

    /// The member with this ID.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl Member {
    fn new(
        listed: &etcdserverpb::Member,
        list: &[etcdserverpb::Member],
        all: &[&Answers],
        leader: Option<u64>,
        peer_ports: &BTreeMap<Url, PeerPort>,
    ) -> Member {
        let id = listed.id;
        let at_member = || all.iter().filter(|it| it.id() == Some(id));
        let answers = at_member().min_by_key(|it| (it.status.is_err(), it.is_proxy()));
        // A URL that several members advertise says nothing about any one of them.
        let is_own_url = |url: &Url| {
            let mut owners = list.iter().filter(|member| advertises(member, url));
            owners.next().is_some_and(|member| member.id == id) && owners.next().is_none()
        };
        let failed = || all.iter().filter(|it| it.id().is_none());
        let failed = failed()
            .find(|it| is_own_url(&it.url))
            .or_else(|| failed().find(|it| it.last_id == Some(id)));
        let scraped = all.iter().find_map(|it| {
            Some((it, it.metrics.as_ref().ok().filter(|it| it.member_id() == Some(id))?))
        });
        let asked = answers.or(failed);
        let status = answers.and_then(|it| it.status.as_ref().ok());
        let error = match asked {
            Some(it) => it.status.as_ref().err().map(|failure| failure.text.clone()),
            None => Some("it has no URL that leads to it; name it in --endpoints".to_owned()),
        };
        let peer = parsed(&listed.peer_ur_ls).find_map(|url| peer_ports.get_key_value(&url));
        let mute_peer = peer.filter(|(_, port)| **port == PeerPort::Mute);
        let presence = match (answers, scraped) {
            (Some(_), _) => Presence::Answers,
            // Only the scrape has reached this member, through a load balancer.
            (None, Some(_)) => Presence::Heard,
            (None, None) => absence(listed, failed.copied(), peer.map(|it| it.1), all, leader),
        };
        Member {
            id,
            name: listed.name.clone(),
            is_learner: status.map_or(listed.is_learner, |status| status.is_learner),
            is_leader: leader == Some(id),
            presence,
            url: asked.map(|it| it.url.clone()),
            endpoint: asked.map(|it| it.text()).unwrap_or_default(),
            is_given: asked.is_some_and(|it| it.given.is_some()),
            status: status.cloned(),
            error,
            metrics: scraped.map(|(_, metrics)| metrics.clone()).unwrap_or_default(),
            metrics_error: answers
                .filter(|_| scraped.is_none())
                .and_then(|it| it.metrics.as_ref().err().cloned()),
            previous_metrics: scraped.and_then(|(it, _)| it.previous_metrics.clone()),
            lag: lag(id, status, all).filter(|_| presence.runs()),
            serves_reads: answers.and_then(|it| match it.read {
                Read::NotPossible => None,
                // A proxy may have sent the read and the status request to different members.
                Read::Failed if it.is_proxy() => None,
                // Also require a leader, because etcd 3.4 serves a linearizable member list without
                // asking the quorum.
                read => Some(read == Read::Passed && status.is_none_or(|it| it.leader != 0)),
            }),
            mute_url: (failed.filter(|it| it.is_mute()).map(|it| it.text()))
                .or(mute_peer.filter(|_| !presence.runs()).map(|(url, _)| url.to_string()))
                .filter(|_| answers.is_none()),
        }
    }

    /// The name, or the ID of a member without a name.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }

    /// Whether the member is known to run.
    pub fn runs(&self) -> bool {
        self.presence.runs()
    }

    /// Whether it knows of a leader; `None` if it has not told.
    pub fn has_leader(&self) -> Option<bool> {
        let told = self.status.as_ref().map(|status| status.leader != 0);
        let waits = self.presence == Presence::Waiting && !self.is_leader;
        told.or_else(|| Some(self.metrics.value("etcd_server_has_leader")? > 0.0))
            .or(waits.then_some(false))
    }

    /// `leader`, `follower` or `learner`; `voter` if it is not known to follow a leader.
    pub fn role(&self) -> &'static str {
        match self.has_leader() {
            _ if self.is_learner => "learner",
            _ if self.is_leader && self.runs() => "leader",
            Some(true) => "follower",
            Some(false) | None => "voter",
        }
    }

    /// `Ringbolt` or `etcd`; `None` without its metrics, because both report etcd's version.
    pub fn server(&self) -> Option<&'static str> {
        let is_ringbolt = self.metrics.value("ringbolt_keyspace_info").is_some();
        (!self.metrics.0.is_empty()).then_some(if is_ringbolt { "Ringbolt" } else { "etcd" })
    }

    pub(crate) fn runs_etcd(&self) -> bool {
        self.server() == Some("etcd")
    }

    /// The revision of its store.
    pub(crate) fn revision(&self) -> Option<u64> {
        let told = self.status.as_ref().and_then(|it| Some(it.header?.revision.unsigned_abs()));
        told.or_else(|| self.metrics.value("etcd_debugging_mvcc_current_revision").map(whole))
    }

    /// `None` if there is no quota, or it is not known.
    pub fn quota_bytes(&self) -> Option<u64> {
        let scraped = self.metrics.value("etcd_server_quota_backend_bytes").map(whole);
        let told = self.status.as_ref().and_then(|it| u64::try_from(it.db_size_quota).ok());
        [scraped, told].into_iter().flatten().find(|bytes| *bytes > 0)
    }

    /// The used fraction of each resource that has a limit. On etcd, only the quota is known.
    pub(crate) fn fullness(&self) -> Vec<(&str, f64)> {
        let series = self.metrics.series("ringbolt_fullness_ratio");
        let mut ratios =
            Vec::from_iter(series.filter_map(|(it, ratio)| Some((it.get("resource")?, ratio))));
        if let (true, Some(size), Some(quota)) =
            (ratios.is_empty(), self.db_size_bytes(), self.quota_bytes())
        {
            ratios.push(("quota", size as f64 / quota as f64));
        }
        ratios
    }

    /// The resource of which it has used most, which is `quota`, `memory` or `disk`, and the used
    /// fraction.
    pub fn fullest(&self) -> Option<(&str, f64)> {
        self.fullness().into_iter().max_by(|one, other| one.1.total_cmp(&other.1))
    }

    /// The resident memory of its process.
    pub fn resident_bytes(&self) -> Option<u64> {
        self.metrics.value("process_resident_memory_bytes").map(whole)
    }

    /// The size of its store, as the quota counts it.
    pub fn db_size_bytes(&self) -> Option<u64> {
        let told = self.status.as_ref().map(|status| status.db_size.unsigned_abs());
        told.or_else(|| self.metrics.value("etcd_mvcc_db_total_size_in_bytes").map(whole))
    }
}

/// Whether the member with these metrics has a connection to `peer`.
pub(crate) fn is_connected(metrics: &Metrics, peer: u64) -> bool {
    metrics.of_member("etcd_network_active_peers", "Remote", peer).is_some_and(|up| up > 0.0)
}

/// The newest list that a member has given. It may be from before that member went silent.
pub(crate) fn member_list(all: &[&Answers]) -> Option<Vec<etcdserverpb::Member>> {
    let lists =
        of_one_cluster(all).into_iter().filter(|it| !it.members.is_empty() && !it.is_proxy());
    let newest = lists.max_by_key(|it| it.status.as_ref().ok().map(|it| it.raft_applied_index));
    newest.map(|it| it.members.clone())
}

/// Leaves out the endpoints that lead to another cluster than the first one that has answered.
fn of_one_cluster<'a>(all: &[&'a Answers]) -> Vec<&'a Answers> {
    let first = all.iter().find_map(|it| it.cluster_id());
    all.iter().copied().filter(|it| it.cluster_id().is_none_or(|id| Some(id) == first)).collect()
}

/// Builds a member list from the metrics, for when there is no real one: a learner and a proxy do
/// not give it, and it may need a login. This list has no URLs, and with etcd's metrics no names.
fn listed_in_metrics(all: &[&Answers]) -> Option<Vec<etcdserverpb::Member>> {
    let mut listed: Vec<etcdserverpb::Member> = Vec::new();
    let mut add = |id, name: &str, is_learner| {
        if listed.len() < MEMBERS_MAX && listed.iter().all(|member| member.id != id) {
            let name = name.to_owned();
            listed.push(etcdserverpb::Member { id, name, is_learner, ..Default::default() });
        }
    };
    let scrapes = || all.iter().filter_map(|it| it.metrics.as_ref().ok());
    for (labels, _) in scrapes().flat_map(|it| it.series("ringbolt_member_info")) {
        let is_learner = labels.get("learner") == Some("true");
        add(id_label(labels, "id")?, labels.get("name").unwrap_or_default(), is_learner);
    }
    for metrics in scrapes() {
        let is_learner = metrics.value("etcd_server_is_learner") == Some(1.0);
        metrics.member_id().into_iter().for_each(|id| add(id, "", is_learner));
    }
    let peers = scrapes().flat_map(|it| it.by_member("etcd_network_known_peers", "Remote"));
    let peers = peers.filter(|(_, is_known)| *is_known > 0.0).map(|(id, _)| id);
    peers.chain(all.iter().filter_map(|it| it.id())).for_each(|id| add(id, "", false));
    Some(listed)
}

fn advertises(member: &etcdserverpb::Member, url: &Url) -> bool {
    parsed(&member.client_ur_ls).any(|it| it == *url)
}

/// The leader of the newest term. A member that was cut off may still name an older one.
fn leader(all: &[&Answers]) -> Option<u64> {
    let statuses = all.iter().filter_map(|it| it.status.as_ref().ok());
    let newest = statuses.filter(|it| it.leader != 0).max_by_key(|it| it.raft_term);
    newest.map(|status| status.leader).or_else(|| {
        let without_status = all.iter().filter(|it| it.status.is_err());
        without_status.filter_map(|it| it.metrics.as_ref().ok()).find_map(|metrics| {
            let named = metrics.by_member("ringbolt_leader_info", "id").next().map(|(id, _)| id);
            let leads = metrics.value("etcd_server_is_leader") == Some(1.0);
            named.or(metrics.member_id().filter(|_| leads))
        })
    })
}

/// The presence of a member that has not answered. `failed` is the attempt at its client URL.
fn absence(
    listed: &etcdserverpb::Member,
    failed: Option<&Answers>,
    peer_port: Option<&PeerPort>,
    all: &[&Answers],
    leader: Option<u64>,
) -> Presence {
    let id = listed.id;
    let scrapes = || all.iter().filter_map(|it| it.metrics.as_ref().ok());
    let hearings = Vec::from_iter(all.iter().filter_map(|it| it.hears(id, leader)));
    let has_confirmed_read = leader == Some(id) && all.iter().any(|it| it.read == Read::Passed);
    let is_connected = scrapes().any(|it| is_connected(it, id));
    // No peer is connected to it, or a peer that should get messages from it gets none.
    let is_missed = !hearings.is_empty() || (scrapes().next().is_some() && !is_connected);
    let has_peer_answer =
        matches!(peer_port, Some(PeerPort::Lists(list)) if list.iter().any(|it| it.id == id));
    let is_mute = failed.is_some_and(Answers::is_mute);
    let is_closed = failed.and_then(Answers::failure_kind) == Some(FailureKind::Closed);
    // An empty name means "never started" only in the real member list, which is the one with peer
    // URLs. In a list built from metrics, the name may just be unknown.
    let has_never_started = listed.name.is_empty() && !listed.peer_ur_ls.is_empty();
    let states = [
        (hearings.contains(&true), Presence::Heard),
        (has_confirmed_read && hearings.is_empty(), Presence::Heard),
        (has_never_started && !is_connected, Presence::NotStarted),
        (has_peer_answer && is_mute, Presence::Waiting),
        (is_missed && is_closed && !is_connected, Presence::Down),
        (is_missed, Presence::Lost),
        (has_peer_answer, Presence::Heard),
        (is_mute || peer_port == Some(&PeerPort::Mute), Presence::Unanswered),
        (is_connected, Presence::Connected),
        (is_closed && peer_port == Some(&PeerPort::Closed), Presence::Down),
        (failed.is_some(), Presence::Unanswered),
    ];
    states.into_iter().find(|(holds, _)| *holds).map_or(Presence::Unchecked, |(_, state)| state)
}

/// Takes the lag from the member's own status, or else from the metrics of its peers.
fn lag(id: u64, status: Option<&StatusResponse>, all: &[&Answers]) -> Option<u64> {
    let Some(status) = status else {
        let scrapes = all.iter().filter_map(|it| it.metrics.as_ref().ok());
        let lags = scrapes.filter_map(|it| it.of_member("ringbolt_peer_lag_entries", "Remote", id));
        return lags.map(whole).max();
    };
    let commit = all.iter().filter_map(|it| Some(it.status.as_ref().ok()?.raft_index)).max()?;
    Some(commit.saturating_sub(status.raft_applied_index))
}
