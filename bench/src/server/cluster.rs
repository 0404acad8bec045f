//! Starts the members of a cluster and finds its leader.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use super::cpu::Stopwatch;
use super::product::Product;
use super::scratch::Scratch;
use super::{Profile, Server};
use crate::certificates::Certificates;
use crate::client::{Connection, Endpoint, Target, method};
use crate::driver::check_interrupt;
use crate::limits::{MEMBER_CALL_TIME_MAX, MEMBER_POLL_INTERVAL, STABLE_S_MAX};

/// A member's client port and its peer port.
pub const PORTS_PER_MEMBER: u16 = 2;

/// The size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "clap would show the comment of each value in the help")]
pub enum Members {
    #[value(name = "1")]
    One,
    #[value(name = "3")]
    Three,
}

impl Members {
    /// Returns the number of members.
    pub fn count(self) -> u16 {
        match self {
            Members::One => 1,
            Members::Three => 3,
        }
    }
}

impl fmt::Display for Members {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if *self == Members::One { "1 member" } else { "3 members" })
    }
}

/// What a cluster is made of.
pub struct Layout {
    /// The program of every member.
    pub binary: PathBuf,
    /// The start of the path of each directory that the cluster creates.
    pub directory: PathBuf,
    /// A directory on each member's own disk, for its data. It may be empty.
    pub disks: Vec<PathBuf>,
    /// The first of its consecutive ports.
    pub port: u16,
    /// The number of members.
    pub members: u16,
    /// Whether clients and peers use mutual TLS.
    pub has_tls: bool,
    /// How each member is run.
    pub profile: Profile,
    /// Extra flags for the members.
    pub flags: Vec<String>,
}

/// One member or three, on loopback ports. Dropping it kills them and deletes their directories.
pub struct Cluster {
    /// The members, in the order of their ports.
    pub members: Vec<Server>,
    /// The members' data directories on [`Layout::disks`]. Fields drop in order, so the directories
    /// outlive the members.
    data: Vec<Scratch>,
    layout: Layout,
    certificates: Option<Arc<Certificates>>,
}

/// The leader that all members agree on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// The leader's position in [`Cluster::members`].
    pub index: usize,
    /// The leader's Raft term.
    pub term: u64,
}

impl Cluster {
    /// Starts the members on empty data directories, without waiting for an election.
    pub fn spawn(layout: Layout) -> io::Result<Cluster> {
        let mut cluster = Cluster::new(layout)?;
        cluster.members.iter_mut().try_for_each(Server::spawn)?;
        Ok(cluster)
    }

    /// Prepares the members without starting them.
    fn new(layout: Layout) -> io::Result<Cluster> {
        let pki = layout.directory.with_added_extension("pki");
        let certificates = layout.has_tls.then(|| Certificates::generate(&pki).map(Arc::new));
        let certificates = certificates.transpose()?;
        let mut cluster = Cluster { members: Vec::new(), data: Vec::new(), layout, certificates };
        for number in 0..cluster.layout.members {
            let mut member = cluster.prepare(number)?;
            member.flags.clone_from(&cluster.layout.flags);
            if let Some(disk) = cluster.layout.disks.get(usize::from(number)) {
                let data = Scratch::create_for("--member-directory", disk)?;
                std::os::unix::fs::symlink(data.path(), member.directory().join("data"))?;
                cluster.data.push(data);
            }
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Returns true for a cluster of Ringbolt.
    pub fn is_ours(&self) -> bool {
        self.layout.profile.product == Product::Ringbolt
    }

    fn prepare(&self, number: u16) -> io::Result<Server> {
        let port = |number: u16| self.layout.port + PORTS_PER_MEMBER * number;
        let peers =
            (0..self.layout.members).map(|number| (format!("m{number}"), port(number))).collect();
        let directory = self.layout.directory.with_added_extension(number.to_string());
        let server = Server::new(&self.layout.binary, &directory, port(number))?;
        let server = server.with_profile(self.layout.profile);
        let server = server.with_certificates(self.certificates.clone());
        Ok(server.in_cluster(format!("m{number}"), peers))
    }

    /// Waits until every member has caught up and all name the same leader.
    pub fn wait_for_leader(&mut self) -> io::Result<Leader> {
        let begin = Instant::now();
        loop {
            let error = match self.leader() {
                Ok(leader) => return Ok(leader),
                Err(error) => error,
            };
            check_interrupt()?;
            if self.has_lost_a_member() {
                return Err(io::Error::other("a member has exited"));
            }
            if begin.elapsed().as_secs() >= STABLE_S_MAX {
                return Err(io::Error::other(format!("the cluster did not become ready: {error}")));
            }
            std::thread::sleep(MEMBER_POLL_INTERVAL);
        }
    }

    /// Returns the leader if every member has caught up and names it. kine counts as its own.
    pub fn leader(&self) -> io::Result<Leader> {
        let mut statuses: Vec<StatusResponse> = Vec::new();
        for member in &self.members {
            let mut connection = connect_if_caught_up(member)?;
            statuses.push(connection.request(method::STATUS, &StatusRequest::default())?);
        }
        let (id, term) = (statuses[0].leader, statuses[0].raft_term);
        let is_agreed = statuses.iter().all(|other| (other.leader, other.raft_term) == (id, term));
        let index = statuses
            .iter()
            .position(|status| status.header.as_ref().is_some_and(|header| header.member_id == id));
        match index {
            Some(index) if is_agreed => Ok(Leader { index, term }),
            _ => Err(io::Error::other("the members do not agree on a leader")),
        }
    }

    /// Returns a target with this `endpoint` of each member. The leader's is the first.
    pub fn target(&self, leader: Leader, endpoint: fn(&Server) -> Endpoint) -> Target {
        let mut target = Target::plain(self.members.iter().map(endpoint).collect());
        target.endpoints.rotate_left(leader.index);
        let separate = self.members.iter().filter(|it| it.profile.has_http_port);
        target.http_endpoints = separate.map(|it| (endpoint(it).to_string(), it.http())).collect();
        target
    }

    /// Returns true if a member's process has exited.
    pub fn has_lost_a_member(&mut self) -> bool {
        self.members.iter_mut().any(|member| !member.is_running())
    }

    /// Starts to measure the CPU time of all members.
    pub fn stopwatch(&self) -> io::Result<Stopwatch> {
        Stopwatch::start(self.members.iter().map(Server::id))
    }

    /// Adds the binary to an error, and the state of the members that have exited, or else of all.
    pub fn explain(&mut self, error: &io::Error) -> io::Error {
        let mut text = format!("{}: {error}", self.layout.binary.display());
        let has_exit = self.has_lost_a_member();
        for (number, member) in self.members.iter_mut().enumerate() {
            if !(has_exit && member.is_running()) {
                text += &format!("\nm{number}: {}", member.status_and_log_tail());
            }
        }
        io::Error::other(text)
    }
}

/// Connects and makes a linearizable read with a short timeout. It succeeds only if the member has
/// applied everything that was committed when the read began.
fn connect_if_caught_up(member: &Server) -> io::Result<Connection> {
    let mut connection = member.connect()?;
    connection.set_read_timeout(MEMBER_CALL_TIME_MAX)?;
    let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
    let _: RangeResponse = connection.request(method::RANGE, &request)?;
    Ok(connection)
}
