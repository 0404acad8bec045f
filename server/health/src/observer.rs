//! Finds the members, and asks all of them at once within a time limit.
//!
//! A *look* queries the endpoints and returns a `View`. Each query runs on a thread of its own that
//! is never joined, so nothing can hold up a look, not even a name server. An endpoint has at most
//! one thread for each kind of query. An answer that comes too late counts in the next look.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use ringbolt_client::Endpoint;
use ringbolt_connect::file::read_once;
use ringbolt_connect::flags::{Login, Settings};
use ringbolt_connect::url::{Scheme, Url};
use ringbolt_proto::etcdserverpb::Member;
use rustls::ClientConfig;

use crate::client::no_answer;
use crate::discovery::{self, Reach};
use crate::probe::{self, Answer, Failure, PeerPort, Read, Trust};
use crate::view::{Answers, HEARING_TIME, MEMBERS_MAX, Presence, View, member_list};
use crate::{State, Verdict};

/// How long an endpoint may take to answer. It covers an election with etcd's default timeout.
pub const PATIENCE_DEFAULT: Duration = Duration::from_secs(2);
/// How much longer than an endpoint's timeout (the patience) to wait, so that its thread can report
/// that timeout itself.
const SLACK: Duration = Duration::from_millis(100);
/// How much longer than an endpoint's timeout (the patience) `first_look` may take in total, which
/// leaves time for a second round.
const SECOND_ROUND_TIME: Duration = Duration::from_millis(600);
/// The most endpoints that may be given. Each takes up to three threads.
const ENDPOINTS_MAX: usize = 256;

/// Watches one cluster.
pub struct Observer {
    settings: Arc<Settings>,
    /// The TLS configuration for discovered URLs. `None` if the TLS files cannot be read, which is
    /// tolerated if no given endpoint has TLS.
    tls: Option<Arc<ClientConfig>>,
    reach: Reach,
    patience: Duration,
    created: Instant,
    /// The given endpoints come first.
    targets: Vec<Target>,
    /// The last answers at the peer URLs of the members that do not answer clients.
    peer_ports: BTreeMap<Url, PeerPort>,
    /// When each open question to a peer URL was asked.
    asked_peers: BTreeMap<Url, Instant>,
    sender: Sender<(Url, Answer)>,
    receiver: Receiver<(Url, Answer)>,
}

/// One endpoint, and the questions to it that are open.
struct Target {
    endpoint: Endpoint,
    answers: Answers,
    token: String,
    /// When the status query, the scrape and the connection test were started; `None` for each that
    /// is not in flight.
    asked: Option<Instant>,
    scraped: Option<Instant>,
    dialed: Option<Instant>,
    /// Whether the status query in flight has delivered the status yet, and the outcome of its
    /// read.
    has_status: bool,
    has_read: bool,
}

impl Observer {
    /// Prepares to ask the endpoints of `settings`, and reads the certificates. An endpoint has
    /// `patience` to answer, unless `--command-timeout` is set.
    ///
    /// # Errors
    /// There are too many endpoints, or a TLS file cannot be used.
    pub fn new(mut settings: Settings, patience: Duration) -> Result<Observer, String> {
        if settings.endpoints.len() > ENDPOINTS_MAX {
            return Err(format!("--endpoints takes at most {ENDPOINTS_MAX} URLs"));
        }
        let created = Instant::now();
        let patience = settings.command_timeout.unwrap_or(patience);
        let tls = match settings.tls.load(read_once) {
            Err(error) if settings.endpoints.iter().any(|it| it.url.is_tls()) => return Err(error),
            loaded => loaded.ok(),
        };
        let token = match &settings.login {
            Login::Token(token) => token.as_str(),
            Login::Nothing | Login::Password { .. } => "",
        };
        let probe_time = patience / 4 / u32::try_from(settings.endpoints.len()).unwrap_or(1);
        let mut targets: Vec<Target> = Vec::new();
        for given in &settings.endpoints {
            let endpoint = Endpoint::of(given, tls.as_ref(), probe_time, &mut settings.warnings);
            let mut url = given.url.clone();
            if matches!(endpoint, Endpoint::Unix(_)) {
                url.scheme = Scheme::Unix;
            }
            if targets.iter().all(|target| target.answers.url != url) {
                let answers = Answers::new(url, Some(given.text.clone()), patience);
                targets.push(Target::new(endpoint, answers, token));
            }
        }
        // The TLS configuration is the same for every TCP address, so a placeholder URL will do.
        let any_url = Url { scheme: Scheme::Https, host: String::new(), path: String::new() };
        let tls = tls.map(|tls| tls.grpc_config(&any_url));
        let (sender, receiver) = channel();
        let reach = Reach {
            is_local: settings.endpoints.iter().any(|given| discovery::is_local(&given.url)),
            has_tls: tls.is_some(),
            needs_tls: targets.first().is_some_and(|first| first.answers.url.is_tls()),
        };
        Ok(Observer {
            settings: Arc::new(settings),
            tls,
            reach,
            patience,
            created,
            targets,
            peer_ports: BTreeMap::new(),
            asked_peers: BTreeMap::new(),
            sender,
            receiver,
        })
    }

