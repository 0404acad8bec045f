//! Starts the members of a cluster and finds its leader.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use crate::certificates::Certificates;
use crate::client::Connection;
use crate::compare::PORT_OFFSET;
use crate::limits::{MEMBER_CALL_TIME_MAX, MEMBER_POLL_INTERVAL, STABLE_S_MAX};
use crate::matrix::CompareArguments;
use crate::server::Server;

/// One member or three, on loopback ports. Dropping it kills them and deletes their directories.
pub struct Cluster {
    /// The members, in the order of their ports.
    pub members: Vec<Server>,
    /// False for the etcd cluster.
    pub is_ours: bool,
    binary: PathBuf,
    directory: PathBuf,
    port: u16,
    certificates: Option<Arc<Certificates>>,
}

/// The leader that all members agree on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// Its position in [`Cluster::members`].
    pub index: usize,
    /// Its Raft term.
    pub term: u64,
}

impl Cluster {
    /// Starts the members on empty data directories with extra `flags`, without waiting for an
    /// election.
    pub fn spawn(
        arguments: &CompareArguments,
        is_ours: bool,
        flags: &[&str],
    ) -> io::Result<Cluster> {
        let (binary, port) = if is_ours {
            (arguments.ours.clone(), arguments.port + PORT_OFFSET)
        } else {
            (arguments.etcd.clone(), arguments.port)
        };
        let directory = arguments.directory.clone();
        let pki = directory.join(format!("bench-{}-pki", side(is_ours)));
        let certificates = arguments.tls.then(|| Certificates::generate(&pki).map(Arc::new));
        let (members, certificates) = (Vec::new(), certificates.transpose()?);
        let mut cluster = Cluster { members, is_ours, binary, directory, port, certificates };
        let count = arguments.members.count();
        for number in 0..count {
            let member = cluster.prepare(number, count)?;
            let mut member = flags.iter().fold(member, |member, flag| member.with_flag(flag));
            member.spawn()?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Starts the etcd cluster and the Ringbolt cluster, and waits until both have a leader.
    pub fn start_both(arguments: &CompareArguments) -> io::Result<[Cluster; 2]> {
        let mut clusters =
            [Cluster::spawn(arguments, false, &[])?, Cluster::spawn(arguments, true, &[])?];
        for cluster in &mut clusters {
            cluster.wait_for_leader().map_err(|error| cluster.explain(&error))?;
        }
        Ok(clusters)
    }

    /// Prepares another member, which can be started after a `MemberAdd` call.
    pub fn prepare_joiner(&self) -> io::Result<Server> {
        let count = u16::try_from(self.members.len()).expect("few members");
        Ok(self.prepare(count, count + 1)?.with_flag("--initial-cluster-state=existing"))
    }

    fn prepare(&self, number: u16, member_count: u16) -> io::Result<Server> {
        let port = |number: u16| self.port + 2 * number;
        let peers = (0..member_count).map(|number| (format!("m{number}"), port(number))).collect();
        let directory = self.directory.join(format!("bench-{}-{number}", side(self.is_ours)));
        let server = Server::new(&self.binary, &directory, port(number))?;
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
            let has_exit = self.members.iter_mut().any(|member| !member.is_running());
            if has_exit || begin.elapsed().as_secs() >= STABLE_S_MAX {
                return Err(io::Error::other(format!("the cluster did not become ready: {error}")));
            }
            std::thread::sleep(MEMBER_POLL_INTERVAL);
        }
    }

    fn leader(&self) -> io::Result<Leader> {
        let mut statuses: Vec<StatusResponse> = Vec::new();
        for member in &self.members {
            let mut connection = connect_if_caught_up(member)?;
            statuses.push(
                connection
                    .request("/etcdserverpb.Maintenance/Status", &StatusRequest::default())?,
            );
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

    /// Returns the CPU time of all members so far.
    pub fn cpu(&self) -> io::Result<Duration> {
        self.members.iter().map(Server::cpu).sum()
    }

    /// Adds the binary and the state of every member to an error.
    pub fn explain(&mut self, error: &io::Error) -> io::Error {
        let mut text = format!("{}: {error}", self.binary.display());
        for (number, member) in self.members.iter_mut().enumerate() {
            text += &format!("\nm{number}: {}", member.status_and_log_tail());
        }
        io::Error::other(text)
    }
}

fn side(is_ours: bool) -> &'static str {
    if is_ours { "ours" } else { "etcd" }
}

/// Connects and makes a linearizable read with a short timeout. It succeeds only if the member has
/// applied everything that was committed when the read began.
pub fn connect_if_caught_up(member: &Server) -> io::Result<Connection> {
    // Use the Unix socket, because the TCP port might belong to another server.
    let mut connection = Connection::open(&member.unix())?;
    connection.set_read_timeout(MEMBER_CALL_TIME_MAX)?;
    let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
    let _: RangeResponse = connection.request("/etcdserverpb.KV/Range", &request)?;
    Ok(connection)
}
