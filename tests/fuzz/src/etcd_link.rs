//! Fuzzes a running member of a cluster that is moving from etcd, through its connections to an
//! etcd member.
//!
//! ```text
//! input: | role (1) | step | step | …        step: | kind (1) | size (2) | data |
//!
//! data ─► HTTP ─► chunks ─► messages ─► Raft ─► WAL ─► translation ─► state
//! ```
//!
//! By `role`, the member either leads with etcd as a learner, or follows etcd. The kind of a step
//! says how many of these layers are built correctly around its data, so that the data reaches the
//! deeper ones.
//!
//! - FL1 Any bytes are served or refused without a panic. An entry may stop the member.
//! - FL2 The state stays valid.
//! - FL3 The member's files can be read again, unless it has stopped itself.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::etcd_files::export::DatabaseFile;
use ringbolt_engine::peer::{Dialer, Greeting, Incoming, LocalFuture, Network, Transport};
use ringbolt_engine::replica::{Identity, Mode, Replica};
use ringbolt_engine::state::{ForeignState, Member, Members, State};
use ringbolt_engine::store::{NewStore, OfflineStore, StorePaths};
use ringbolt_engine::wal::HardState;
use ringbolt_engine::{ClusterId, MemberId, RaftIndex, Term};
use ringbolt_io::Io;

use crate::corrupt::fixture::{self, Files};
use crate::etcd_log::requests;
use crate::etcd_log::writer::{Proto, bytes, change, number};
use crate::script::{Script, put_long_slice};

/// A kind of step: the data is all the bytes that arrive on a connection.
const RAW: u8 = 0;
/// The data is a Raft message, sent in a valid POST.
const MESSAGE: u8 = 1;
/// The data is the content of an entry that etcd proposes or commits: a request, or a membership
/// change.
const REQUEST: u8 = 2;
const CHANGE: u8 = 3;
/// The data is the Raft message of a snapshot, which is sent with a valid file.
const SNAPSHOT: u8 = 4;
/// The data is the response to this member's next request, or the body of the stream that it opens.
const RESPONSE: u8 = 5;
const STREAM: u8 = 6;
const KINDS: u8 = 7;

const STEPS_MAX: usize = 32;
/// The time for a request to be applied, and for this member to dial again.
const STEP_TIME: Duration = Duration::from_millis(30);
const REDIAL_TIME: Duration = Duration::from_millis(1200);
/// The index and term of the converted store.
const START: (u64, u64) = (3, 2);
/// How etcd's member 2 of cluster 7 identifies itself.
const FIELDS: &str = "X-Etcd-Cluster-ID: 7\r\nX-Server-From: 2\r\nX-Server-Version: 3.7.3\r\n";
const CHUNKED: &str = "Transfer-Encoding: chunked\r\n";

/// The responses that etcd gives to this member's next requests.
#[derive(Clone, Default)]
struct Responses(Rc<RefCell<VecDeque<Vec<u8>>>>);

/// A fake connection that reports EOF once `unread` has been read.
struct Connection {
    unread: RefCell<Vec<u8>>,
    /// The queue from which the response is taken when this member writes its request; `None` after
    /// that.
    responses: RefCell<Option<Responses>>,
}

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    static STORES: LazyLock<[Files; 2]> = LazyLock::new(|| [false, true].map(write_store));
    let mut script = Script::new(input);
    let (leads, steps) = (script.byte() % 2 == 1, script.rest().to_vec());
    let (mut world, machine) = fixture::machine_with(7, &STORES[usize::from(leads)]);
    fixture::run(&mut world, machine, move |io| async move { play(&io, leads, &steps).await });
}

fn paths() -> StorePaths {
    StorePaths { directory: fixture::DIRECTORY.into(), wal: None }
}

fn write_store(leads: bool) -> Files {
    let identity = Identity { cluster_id: ClusterId(7), member_id: MemberId(1) };
    let (state, hard_state) = (converted(leads), HardState::default());
    let store = NewStore { identity, state, hard_state, entries: Vec::new() };
    let (mut world, machine) = fixture::machine_with(7, &Files::new());
    let write = |io: Io| async move { store.write(&io, &paths(), |_| ()).await };
    fixture::run(&mut world, machine, write).expect("an empty directory");
    fixture::files_of(&world, machine)
}

