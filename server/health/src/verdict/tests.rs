//! A table of situations, each made from the answers of a healthy cluster of three members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_connect::url::Url;
use ringbolt_proto::etcdserverpb::{self, ResponseHeader, StatusResponse};

use super::State::{Degraded, Healthy, NoQuorum, Unknown};
use super::*;
use crate::metrics::Metrics;
use crate::probe::{Failure, FailureKind, PeerPort, Read};
use crate::text;
use crate::view::Answers;

/// The members `m1` to `m3`, of which `m1` is the given endpoint and the leader.
struct Cluster {
    answers: Vec<Answers>,
    listed: Vec<etcdserverpb::Member>,
    /// The number of members that have ever been connected.
    started: u64,
    /// The members that no peer hears from, although their connections are still open.
    frozen: Vec<u64>,
    /// The members to which no peer has a connection.
    disconnected: Vec<u64>,
    /// Further metrics of a member.
    series: Vec<(u64, String)>,
    has_metrics: bool,
    /// etcd's followers send each other no messages.
    is_etcd: bool,
    peer_ports: BTreeMap<Url, PeerPort>,
}

/// A change to the cluster, and what is then expected: the cluster's state, the members' states,
/// and a part of the verdict's text.
type Situation = (fn(&mut Cluster), State, &'static str, &'static str);

fn url(id: u64) -> String {
    format!("http://m{id}.test:2379")
}

