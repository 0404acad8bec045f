//! The peer port and the connections of a member in a mixed run.
//!
//! A member that poses as etcd cannot use Ringbolt's own protocol: every greeting that opens such a
//! connection, to or from it, gets status 400. The HTTP header that marks a request as Ringbolt's
//! is removed in both directions. Its transport also does two things that etcd does and the engine
//! does not: it sends proposals without Ringbolt's envelope (which names the waiting request), and
//! passes the proposals of others on to a later leader.
//!
//! Each write of the engine is a whole HTTP head, request or chunk, so it is enough to parse
//! writes.

use std::cell::Cell;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};
use ringbolt_engine::limits::PEER_CONNECT_TIMEOUT;
use ringbolt_engine::peer::{
    Dialer, ETCD_VERSION, Greeting, Incoming, LocalFuture, Network, Response, Transport,
};
use ringbolt_engine::replica::Replica;
use ringbolt_io::net::Segments;
use ringbolt_io::{Io, Stream};
use serde_json::{Value, json};

use super::referee::{APPEND_RESPONSE, Fields, PROPOSAL, VOTE, VOTE_RESPONSE};
use crate::sim::cluster::member::{Member, Shared};
use crate::sim::cluster::network::{self, NoisyStream};

const BAD_REQUEST: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n400 Bad Request";
const RINGBOLT_FIELD: &str = "X-Ringbolt: 1\r\n";
/// One in this many proposals of a member that poses as etcd loses its envelope, the field that
/// names the waiting request. Its client then gets no response.
const FOREIGN_ONE_IN: u64 = 25;
/// Election timeouts after which a member that poses as etcd drops a proposal that it has not
/// passed on.
const HELD_ELECTIONS_MAX: u32 = 4;

/// The peer port of one process.
#[derive(Clone)]
struct Port {
    io: Io,
    shared: Rc<Shared>,
    member: Rc<Member>,
    is_etcd: bool,
}

/// What the next write on a connection is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    First,
    /// Frames of Ringbolt's protocol.
    Native,
    /// A member that poses as etcd has written Ringbolt's greeting. Nothing is sent, and it reads
    /// status 400.
    Refused,
    /// An HTTP request or response.
    Head,
    /// A chunk of a stream.
    Stream,
    /// The first chunk of a snapshot, which holds its Raft message.
    Snapshot,
    /// A chunk of a snapshot's file.
    File,
}

struct Connection {
    port: Port,
    stream: NoisyStream,
    /// The machine at the other end.
    peer: usize,
    stage: Cell<Stage>,
}

/// Binds the peer port and starts to accept connections.
pub(super) fn start(shared: &Rc<Shared>, member: &Rc<Member>, io: &Io) -> Rc<Network> {
    let is_etcd = shared.mixed.is_poser(member.index);
    let port = Port { io: io.clone(), shared: shared.clone(), member: member.clone(), is_etcd };
    let network = Network::new(io.clone(), Rc::new(port.clone()));
    let (answering, accepting, listener) = (port.clone(), network.clone(), network::listen(io));
    network.set_routes(Some(Rc::new(move |path| Box::pin(answering.clone().get(path)))));
    io.spawn("peer port", async move {
        while let Ok((stream, client)) = listener.accept().await {
            port.io.spawn("greeting", port.clone().route(accepting.clone(), stream, client.name));
        }
    });
    network
}

/// The machine that has `address`, which is an IP address and a port.
fn machine_at(address: &str) -> usize {
    let ip = address.split(':').next().and_then(|ip| ip.parse::<Ipv4Addr>().ok());
    usize::from(ip.expect("the address of a machine").octets()[3]) - 1
}

impl Port {
    fn wrap(&self, stream: Stream, peer: usize, stage: Stage) -> Rc<dyn Transport> {
        let stream = NoisyStream::new(&self.io, &self.shared.noise, stream);
        Rc::new(Connection { port: self.clone(), stream, peer, stage: Cell::new(stage) })
    }