async fn play(io: &Io, leads: bool, steps: &[u8]) {
    let (mut script, config) = (Script::new(steps), fixture::config(Mode::Safe));
    let responses = Responses::default();
    let network = Network::new(io.clone(), Rc::new(responses.clone()));
    let replica = Replica::start(io.clone(), config, network.clone()).await.expect("it starts");
    if leads {
        replica.ready().await.expect("a sole voter serves");
    }
    let send = |received| {
        let transport = Rc::new(Connection::new(None));
        network.accept_etcd(Incoming { transport, received, from: "etcd".into() });
    };
    // The member ignores Raft messages until it has recorded that it has met etcd, so make contact
    // first.
    send(post("/raft", &[]));
    io.sleep(STEP_TIME).await;
    for _ in 0..STEPS_MAX {
        if script.is_over() {
            break;
        }
        let (kind, data) = (script.byte() % KINDS, script.long_slice());
        match kind {
            RAW => send(data.to_vec()),
            MESSAGE => send(post("/raft", data)),
            REQUEST | CHANGE => send(post("/raft", &with_entry(&replica, kind == CHANGE, data).0)),
            SNAPSHOT => send(upload(data)),
            RESPONSE => responses.0.borrow_mut().push_back(data.to_vec()),
            _ => responses.0.borrow_mut().push_back(chunked("HTTP/1.1 200 OK", &[data])),
        }
        io.sleep(if kind < RESPONSE { STEP_TIME } else { REDIAL_TIME }).await;
    }
    let has_stopped = io.timeout(STEP_TIME, replica.failed()).await.is_some();
    replica.state().check();
    replica.close().await;
    match OfflineStore::read(io, &paths()).await {
        Ok(store) => store.state.check(),
        Err(error) => assert!(has_stopped, "FL3: {error}"),
    }
}

/// The state of members 1 and 2 after the conversion.
fn converted(is_etcd_learner: bool) -> State {
    let member = |id| Member::new(MemberId(id), vec![format!("http://m{id}:2380")]);
    let members = Members::of([member(1), Member { is_learner: is_etcd_learner, ..member(2) }]);
    let (applied, term) = (RaftIndex(START.0), Term(START.1));
    let foreign = ForeignState { members, applied, term, ..ForeignState::default() };
    let (mut state, _) = foreign.into_state().expect("the state is valid");
    state.begin_mixed();
    state
}

/// The start of a message from etcd.
fn message(kind: u64, term: u64) -> Proto {
    number(1, kind).number(2, 1).number(3, 2).number(4, term)
}

/// A message from etcd that carries an entry with `data`: a proposal if this member leads, and
/// otherwise an append that also commits the entry.
fn with_entry(replica: &Replica, is_change: bool, data: &[u8]) -> Proto {
    let (status, entry) = (replica.status(), number(1, is_change.into()).bytes(4, data));
    if status.is_leader {
        return message(2, 0).bytes(7, entry);
    }
    let (last, term) = (replica.state().applied().0, replica.state().applied_term().0);
    let entry = entry.number(2, status.term).number(3, last + 1);
    message(3, status.term).number(5, term).number(6, last).bytes(7, entry).number(8, last + 1)
}