impl Cluster {
    fn new() -> Cluster {
        let listed = |id| etcdserverpb::Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("http://m{id}.test:2380")],
            client_ur_ls: vec![url(id)],
            is_learner: false,
        };
        let answers = |id| {
            let header = ResponseHeader { member_id: id, cluster_id: 7, ..Default::default() };
            let status = StatusResponse { header: Some(header), leader: 1, ..Default::default() };
            let (url, given) = (Url::parse(&url(id)).unwrap(), (id == 1).then(|| url(id)));
            let unanswered = Answers::new(url, given, Duration::from_secs(2));
            Answers { status: Ok(status), read: Read::Passed, ..unanswered }
        };
        Cluster {
            answers: (1..=3).map(answers).collect(),
            listed: (1..=3).map(listed).collect(),
            started: 3,
            frozen: Vec::new(),
            disconnected: Vec::new(),
            series: Vec::new(),
            has_metrics: true,
            is_etcd: false,
            peer_ports: BTreeMap::new(),
        }
    }

    fn at(&mut self, id: u64) -> &mut Answers {
        self.answers.iter_mut().find(|it| it.url.to_string() == url(id)).unwrap()
    }

    fn status(&mut self, id: u64) -> &mut StatusResponse {
        self.at(id).status.as_mut().unwrap()
    }

    fn fail(&mut self, id: u64, kind: FailureKind) {
        self.at(id).status = Err(Failure { kind, text: "it fails; look".to_owned() });
        self.at(id).read = Read::NotPossible;
    }

    fn kill(&mut self, id: u64) {
        self.fail(id, FailureKind::Closed);
        self.disconnected.push(id);
    }

    fn freeze(&mut self, id: u64) {
        self.fail(id, FailureKind::Silent);
        self.at(id).is_listening = Some(true);
        self.frozen.push(id);
    }

    fn lose_leader(&mut self, id: u64) {
        self.status(id).leader = 0;
        self.at(id).read = Read::Failed;
    }

    fn cut_off(&mut self, id: u64) {
        self.lose_leader(id);
        self.disconnected.push(id);
    }

    fn report(&mut self, id: u64, reason: &str) {
        self.series.push((id, format!("ringbolt_health_problem{{reason=\"{reason}\"}} 1")));
    }

    fn fill(&mut self, id: u64, ratio: f64) {
        self.series.push((id, format!("ringbolt_fullness_ratio{{resource=\"memory\"}} {ratio}")));
    }

    /// The member runs Ringbolt in an unfinished move, and counts that many members of etcd.
    fn convert(&mut self, id: u64, etcd_members: u64) {
        let count = format!("ringbolt_mixed_etcd_members {etcd_members}");
        self.series.push((id, format!("ringbolt_keyspace_info 1\nringbolt_mixed 1\n{count}")));
    }

    fn demote(&mut self, id: u64) {
        self.status(id).is_learner = true;
        self.at(id).read = Read::NotPossible;
    }

    fn advertise_localhost(&mut self) {
        self.listed.iter_mut().for_each(|member| member.client_ur_ls = vec![url(1)]);
        self.answers.truncate(1);
    }

    fn set_peer_port(&mut self, id: u64, port: PeerPort) {
        self.peer_ports.insert(Url::parse(&format!("http://m{id}.test:2380")).unwrap(), port);
    }

    /// The member has been started again, and has not found a leader yet.
    fn restart(&mut self, id: u64) {
        self.freeze(id);
        self.disconnected.push(id);
        self.set_peer_port(id, PeerPort::Lists(self.listed.clone()));
    }

    /// `m1` follows `m2` in a cluster of etcd, and is the only member that can be asked.
    fn ask_a_follower_of_etcd(&mut self) {
        self.advertise_localhost();
        self.is_etcd = true;
        self.status(1).leader = 2;
    }

    fn use_proxy(&mut self) {
        self.answers.truncate(1);
        self.listed = vec![etcdserverpb::Member { name: "proxy".into(), ..Default::default() }];
    }

    fn metrics(&self, id: u64, received: u64) -> Arc<Metrics> {
        let mut text = format!("etcd_server_id{{server_id=\"{id}\"}} 1\n");
        for peer in (1..=self.started).filter(|peer| *peer != id) {
            let is_up = !self.disconnected.contains(&id) && !self.disconnected.contains(&peer);
            let is_quiet = self.frozen.contains(&peer) || (self.is_etcd && peer != 2);
            let received = if is_quiet { 0 } else { received };
            text += &format!(
                "etcd_network_known_peers{{Remote=\"{peer}\"}} 1\n\
                 etcd_network_active_peers{{Remote=\"{peer}\"}} {}\n\
                 etcd_network_peer_received_bytes_total{{From=\"{peer}\"}} {received}\n",
                u8::from(is_up)
            );
        }
        let own = self.series.iter().filter(|(member, _)| *member == id);
        own.for_each(|(_, line)| text += &format!("{line}\n"));
        Arc::new(Metrics::parse(&text))
    }

    fn view(mut self) -> View {
        let mut all = std::mem::take(&mut self.answers);
        for (id, answers) in (1..).zip(&mut all) {
            if answers.status.is_ok() {
                answers.members = self.listed.clone();
            }
            if self.has_metrics && answers.failure_kind().is_none_or(|it| it == FailureKind::Other)
            {
                answers.metrics = Ok(self.metrics(id, 20));
                answers.old_metrics = Some(self.metrics(id, 10));
            }
        }
        View::new(&Vec::from_iter(&all), &self.peer_ports)
    }
}

fn check(situations: &[Situation]) {
    for (change, state, states, part) in situations {
        let mut cluster = Cluster::new();
        change(&mut cluster);
        let view = cluster.view();
        let verdict = Verdict::of(&view);
        let shown = text::verdict(&verdict) + &text::members(&view, &verdict);
        let found = Vec::from_iter(view.members.iter().map(|it| verdict.state_of(it))).join(", ");
        assert_eq!((verdict.state, found.as_str()), (*state, *states), "{shown}");
        let words = Vec::from_iter(shown.split_whitespace()).join(" ");
        assert!(words.contains(part), "{part:?} is not in:\n{shown}");
        assert!(shown.lines().all(|line| line.chars().count() <= text::COLUMNS), "{shown}");
        assert!(!shown.contains('\x1b'), "{shown}");
    }
}