    /// The settings, with the warnings that the tool should show.
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// The address behind the URL of a member of the last view.
    pub fn endpoint(&self, url: &Url) -> Option<Endpoint> {
        self.targets.iter().find(|it| it.answers.url == *url).map(|it| it.endpoint.clone())
    }

    /// Finds the members and queries them. It returns at the latest 0.6 s after an endpoint's
    /// timeout (the patience) has passed, counted from the creation of the observer.
    pub fn first_look(&mut self) -> View {
        let deadline = self.created + self.patience + SECOND_ROUND_TIME;
        // A short first round finds the silent members early, so that the queries to their peer
        // URLs get enough time too.
        self.round(self.created + self.patience / 4);
        let view = self.collect(self.created + self.patience + SLACK, false);
        let all_answer = view.members.iter().all(|member| member.presence == Presence::Answers);
        let is_clear = match Verdict::of(&view).state {
            State::Healthy => all_answer,
            State::Unknown => view.members.is_empty() || view.is_denied(),
            State::Degraded | State::NoQuorum => false,
        };
        if is_clear {
            return view;
        }
        // A second round shows which members their peers still hear, and how an election has ended.
        let scrapes = self.targets.iter().filter_map(|target| target.answers.scrapes.back());
        let heard = scrapes.map(|(time, _)| *time + HEARING_TIME).max();
        if let Some(heard) = heard.map(|it| it.min(deadline - SECOND_ROUND_TIME + SLACK)) {
            std::thread::sleep(heard.saturating_duration_since(Instant::now()));
        }
        self.round(deadline)
    }

    /// Asks again. It does not wait for an endpoint that was silent before, unless all were.
    pub fn look(&mut self) -> View {
        self.round(Instant::now() + self.patience + SLACK)
    }

    fn round(&mut self, deadline: Instant) -> View {
        while let Ok((url, answer)) = self.receiver.try_recv() {
            self.take(&url, answer);
        }
        let has_any_answer = self.targets.iter().any(|target| target.answers.id().is_some());
        for index in 0..self.targets.len() {
            self.ask(index);
        }
        // A peer URL whose TLS handshake has failed is not tried again, because the server logs
        // each refused handshake.
        let known = self.peer_ports.iter().filter(|(_, port)| **port != PeerPort::Refuses);
        Vec::from_iter(known.map(|(url, _)| url.clone())).iter().for_each(|url| self.ask_peer(url));
        self.collect(deadline, has_any_answer)
    }

    /// Takes the answers until all have come or `deadline` has passed.
    fn collect(&mut self, deadline: Instant, has_any_answer: bool) -> View {
        loop {
            let questions = self.targets.iter().filter_map(|it| it.awaited(has_any_answer));
            let has_failed =
                |url| matches!(self.peer_ports.get(url), Some(PeerPort::Mute | PeerPort::Unknown));
            let peers = self.asked_peers.iter().filter(|(url, _)| !has_failed(*url));
            let Some(asked) = questions.chain(peers.map(|(_, asked)| *asked)).max() else { break };
            let until = deadline.min(asked + self.patience + SLACK);
            let Some(left) = until.checked_duration_since(Instant::now()) else { break };
            let Ok((url, answer)) = self.receiver.recv_timeout(left) else { break };
            self.take(&url, answer);
        }
        self.targets.iter_mut().for_each(|target| target.give_up(self.patience));
        let view = View::new(&self.answers(), &self.peer_ports);
        self.follow_silent_members(&view);
        view
    }

    fn answers(&self) -> Vec<&Answers> {
        self.targets.iter().map(|target| &target.answers).collect()
    }