    async fn route(self, network: Rc<Network>, stream: Stream, from: String) {
        let mut received = Vec::new();
        while Greeting::parse(&received) == Greeting::Incomplete {
            let read = self.io.timeout(PEER_CONNECT_TIMEOUT, stream.read(received)).await;
            let Some((Ok(1..), more)) = read else { return };
            received = more;
        }
        let peer = machine_at(&from);
        if Greeting::parse(&received) == Greeting::Foreign {
            let transport = self.wrap(stream, peer, Stage::Head);
            network.accept_etcd(Incoming { transport, received, from });
        } else if !self.is_etcd {
            let transport = self.wrap(stream, peer, Stage::Native);
            network.accept(Incoming { transport, received, from });
        } else if stream.write(vec![Bytes::from_static(BAD_REQUEST)]).await.is_ok() {
            // Read until the peer closes: closing with unread bytes would reset the connection.
            let drain = async { while matches!(stream.read(Vec::new()).await.0, Ok(1..)) {} };
            self.io.timeout(PEER_CONNECT_TIMEOUT, drain).await;
        }
    }

    /// Answers a GET on the peer port, as the real server or etcd would.
    async fn get(self, path: String) -> Response {
        let Some(process) = self.member.serving() else {
            return Response { status: 503, ..Response::default() };
        };
        let replica = &process.replica;
        let body = match path.as_str() {
            "/version" => Some(json!({"etcdserver": ETCD_VERSION, "etcdcluster": "3.7.0"})),
            "/members" => Some(list_members(replica)),
            // The requested revision is not available here, so this hashes the current one. Only
            // some responses can therefore be compared.
            "/members/hashkv" if self.is_etcd => replica.hash_kv(0).await.ok().map(|it| {
                json!({"hash": it.hash, "hash_revision": it.hash_revision,
                       "compact_revision": it.compact_revision})
            }),
            _ => None,
        };
        let cluster = ("X-Etcd-Cluster-ID", format!("{:x}", replica.identity().cluster_id.0));
        Response {
            status: if body.is_some() { 200 } else { 404 },
            fields: (path == "/members").then_some(cluster).into_iter().collect(),
            body: body.unwrap_or_default().to_string().into(),
        }
    }
}

fn list_members(replica: &Replica) -> Value {
    let row = |it: &ringbolt_engine::state::Member| {
        json!({"id": it.id.0, "peerURLs": it.peer_urls, "isLearner": it.is_learner,
               "name": it.name, "clientURLs": it.client_urls})
    };
    replica.members().iter().map(row).collect()
}

impl Dialer for Port {
    fn dial<'a>(&'a self, url: &'a str) -> LocalFuture<'a, io::Result<Rc<dyn Transport>>> {
        Box::pin(async move {
            let peer = machine_at(url.trim_start_matches("http://"));
            Ok(self.wrap(network::connect(&self.io, url).await?, peer, Stage::First))
        })
    }
}

impl Transport for Connection {
    fn segments(&self) -> Option<Segments> {
        self.stream.segments()
    }

    fn read(&self, mut into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)> {
        if self.stage.get() != Stage::Refused {
            return self.stream.read(into);
        }
        into.extend_from_slice(BAD_REQUEST);
        Box::pin(std::future::ready((Ok(BAD_REQUEST.len()), into)))
    }

    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>> {
        if self.stage.get() == Stage::First {
            self.stage.set(match Greeting::parse(&buffers[0]) {
                Greeting::Foreign => Stage::Head,
                _ if self.port.is_etcd => Stage::Refused,
                _ => Stage::Native,
            });
        }
        let passed = match self.stage.get() {
            Stage::First | Stage::Native => return self.stream.write(buffers),
            Stage::Refused => Ok(Vec::new()),
            Stage::Head => self.pass_head(buffers),
            Stage::Stream => self.pass_chunk(buffers),
            Stage::Snapshot => {
                self.stage.set(Stage::File);
                self.port.shared.count("etcd-snapshots");
                self.check(buffers[2].clone()).map(|_| buffers)
            }
            Stage::File => Ok(buffers),
        };
        let buffers = passed.unwrap_or_else(|violation| {
            self.port.shared.record(&self.port.member, Err(format!("etcd: {violation}")));
            Vec::new()
        });
        Box::pin(async move {
            if buffers.is_empty() {
                return Ok(());
            }
            self.stream.write_once(buffers).await
        })
    }