#[test]
fn a_missing_member_is_named_with_the_cause() {
    let switch_off = |it: &mut Cluster| {
        it.fail(3, FailureKind::Silent);
        it.disconnected.push(3);
    };
    let add = |it: &mut Cluster| {
        let peer_ur_ls = vec!["http://m4.test:2380".to_owned()];
        let added = etcdserverpb::Member { id: 4, peer_ur_ls, ..Default::default() };
        it.listed.push(etcdserverpb::Member { is_learner: true, ..added });
    };
    check(&[
        (|_| (), Healthy, "ok, ok, ok", "all 3 voters run, and m1 leads"),
        (|it| it.kill(2), Degraded, "ok, down, ok", "2 of its 3 voters. One more failure"),
        (|it| it.freeze(3), Degraded, "ok, ok, hangs", "m3 hangs"),
        (switch_off, Degraded, "ok, ok, unreachable", "not heard by m1 or m2"),
        (|it| it.cut_off(3), Degraded, "ok, ok, cut off", "m3 is cut off from the leader"),
        (add, Degraded, "not started, ok, ok, ok", "etcdctl member remove 4`"),
    ]);
}

#[test]
fn a_learner_is_a_fault_only_if_the_cluster_lacks_its_vote() {
    let beside_one_voter = |it: &mut Cluster| (2..=3).for_each(|id| it.demote(id));
    let beside_three_voters = |it: &mut Cluster| {
        it.listed.push(etcdserverpb::Member { id: 4, name: "m4".into(), ..it.listed[0].clone() });
        it.listed[3].is_learner = true;
        it.started = 4;
    };
    let removed = |it: &mut Cluster| it.listed.truncate(2);
    check(&[
        (|it| it.demote(3), Degraded, "ok, ok, ok", "any failure of a voter stops the cluster"),
        (
            |it| it.demote(3),
            Degraded,
            "ok, ok, ok",
            "=http://m1.test:2379 etcdctl member promote 3`",
        ),
        (beside_one_voter, Healthy, "ok, ok, ok", "m3 is a learner, so it has no vote"),
        (beside_three_voters, Healthy, "ok, ok, ok, runs", "all 3 voters run"),
        (removed, Healthy, "ok, ok", "both voters run, and m1 leads. Neither may fail."),
    ]);
}

#[test]
fn an_unfinished_move_is_named_and_leaves_the_cluster_healthy() {
    let two_are_moved = |it: &mut Cluster| (1..=2).for_each(|id| it.convert(id, 1));
    let all_are_moved = |it: &mut Cluster| (1..=3).for_each(|id| it.convert(id, 0));
    let count_is_outdated = |it: &mut Cluster| (1..=3).for_each(|id| it.convert(id, 1));
    let others_are_hidden = |it: &mut Cluster| {
        it.convert(1, 2);
        it.advertise_localhost();
    };
    check(&[
        (|it| it.convert(1, 2), Healthy, "ok, ok, ok", "- m2 and m3 still run etcd."),
        (|it| it.convert(1, 2), Healthy, "ok, ok, ok", "Ringbolt m2 2 follower ok 0 - 0 B etcd"),
        (two_are_moved, Healthy, "ok, ok, ok", "- m3 still runs etcd."),
        (all_are_moved, Healthy, "ok, ok, ok", "Healthy, but the move from etcd is not finished"),
        (count_is_outdated, Healthy, "ok, ok, ok", "=http://m1.test:2379 ringbolt-admin finish`"),
        (others_are_hidden, Healthy, "ok, runs, runs", "- 2 members still run etcd."),
    ]);
}