    /// Begins to query the peer URLs of the members that have not answered, and forgets the peer
    /// URLs of the others. If no member is known, it tries the usual peer port of each silent
    /// endpoint, which may give the member list.
    fn follow_silent_members(&mut self, view: &View) {
        let list = member_list(&self.answers()).unwrap_or_default();
        let is_silent = |it: &&Member| {
            let presence = view.member(it.id).map(|member| member.presence);
            !matches!(presence, None | Some(Presence::Answers | Presence::NotStarted))
        };
        let urls = list.iter().filter(is_silent).filter_map(|it| self.reach.peer_url(it, &list));
        let mut urls = Vec::from_iter(urls);
        if view.members.is_empty() && view.clusters == 0 {
            let silent = self.answers().into_iter().filter(|it| it.is_silent());
            urls.extend(silent.filter_map(|it| discovery::usual_peer_url(&it.url)));
        }
        self.peer_ports.retain(|url, _| urls.contains(url));
        // A member logs a warning if it refuses the client's certificate at its peer port. So skip
        // the TLS peer URLs of a member whose peers are known to be connected to it.
        let has_peers = |it: &&Member| {
            let presence = view.member(it.id).map(|member| member.presence);
            matches!(presence, Some(Presence::Heard | Presence::Connected))
        };
        let spared = list.iter().filter(has_peers).flat_map(|it| discovery::parsed(&it.peer_ur_ls));
        let spared = Vec::from_iter(spared.filter(Url::is_tls));
        urls.retain(|url| !self.peer_ports.contains_key(url) && !spared.contains(url));
        urls.iter().for_each(|url| self.ask_peer(url));
    }

    fn ask_peer(&mut self, url: &Url) {
        if self.asked_peers.contains_key(url) {
            return;
        }
        let (endpoint, patience) = (self.discovered(url), self.patience);
        let (peer, sender) = (url.clone(), self.sender.clone());
        let asked = start(move || {
            let port = probe::ask_peer(&peer, &endpoint, patience);
            drop(sender.send((peer, Answer::Peer(port))));
        });
        self.asked_peers.extend(asked.map(|asked| (url.clone(), asked)));
    }

    /// Starts the queries to one endpoint, except those that are still in flight.
    fn ask(&mut self, index: usize) {
        let trust = self.trust(&self.targets[index].answers);
        let (target, patience) = (&mut self.targets[index], self.patience);
        let (url, sender) = (target.answers.url.clone(), self.sender.clone());
        let teller = {
            let url = url.clone();
            move |answer| drop(sender.send((url.clone(), answer)))
        };
        let is_unanswered = target.is_silent() || (target.asked.is_some() && !target.has_status);
        if is_unanswered && target.answers.is_listening.is_none() && target.dialed.is_none() {
            let tell = teller.clone();
            target.dialed =
                start(move || tell(Answer::IsListening(probe::is_listening(&url, patience))));
        }
        if target.scraped.is_none() {
            let (endpoint, settings) = (target.endpoint.clone(), self.settings.clone());
            let tell = teller.clone();
            target.scraped =
                start(move || tell(Answer::Metrics(probe::scrape(&endpoint, &settings))));
        }
        if target.asked.is_none() {
            let (endpoint, settings) = (target.endpoint.clone(), self.settings.clone());
            let token = target.token.clone();
            (target.has_status, target.has_read) = (false, false);
            target.asked = start(move || {
                probe::ask(&endpoint, &settings, token, &trust, patience, &teller);
                teller(Answer::End);
            });
        }
    }

    fn trust(&self, answers: &Answers) -> Trust {
        let list = member_list(&self.answers()).unwrap_or_default();
        let ids = Vec::from_iter(list.iter().map(|member| member.id));
        match (&answers.given, answers.last_id) {
            (Some(_), None) => Trust::Given,
            (Some(_), Some(_)) => Trust::Known,
            (None, Some(id)) if ids.contains(&id) => Trust::Known,
            (None, _) => Trust::Stranger(ids),
        }
    }

    fn take(&mut self, url: &Url, answer: Answer) {
        if let Answer::Peer(port) = answer {
            return self.take_peer_port(url, port);
        }
        let Some(target) = self.targets.iter_mut().find(|it| it.answers.url == *url) else {
            return;
        };
        let has_members = matches!(answer, Answer::Members(_));
        target.take(answer);
        if has_members {
            let token = target.token.clone();
            self.follow_member_list(&token);
        }
    }

    /// Records the answer of a peer URL. If no member list is known yet, the one in this answer is
    /// adopted, because a silent endpoint's own peer port may be its only source.
    fn take_peer_port(&mut self, url: &Url, port: PeerPort) {
        if let (PeerPort::Lists(list), None) = (&port, member_list(&self.answers())) {
            let has_credentials = !matches!(self.settings.login, Login::Nothing);
            let owner = self.targets.iter_mut().find(|Target { answers, .. }| {
                discovery::usual_peer_url(&answers.url).as_ref() == Some(url)
                    && discovery::belongs_to(list, &answers.url, has_credentials)
            });
            if let Some(owner) = owner {
                owner.answers.members.clone_from(list);
                let token = owner.token.clone();
                self.follow_member_list(&token);
            }
        }
        self.asked_peers.remove(url);
        self.peer_ports.insert(url.clone(), port);
    }