    fn shutdown(&self) {
        self.stream.shutdown();
    }
}

impl Connection {
    fn check(&self, message: Bytes) -> Result<Fields, String> {
        let message = Fields::parse(message)?;
        self.port.shared.mixed.referee.borrow_mut().check(&message).map(|()| message)
    }

    /// Checks an HTTP head with its body. If either end poses as etcd, removes the header by which
    /// Ringbolt members recognize each other.
    fn pass_head(&self, mut buffers: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        let mixed = &self.port.shared.mixed;
        let head = String::from_utf8_lossy(&buffers[0]).into_owned();
        if head.starts_with("POST /raft ") {
            self.check(buffers[1].clone())?;
        } else if head.starts_with("HTTP/1.1 403") || head.starts_with("HTTP/1.1 410") {
            mixed.referee.borrow_mut().told_removed.insert(self.peer);
        } else if head.contains("Transfer-Encoding: chunked") {
            self.stage.set(if head.starts_with("POST") { Stage::Snapshot } else { Stage::Stream });
        }
        if self.port.is_etcd || mixed.is_poser(self.peer) {
            buffers[0] = head.replace(RINGBOLT_FIELD, "").into();
        }
        Ok(buffers)
    }

    /// Checks the messages in a chunk of a stream, and returns the chunk to send in its place.
    fn pass_chunk(&self, buffers: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        let mut rest = Bytes::from(buffers[1..buffers.len() - 1].concat());
        // The keep-alive of the stream `msgapp`.
        if rest[..] == [0] {
            return Ok(buffers);
        }
        let mut passed = Vec::new();
        while !rest.is_empty() {
            let size = rest.try_get_u64().ok().and_then(|size| usize::try_from(size).ok());
            let size = size.filter(|size| *size <= rest.len()).ok_or("a chunk that is cut")?;
            self.pass_message(self.check(rest.split_to(size))?, &mut passed);
        }
        let mut data = Vec::new();
        for message in passed.iter().map(Fields::encode) {
            data.put_u64(message.len() as u64);
            data.put(message);
        }
        if data.is_empty() {
            return Ok(Vec::new());
        }
        Ok(vec![format!("{:x}\r\n", data.len()).into(), data.into(), "\r\n".into()])
    }

    /// Adds the messages to send in place of `message` to `passed`. Faults may drop a message, as
    /// etcd may, but never repeat one, which etcd does not.
    fn pass_message(&self, mut message: Fields, passed: &mut Vec<Fields>) {
        let Port { io, shared, member, is_etcd } = &self.port;
        let (mixed, kind, now) = (&shared.mixed, message.number(1), shared.clock.now());
        let mut referee = mixed.referee.borrow_mut();
        if matches!(kind, VOTE | VOTE_RESPONSE) && referee.awaits_voter {
            referee.voter.get_or_insert(member.index);
            shared.needs_attention.set(true);
            return;
        }
        if self.stream.is_lost() {
            if kind == PROPOSAL && mixed.is_poser(self.peer) {
                mixed.held.borrow_mut().push((self.peer, now, message));
            }
            return;
        }
        if *is_etcd && kind == PROPOSAL && io.random_u64().is_multiple_of(FOREIGN_ONE_IN) {
            shared.count("foreign-proposals");
            message.remove_envelope();
        }
        passed.push(message);
        // An append response goes to the leader, so pass on the proposals that this member has held
        // back, as etcd does.
        if *is_etcd && kind == APPEND_RESPONSE {
            let (mut held, age_max) =
                (mixed.held.borrow_mut(), shared.settings.elections(HELD_ELECTIONS_MAX));
            held.retain(|(_, since, _)| now.since(*since) < age_max);
            for (.., proposal) in held.extract_if(.., |(holder, ..)| *holder == member.index) {
                shared.count("proposals-passed-on");
                passed.push(proposal);
            }
        }
    }
}