#[test]
fn only_a_read_proves_the_quorum() {
    let kill_two = |it: &mut Cluster| {
        (2..=3).for_each(|id| it.kill(id));
        it.lose_leader(1);
    };
    let leader_has_not_noticed = |it: &mut Cluster| {
        (2..=3).for_each(|id| it.freeze(id));
        it.at(1).read = Read::Failed;
    };
    let partition = |it: &mut Cluster| (1..=3).for_each(|id| it.cut_off(id));
    let stall = |it: &mut Cluster| (1..=3).for_each(|id| it.at(id).read = Read::Failed);
    let login_waits_without_metrics = |it: &mut Cluster| {
        it.answers.truncate(1);
        it.fail(1, FailureKind::Other);
        it.at(1).read = Read::Failed;
        it.has_metrics = false;
    };
    let login_waits = |it: &mut Cluster| {
        it.answers.truncate(1);
        it.fail(1, FailureKind::Other);
        it.at(1).read = Read::Failed;
        it.disconnected.push(1);
        it.series.push((1, "etcd_server_has_leader 0".to_owned()));
    };
    check(&[
        (login_waits_without_metrics, NoQuorum, "", "cannot serve a read"),
        (kill_two, NoQuorum, "no leader, down, down", "2 of the 3 voters, and only 1 is known"),
        (leader_has_not_noticed, NoQuorum, "reads fail, hangs, hangs", "m2 hangs"),
        (partition, NoQuorum, "no leader, no leader, no leader", "m1 has no connection to m2"),
        (stall, Degraded, "reads fail, reads fail, reads fail", "has a leader, but no member"),
        (login_waits, NoQuorum, "no leader, unreachable, unreachable", "among themselves"),
    ]);
}

#[test]
fn a_url_that_cannot_be_reached_does_not_make_a_member_dead() {
    let firewall = |it: &mut Cluster| {
        it.fail(2, FailureKind::Silent);
        it.fail(3, FailureKind::Closed);
    };
    let frozen_behind_localhost = |it: &mut Cluster| {
        it.advertise_localhost();
        it.frozen.push(2);
    };
    let localhost_without_metrics = |it: &mut Cluster| {
        it.advertise_localhost();
        it.has_metrics = false;
    };
    let dead_without_metrics = |it: &mut Cluster| {
        it.kill(3);
        it.has_metrics = false;
    };
    let other_cluster = |it: &mut Cluster| {
        it.status(2).header.as_mut().unwrap().cluster_id = 8;
        it.status(2).errors.push("memberID:2 alarm:CORRUPT".to_owned());
    };
    check(&[
        (firewall, Healthy, "ok, runs, runs", "all 3 voters run"),
        (Cluster::advertise_localhost, Healthy, "ok, runs, runs", "m2 runs, but cannot be"),
        (frozen_behind_localhost, Degraded, "ok, unreachable, runs", "m2 is down or cut off"),
        (localhost_without_metrics, Healthy, "ok, unknown, unknown", "m3 was not checked"),
        (dead_without_metrics, Degraded, "ok, ok, no answer", "m3 does not answer, and may be"),
        (other_cluster, Healthy, "ok, runs, ok", "all 3 voters run"),
    ]);
}

#[test]
fn an_open_connection_does_not_prove_that_a_member_runs() {
    let peer_port_answers = |it: &mut Cluster| {
        it.ask_a_follower_of_etcd();
        it.set_peer_port(3, PeerPort::Lists(it.listed.clone()));
    };
    let peer_port_hangs = |it: &mut Cluster| {
        it.ask_a_follower_of_etcd();
        it.set_peer_port(3, PeerPort::Mute);
    };
    let peer_port_of_a_stranger = |it: &mut Cluster| {
        it.ask_a_follower_of_etcd();
        it.set_peer_port(3, PeerPort::Lists(Vec::new()));
    };
    check(&[
        (Cluster::ask_a_follower_of_etcd, Healthy, "ok, runs, unknown", "1 of its 3 voters could"),
        (peer_port_answers, Healthy, "ok, runs, runs", "all 3 voters run"),
        (peer_port_hangs, Degraded, "ok, runs, hangs", "http://m3.test:2380 accepts connections"),
        (peer_port_of_a_stranger, Healthy, "ok, runs, unknown", "could not be checked"),
    ]);
}