    /// Adds targets for the members that have joined, and drops those of removed members. New
    /// targets get the `token` of the member that has listed them, which saves each a login.
    fn follow_member_list(&mut self, token: &str) {
        let listed = member_list(&self.answers()).unwrap_or_default();
        let url = |member: &Member| Some((member.id, self.reach.client_url(member, &listed)?));
        let found = Vec::from_iter(listed.iter().take(MEMBERS_MAX).filter_map(url));
        self.targets.retain(|Target { answers, .. }| {
            answers.given.is_some() || found.iter().any(|(_, url)| *url == answers.url)
        });
        for (id, url) in found {
            let is_covered =
                |it: &Answers| it.url == url || (it.id() == Some(id) && !it.is_proxy());
            if self.answers().into_iter().any(is_covered) {
                continue;
            }
            let endpoint = self.discovered(&url);
            self.targets.push(Target::new(endpoint, Answers::new(url, None, self.patience), token));
            self.ask(self.targets.len() - 1);
        }
    }

    fn discovered(&self, url: &Url) -> Endpoint {
        match self.tls.clone().filter(|_| url.is_tls()) {
            Some(config) => Endpoint::plain(url).with_tls(config),
            None => Endpoint::plain(url),
        }
    }
}

impl Target {
    fn new(endpoint: Endpoint, answers: Answers, token: &str) -> Target {
        Target {
            endpoint,
            answers,
            token: token.to_owned(),
            asked: None,
            scraped: None,
            dialed: None,
            has_status: false,
            has_read: false,
        }
    }

    /// Whether the endpoint has let its time pass without any answer.
    fn is_silent(&self) -> bool {
        self.answers.has_timed_out && self.answers.is_silent()
    }

    /// The start time of the newest query in flight that is worth waiting for. If another endpoint
    /// has answered, a silent one is not waited for. Nor is a failed read of a member that still
    /// has no leader.
    fn awaited(&self, has_any_answer: bool) -> Option<Instant> {
        if self.is_silent() && has_any_answer {
            return self.dialed;
        }
        let has_no_leader = self.answers.status.as_ref().is_ok_and(|status| status.leader == 0);
        let read_fails_again =
            self.has_status && has_no_leader && self.answers.read == Read::Failed;
        self.asked.filter(|_| !read_fails_again).max(self.scraped).max(self.dialed)
    }

    fn take(&mut self, answer: Answer) {
        let answers = &mut self.answers;
        match answer {
            Answer::Status(status) => {
                self.has_status = true;
                answers.status = status;
                answers.has_timed_out = answers.is_silent();
                answers.is_listening = answers.is_listening.filter(|_| answers.has_timed_out);
                answers.last_id = answers.id().or(answers.last_id);
            }
            Answer::Members(members) => answers.members = members,
            Answer::Read(read) => (answers.read, self.has_read) = (read, true),
            Answer::Token(token) => self.token = token,
            Answer::End => self.asked = None,
            Answer::Peer(_) => {}
            Answer::Metrics(metrics) => {
                (self.scraped, answers.is_scrape_late) = (None, false);
                answers.take_metrics(metrics, Instant::now());
            }
            Answer::IsListening(is_listening) => {
                (answers.is_listening, self.dialed) = (Some(is_listening), None);
            }
        }
    }

    /// Counts the questions that are open for longer than `patience` as failed.
    fn give_up(&mut self, patience: Duration) {
        let is_late = |asked: Option<Instant>| asked.is_some_and(|it| it.elapsed() >= patience);
        if is_late(self.asked) && !self.has_status {
            self.answers.status = Err(Failure::silent(patience));
            self.answers.has_timed_out = true;
        }
        if is_late(self.asked) && !self.has_read {
            self.answers.read = Read::Failed;
        }
        if is_late(self.scraped) {
            self.answers.is_scrape_late = true;
            self.answers.take_metrics(Err(no_answer(patience)), Instant::now());
        }
    }
}

/// Runs `question` on a new thread. Returns the start time, or `None` if the system has no thread
/// left.
fn start(question: impl FnOnce() + Send + 'static) -> Option<Instant> {
    let now = Instant::now();
    std::thread::Builder::new().spawn(question).ok().map(|_| now)
}
