//! Hosts on which an operator starts, copies and replaces members with two keyspaces.
//!
//! A peer URL is a relative path, and each host has a symbolic link for it. A test can so change
//! where a URL leads from one host, as a name server or a firewall does.

use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    HashKvResponse, Member, MemberAddRequest, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use ringbolt_proto::method::Name;

use super::cluster::EVENTS;
use super::{Call, Harness, PATIENCE, READY, Server};

/// The flag that forces a new cluster.
pub const FORCE: &str = "--force-new-cluster";
/// The flag of a member that joins.
pub const EXISTING: &str = "--initial-cluster-state=existing";
/// The directory of the default keyspace.
pub const DEFAULT: &str = "data/member/keyspaces/default";
const HOSTS: usize = 6;

/// Hosts 0 to 2 have the flags of one cluster, and 3 to 5 those of another with the same names.
pub struct Site {
    /// The harness of each host, which holds the host's directory.
    pub hosts: [Harness; HOSTS],
}

/// The peer URL of a host.
pub fn url(host: usize) -> String {
    format!("unix://h{host}.sock")
}

/// `--initial-cluster` for these hosts.
pub fn listing(hosts: &[usize]) -> String {
    let members: Vec<_> =
        hosts.iter().map(|host| format!("m{}={}", host % 3, url(*host))).collect();
    format!("--initial-cluster={}", members.join(","))
}

impl Site {
    /// Empty hosts that all reach each other.
    pub fn new(test: &str) -> Site {
        let site = Site { hosts: std::array::from_fn(|at| Harness::new(&format!("{test}-{at}"))) };
        for (from, to) in (0..HOSTS).flat_map(|from| (0..HOSTS).map(move |to| (from, to))) {
            site.route(from, to, Some(to));
        }
        site
    }

    /// A cluster on hosts 0 to 2, in which every member has the key `old`.
    pub fn with_cluster(test: &str) -> (Site, [Server; 3]) {
        let site = Site::new(test);
        let mut servers = site.start([0, 1, 2], &[]);
        servers[0].write("old");
        servers.iter_mut().for_each(|server| server.assert_keys(&["old"]));
        (site, servers)
    }

    /// Makes new connections of the host `from` to `url(of)` reach the host `to`, or none.
    pub fn route(&self, from: usize, of: usize, to: Option<usize>) {
        let link = self.hosts[from].path.join(format!("h{of}.sock"));
        let _absent_at_first = std::fs::remove_file(&link);
        if let Some(to) = to {
            std::os::unix::fs::symlink(self.hosts[to].path.join("p.sock"), link).expect("a link");
        }
    }

    /// Copies the data directory of a stopped member.
    pub fn copy(&self, from: usize, to: usize) {
        self.hosts[to].shell(&format!("cp -a '{}/data' .", self.hosts[from].path.display()));
    }

    /// Starts a process without waiting for it. `more` overrides the host's flags.
    pub fn spawn(&self, host: usize, more: &[&str]) -> Server {
        self.with_flags(host, more, Harness::spawn)
    }

    /// Starts processes together, and waits until they serve.
    pub fn start<const N: usize>(&self, hosts: [usize; N], more: &[&str]) -> [Server; N] {
        hosts.map(|host| self.spawn(host, more)).map(Server::ready)
    }

    /// The error of a refused start, which must contain all `phrases`.
    pub fn refusal(&self, host: usize, more: &[&str], phrases: &[&str]) -> String {
        let line = self.with_flags(host, more, Harness::fail);
        let error = line["error"].as_str().expect("a cause");
        phrases.iter().for_each(|phrase| assert!(error.contains(phrase), "{phrase}: {error}"));
        error.to_owned()
    }

    /// Moves a host's data away, adds it through the member `via` on `via_host`, and starts it.
    pub fn join(&self, host: usize, via: &Server, via_host: usize) -> Server {
        self.hosts[host].shell("[ ! -e data ] || mv data away-$$");
        via.add(&url(host));
        self.spawn(host, &[&listing(&[via_host, host]), EXISTING]).ready()
    }

    /// Adds an empty host as a learner through `via`, starts it with the list of `all`, and
    /// promotes it.
    pub fn join_as_learner(&self, host: usize, via: &Server, all: &[usize]) -> Server {
        via.add_learner(host);
        let server = self.spawn(host, &[&listing(all), EXISTING]).ready();
        let request = MemberPromoteRequest { id: parse_id(&via.id_at(host)) };
        via.retry::<()>(Name::MemberPromote, &request);
        server
    }

    fn with_flags<T>(&self, host: usize, more: &[&str], run: fn(&Harness, &[&str]) -> T) -> T {
        let name = format!("--name=m{}", host % 3);
        let advertised = format!("--initial-advertise-peer-urls={}", url(host));
        let members = listing(&[0, 1, 2].map(|index| host - host % 3 + index));
        // The strict check refuses changes for five seconds after each start.
        let own = [&name, &advertised, &members, "--strict-reconfig-check=false", EVENTS];
        run(&self.hosts[host], &[&own, more].concat())
    }
}