#[test]
fn a_member_that_waits_for_its_first_leader_does_not_hang() {
    let sole_survivor = |it: &mut Cluster| {
        it.restart(1);
        it.at(1).members = it.listed.clone();
        for id in 2..=3 {
            it.kill(id);
            it.set_peer_port(id, PeerPort::Closed);
        }
    };
    check(&[
        (|it| it.restart(3), Degraded, "ok, ok, waiting", "waits for a leader. Next: Leave it"),
        (sole_survivor, NoQuorum, "waiting, down, down", "waits for a quorum"),
    ]);
}

#[test]
fn a_proxy_gets_the_verdict_of_the_cluster_behind_it() {
    let member_is_down = |it: &mut Cluster| {
        it.kill(3);
        it.use_proxy();
    };
    let quorum_is_lost = |it: &mut Cluster| {
        it.cut_off(1);
        it.use_proxy();
    };
    let without_metrics = |it: &mut Cluster| {
        it.use_proxy();
        it.has_metrics = false;
    };
    let read_goes_to_frozen_member = |it: &mut Cluster| {
        it.freeze(3);
        it.use_proxy();
        it.at(1).read = Read::Failed;
    };
    let scrape_goes_to_frozen_member = |it: &mut Cluster| {
        it.use_proxy();
        it.has_metrics = false;
        it.at(1).is_scrape_late = true;
    };
    let calls_go_nowhere = |it: &mut Cluster| {
        it.advertise_localhost();
        it.at(1).read = Read::Failed;
    };
    check(&[
        (calls_go_nowhere, Degraded, "reads fail, runs, runs", "calls to the endpoints time out"),
        (read_goes_to_frozen_member, Degraded, "ok, runs, unreachable", "serves with 2 of its 3"),
        (scrape_goes_to_frozen_member, Degraded, "ok", "a member behind it may hang"),
        (Cluster::use_proxy, Healthy, "ok, runs, runs", "all 3 voters run"),
        (member_is_down, Degraded, "ok, runs, unreachable", "2 of its 3 voters"),
        (quorum_is_lost, NoQuorum, "no leader, unreachable, unreachable", "only 1 is known"),
        (without_metrics, Healthy, "ok", "has a quorum, and 1 leads. - The cluster may have more"),
    ]);
}

#[test]
fn a_given_endpoint_has_to_answer_and_to_accept_the_login() {
    let drops_packets = |it: &mut Cluster| {
        it.at(3).given = Some(url(3));
        it.fail(3, FailureKind::Silent);
    };
    let leads_nowhere = |it: &mut Cluster| {
        let (given, patience) = (Some(url(4)), Duration::from_secs(2));
        it.answers.push(Answers::new(Url::parse(&url(4)).unwrap(), given, patience));
        it.fail(4, FailureKind::Closed);
    };
    let lacks_login = |it: &mut Cluster| {
        it.answers.truncate(1);
        it.fail(1, FailureKind::Other);
        it.at(1).read = Read::Passed;
    };
    check(&[
        (drops_packets, Degraded, "ok, ok, no answer", "Next: Check the URL, the firewall"),
        (leads_nowhere, Degraded, "ok, ok, ok", "http://m4.test:2379: it fails"),
        (lacks_login, Healthy, "ok, runs, runs", "http://m1.test:2379: it fails"),
        (|it| it.fail(1, FailureKind::Denied), Unknown, "no answer, ok, ok", "login was refused"),
    ]);
}