fn post(path: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("POST {path} HTTP/1.1\r\n{FIELDS}Content-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

fn chunked(line: &str, chunks: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("{line}\r\n{FIELDS}{CHUNKED}\r\n").into_bytes();
    for chunk in chunks.iter().chain([&&[][..]]) {
        out.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    out
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u64).to_be_bytes(), message].concat()
}

/// A request that sends a snapshot of the converted state with `message`. Its file is valid, since
/// the target `bbolt` fuzzes that format.
fn upload(message: &[u8]) -> Vec<u8> {
    let (state, mut bytes) = (converted(false), Vec::new());
    let mut file = DatabaseFile::new(&state, "3.7.0");
    let size = std::iter::repeat_with(|| file.measure_step(&state.mvcc)).flatten().next();
    let size = size.and_then(|size| usize::try_from(size).ok()).expect("a small file");
    while !file.read_step(&state.mvcc, size, &mut bytes) {}
    chunked("POST /raft/snapshot HTTP/1.1", &[&framed(message), &bytes])
}

impl Dialer for Responses {
    fn dial<'a>(&'a self, _: &'a str) -> LocalFuture<'a, io::Result<Rc<dyn Transport>>> {
        Box::pin(async { Ok(Rc::new(Connection::new(Some(self.clone()))) as Rc<dyn Transport>) })
    }
}

impl Connection {
    fn new(responses: Option<Responses>) -> Connection {
        Connection { unread: RefCell::default(), responses: RefCell::new(responses) }
    }
}

impl Transport for Connection {
    fn read(&self, mut into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)> {
        let unread = self.unread.take();
        into.extend(&unread);
        Box::pin(std::future::ready((Ok(unread.len()), into)))
    }

    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>> {
        if let Some(Responses(queue)) = self.responses.take() {
            self.unread.replace(match Greeting::parse(&buffers[0]) {
                Greeting::Foreign => queue.borrow_mut().pop_front().unwrap_or_default(),
                _ => b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec(),
            });
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn shutdown(&self) {}
}

/// The seed corpus: entries, Raft's messages and the other routes, each for both roles.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let changes = [change(3, 5, ""), change(0, 5, r#","isPromote":true"#), change(1, 5, "")];
    // A password in clear text would stop the member.
    let is_clear = |request: &Proto| request.0.ends_with(b"secret");
    let hashed = || bytes(1100, bytes(1, "root").bytes(4, "aGFzaA=="));
    let entries = requests().into_iter().map(|it| if is_clear(&it) { hashed() } else { it });
    let entries = entries.map(|request| (REQUEST, request.0));
    let entries = entries.chain(changes.map(|change| (CHANGE, change.0)));
    let heartbeat = message(8, 5).number(8, START.0).bytes(12, "12345678");
    let snapshot = message(7, 5).bytes(9, bytes(2, number(2, 9).number(3, 4)));
    let raft = vec![
        (MESSAGE, message(4, 3).number(6, START.0).0),
        (MESSAGE, message(15, 0).bytes(7, bytes(4, "12345678")).0),
        (MESSAGE, message(17, 5).number(5, 4).number(6, 9).0),
        (MESSAGE, message(5, 5).number(5, 4).number(6, 9).0),
        (STREAM, [framed(b"\x08\x08"), framed(&heartbeat.0)].concat()),
        (SNAPSHOT, snapshot.0),
        (MESSAGE, message(14, 5).0),
    ];
    let routes = vec![
        (REQUEST, bytes(8, number(1, 60).number(2, 7)).0),
        (RAW, [post("/leases", &number(1, 7).0), post("/members/promote/2", &[])].concat()),
        (RAW, post("/leases/internal", &bytes(1, number(1, 7).number(2, 1)).0)),
        (
            RAW,
            format!("GET /raft/stream/message/2 HTTP/1.1\r\n{FIELDS}X-Raft-To: 1\r\n\r\n").into(),
        ),
        (RAW, chunked("POST /raft HTTP/1.1", &[&heartbeat.0])),
        (RESPONSE, format!("HTTP/1.1 404 \r\n{FIELDS}Content-Length: 1\r\n\r\nx").into()),
    ];
    let seed = |role: u8, steps: &[(u8, Vec<u8>)]| {
        let mut out = vec![role];
        for (kind, data) in steps {
            out.push(*kind);
            put_long_slice(&mut out, data);
        }
        out
    };
    [entries.collect(), raft, routes].iter().flat_map(|it| [seed(0, it), seed(1, it)]).collect()
}

/// The tokens of HTTP that no seed has, and those of etcd's JSON.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let words =
        ["Connection: close\r\n", "X-Ringbolt: 1\r\n", "/raft/stream/msgapp/", "410", "204", "3.6"];
    words.map(Vec::from).into_iter().chain(crate::etcd_log::words()).collect()
}