impl Server {
    /// Waits until the process serves.
    pub fn ready(mut self) -> Server {
        assert!(self.read_until(READY), "{:?}", self.log.last());
        self
    }

    /// Waits for a log line, and returns one of its fields.
    pub fn said(&mut self, message: &str, field: &str) -> String {
        assert!(self.read_until(message), "{message}: {:?}", self.log.last());
        self.line(message).expect("it was read")[field].as_str().expect("a text").to_owned()
    }

    /// Whether a line that was read so far contains `text`.
    pub fn mentions(&self, text: &str) -> bool {
        self.log.iter().any(|line| line.to_string().contains(text))
    }

    /// Waits for a log line that contains `text`.
    pub fn await_mention(&mut self, text: &str) {
        assert!(self.read_while(text, |server| !server.mentions(text)), "{:?}", self.log.last());
    }

    /// Waits until both keyspaces have been told that they lack entries.
    pub fn await_amnesia(&mut self) {
        let text = "lacks entries that its cluster has committed";
        let told = |it: &Server| it.log.iter().filter(|it| it.to_string().contains(text)).count();
        assert!(self.read_while(text, |server| told(server) < 2), "{:?}", self.log.last());
    }

    /// Puts a key into both keyspaces.
    pub fn write(&mut self, key: &'static str) {
        for socket in ["e.sock", "c.sock"] {
            self.select_socket(socket);
            let request = PutRequest { key: key.into(), ..Default::default() };
            let _: PutResponse = self.retry(Name::Put, &request);
        }
    }

    /// Checks by linearizable reads that both keyspaces have exactly these keys.
    #[track_caller]
    pub fn assert_keys(&mut self, sorted: &[&str]) {
        for socket in ["e.sock", "c.sock"] {
            self.select_socket(socket);
            let all =
                RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            let found: RangeResponse = self.retry(Name::Range, &all);
            assert_eq!(found.kvs.iter().map(|it| it.key.clone()).collect::<Vec<_>>(), sorted);
        }
    }

    /// The cluster id, the revision and the hash of the history, as far as the member has applied.
    pub fn history(&self) -> (u64, i64, u32) {
        let HashKvResponse { header, hash, .. } = self.retry(Name::HashKV, &());
        header.map(|header| (header.cluster_id, header.revision, hash)).expect("a header")
    }

    /// The sorted names of the members, with `?` after a learner's, by a linearizable read.
    pub fn names(&self) -> Vec<String> {
        let list: MemberListResponse =
            self.retry(Name::MemberList, &MemberListRequest { linearizable: true });
        let name = |member: Member| member.name + if member.is_learner { "?" } else { "" };
        let mut names = Vec::from_iter(list.members.into_iter().map(name));
        names.sort();
        names
    }

    /// `etcdctl member list`.
    pub fn members(&self) -> Vec<Member> {
        self.retry::<MemberListResponse>(Name::MemberList, &()).members
    }

    /// The id of the member at a host's URL, as messages print it.
    pub fn id_at(&self, host: usize) -> String {
        let member = self.members().into_iter().find(|member| member.peer_ur_ls == [url(host)]);
        format!("{:x}", member.expect("a member has the URL").id)
    }

    /// `etcdctl member add`.
    pub fn add(&self, url: &str) {
        self.retry(
            Name::MemberAdd,
            &MemberAddRequest { peer_ur_ls: vec![url.into()], is_learner: false },
        )
    }

    /// `etcdctl member add --learner`.
    pub fn add_learner(&self, host: usize) {
        let request = MemberAddRequest { peer_ur_ls: vec![url(host)], is_learner: true };
        self.retry(Name::MemberAdd, &request)
    }

    /// `etcdctl member remove`.
    pub fn remove(&self, id: &str) {
        self.retry(Name::MemberRemove, &MemberRemoveRequest { id: parse_id(id) })
    }

    /// `etcdctl member update`.
    pub fn update(&self, id: &str, host: usize) {
        self.retry(
            Name::MemberUpdate,
            &MemberUpdateRequest { id: parse_id(id), peer_ur_ls: vec![url(host)] },
        )
    }

    /// Repeats a call through elections. A membership change may have succeeded after a timeout.
    fn retry<R: Message + Default>(&self, method: Name, request: &impl Message) -> R {
        let (start, mut is_repeated) = (Instant::now(), false);
        let done = ["already exists", "not found", "can only promote a learner member"];
        let is_done = |text: &str| done.iter().any(|end| text.ends_with(end));
        loop {
            match Call::start(self.connect(), method, None, &request.encode_to_vec()).response() {
                Ok(message) => return R::decode(message).expect("a response"),
                Err(text) if is_done(&text) && is_repeated => return R::default(),
                Err(text) => assert!(!is_done(&text) && start.elapsed() < PATIENCE, "{text}"),
            }
            is_repeated = true;
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn parse_id(id: &str) -> u64 {
    u64::from_str_radix(id, 16).expect("a member id")
}