#[test]
fn a_keyspace_with_a_problem_is_named() {
    let other_has_no_leader = |it: &mut Cluster| {
        let series = r#"ringbolt_keyspace_problem{cause="it has no leader",keyspace="events"} 1"#;
        it.series.push((2, series.to_owned()));
    };
    let port_is_closed = |it: &mut Cluster| {
        it.series.push((1, r#"ringbolt_keyspace_info{keyspace="events"} 1"#.to_owned()));
        it.kill(2);
    };
    check(&[
        (other_has_no_leader, Degraded, "ok, keyspace, ok", "events has a problem on m2: it has"),
        (port_is_closed, Degraded, "ok, down, ok", "m2 does not serve the keyspace events"),
    ]);
}

#[test]
fn a_load_balancer_may_give_the_status_of_one_member_and_the_metrics_of_another() {
    let mut cluster = Cluster::new();
    cluster.advertise_localhost();
    cluster.has_metrics = false;
    cluster.at(1).metrics = Ok(cluster.metrics(2, 20));
    let view = cluster.view();
    let presences = Vec::from_iter(view.members.iter().map(|it| it.presence));
    assert_eq!(presences, [Presence::Answers, Presence::Heard, Presence::Connected]);
    assert_eq!(Verdict::of(&view).state, Healthy);
}

#[test]
fn a_cluster_with_a_quorum_is_at_worst_degraded() {
    let no_space = |it: &mut Cluster| it.status(1).errors.push("memberID:2 alarm:NOSPACE ".into());
    let quota_of_etcd = |it: &mut Cluster| {
        it.status(1).errors.push("memberID:2 alarm:NOSPACE ".into());
        (it.status(2).db_size, it.status(2).db_size_quota) = (99, 100);
    };
    let corrupt = |it: &mut Cluster| it.status(1).errors.push("memberID:3 alarm:CORRUPT ".into());
    let two_disks_hang = |it: &mut Cluster| (1..=2).for_each(|id| it.report(id, "disk_stalled"));
    let lag = |it: &mut Cluster| {
        (1..=2).for_each(|id| it.status(id).raft_index = 9000);
        it.at(3).read = Read::Failed;
    };
    check(&[
        (no_space, Degraded, "ok, NOSPACE, ok", "has a quorum, but writes fail"),
        (corrupt, Degraded, "ok, ok, CORRUPT", "has a quorum, but writes fail"),
        (|it| it.report(3, "disk_stalled"), Degraded, "ok, ok, disk hangs", "cluster serves"),
        (two_disks_hang, Degraded, "disk hangs, disk hangs, ok", "but writes fail"),
        (|it| it.report(2, "disk_full"), Degraded, "ok, disk full, ok", "m2 has a full disk"),
        (|it| it.report(1, "quorum_lacks_disks"), Degraded, "ok, ok, ok", "but writes fail"),
        (|it| it.report(3, "quorum_lacks_disks"), Healthy, "ok, ok, ok", "all 3 voters run"),
        (|it| it.report(2, "recovering"), Degraded, "ok, recovering, ok", "does not vote"),
        (|it| it.fill(1, 0.8), Healthy, "nearly full, ok, ok", "used 80 % of its memory"),
        (|it| it.fill(1, 1.0), Degraded, "full, ok, ok", "give the member more memory"),
        (quota_of_etcd, Degraded, "ok, NOSPACE, ok", "2379 etcdctl defrag --cluster`, and"),
        (lag, Degraded, "ok, ok, far behind", "m3 is 9000 entries behind"),
    ]);
}

#[test]
fn without_an_answer_from_one_cluster_nothing_is_claimed() {
    let only_endpoint_hangs = |it: &mut Cluster| {
        it.answers.truncate(1);
        it.freeze(1);
    };
    let two_clusters = |it: &mut Cluster| {
        it.at(2).given = Some(url(2));
        it.status(2).header.as_mut().unwrap().cluster_id = 8;
    };
    check(&[
        (only_endpoint_hangs, Unknown, "", "2379: it fails. Next: Look. - The quorum may be lost"),
        (two_clusters, Unknown, "", "2 different clusters"),
    ]);
}

#[test]
fn a_long_name_is_shortened_and_stays_text() {
    let rename = |it: &mut Cluster| it.listed[2].name = format!("z\x1b[2J{}-3", "node".repeat(30));
    check(&[(rename, Healthy, "ok, ok, ok", "node-3 3 follower ok")]);
}
