//! Non-blocking connections to a target, served by one thread. No call on a pool waits for a
//! server, so a stalled server cannot delay the client's schedule.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use prost::Message;
use ringbolt_proto::etcdserverpb::AuthenticateResponse;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{current_timer_slack, set_current_timer_slack};

use super::guard;
use crate::client::{
    Code, Connection, Endpoint, Response, Status, Target, Token, header_block, method,
};
use crate::limits::{HOUSEKEEPING_CALLS, POLL_TIME_MAX, RESPONSE_S_MAX, UNSENT_BYTES_MAX};

/// Connections and their calls. Each call carries a tag `T`, which comes back with its reply.
pub struct Pool<T> {
    target: Target,
    /// The advice to add to the error about an endpoint that has stalled.
    advice: &'static str,
    poller: OwnedFd,
    /// The events of the last wait that have not been handled.
    ready: VecDeque<epoll::Event>,
    /// The maximum number of epoll events from `ready` that one poll handles.
    reads_max: usize,
    links: Vec<Link<T>>,
    /// The links that have something to write.
    dirty: Vec<usize>,
    /// One for each of the target's endpoints.
    loads: Vec<Load>,
    meter: guard::Meter,
    /// The calls, with their connections, that the guard holds back until all others are answered.
    held: VecDeque<(usize, &'static str, Vec<u8>, T)>,
    token: Token,
    is_renewing_token: bool,
    /// When a connection last received bytes, even of an incomplete response.
    pub last_input: Instant,
    responses: Vec<Response>,
    scratch: Vec<u8>,
    _timers: PreciseTimers,
}

/// The result of a unary call, a message of a stream, or the end of a stream.
pub struct Reply<T> {
    /// The tag of the call or stream.
    pub tag: T,
    /// The number of its connection.
    pub connection: usize,
    /// When it was read from the socket.
    pub received: Instant,
    /// The message. The end of a stream is always an error.
    pub result: Result<Bytes, Status>,
}

/// An open stream.
#[derive(Clone, Copy, Debug)]
pub struct Stream {
    connection: usize,
    id: u32,
}

struct Link<T> {
    connection: Connection,
    pending: HashMap<u32, Pending<T>>,
    /// Calls beyond the server's limit on concurrent streams.
    queued: VecDeque<(&'static str, Vec<u8>, T)>,
    /// Unanswered unary calls, the queued ones included.
    calls: usize,
    is_dirty: bool,
    /// True while the socket takes no more bytes.
    is_blocked: bool,
}

/// Holds the thread's previous timer slack, and restores it: a server that the thread starts later
/// would inherit the lower one.
pub struct PreciseTimers(Option<NonZeroU64>);

#[derive(Clone, Copy)]
enum Pending<T> {
    Call(T),
    Stream(T),
    Token,
}

/// The unanswered calls to one endpoint.
#[derive(Clone, Copy)]
struct Load {
    calls: usize,
    /// When the endpoint last sent something while calls were waiting, or last had no calls. A
    /// stall is measured from here.
    progress: Instant,
}

impl<T: Copy> Pool<T> {
    /// Opens connections to the target's endpoints in turn. Use the pool on this thread only.
    pub fn open(target: &Target, connections: usize) -> io::Result<Pool<T>> {
        // Raise the open-file limit. If that fails, fewer connections can be opened.
        let files = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files });
        let connections = (0..connections).map(|index| target.connect(index));
        let mut pool =
            Pool::new(target.clone(), "check the server, or raise --timeout", connections)?;
        if let Some(token) = target.token() {
            pool.set_token(token);
        }
        Ok(pool)
    }

    /// Like [`Pool::open`], for a command without the flags of a target.
    pub fn dial(endpoints: &[Endpoint], connections: usize) -> io::Result<Pool<T>> {
        Pool::adopt(endpoints, endpoints.iter().cycle().take(connections).map(Connection::open))
    }

    /// Like [`Pool::dial`], with connections that the caller has opened and prepared.
    pub fn adopt(
        endpoints: &[Endpoint],
        connections: impl IntoIterator<Item = io::Result<Connection>>,
    ) -> io::Result<Pool<T>> {
        let mut target = Target::plain(endpoints.to_vec());
        target.timeout = Duration::from_secs(RESPONSE_S_MAX);
        Pool::new(target, "check the server", connections)
    }

    /// Replaces the time after which a server that answers nothing counts as stalled.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.target.timeout = timeout;
    }

    fn new(
        target: Target,
        advice: &'static str,
        connections: impl IntoIterator<Item = io::Result<Connection>>,
    ) -> io::Result<Pool<T>> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut links = Vec::new();
        for (index, connection) in (0..).zip(connections) {
            let mut connection = connection?;
            connection.set_nonblocking()?;
            epoll::add(&poller, &connection, EventData::new_u64(index), EventFlags::IN)?;
            links.push(Link {
                connection,
                pending: HashMap::new(),
                queued: VecDeque::new(),
                calls: 0,
                is_dirty: false,
                is_blocked: false,
            });
        }
        Ok(Pool {
            loads: vec![Load { calls: 0, progress: Instant::now() }; target.endpoints.len()],
            target,
            advice,
            poller,
            ready: VecDeque::new(),
            reads_max: usize::MAX,
            links,
            dirty: Vec::new(),
            meter: guard::Meter::default(),
            held: VecDeque::new(),
            token: Token::default(),
            is_renewing_token: false,
            last_input: Instant::now(),
            responses: Vec::new(),
            scratch: Vec::new(),
            _timers: PreciseTimers::begin(),
        })
    }

    /// Returns the servers at the other end.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the number of connections.
    pub fn connections(&self) -> usize {
        self.links.len()
    }

    /// Returns the number of unanswered unary calls.
    pub fn calls(&self) -> usize {
        self.loads.iter().map(|load| load.calls).sum()
    }

    /// Spares the client from assembling the responses of unary calls. The replies then have
    /// truncated messages.
    pub fn discard_responses(&mut self) {
        self.links.iter_mut().for_each(|link| link.connection.truncate_responses());
    }

    /// Makes each poll read one connection. The server then works on that connection's next
    /// requests while the client reads the others.
    pub fn read_one_at_a_time(&mut self) {
        self.reads_max = 1;
    }

    /// Returns false if another call would only add to what waits in the client, or if the guard
    /// has paused or stopped the run.
    pub fn has_room(&self, connection: usize) -> bool {
        let link = &self.links[connection];
        link.pending.len() < link.connection.streams_max()
            && link.connection.unsent_bytes() <= UNSENT_BYTES_MAX / self.links.len()
            && self.held.is_empty()
            && !guard::has_stopped()
    }

    /// Queues a unary call, which the next [`Pool::poll`] sends. The caller limits their number.
    /// A RangeStream has a reply for each chunk, and then an empty one or an error.
    pub fn call(&mut self, connection: usize, path: &'static str, message: &[u8], tag: T) {
        let (sent, endpoint) = (self.calls() - self.held.len(), connection % self.loads.len());
        let load = &mut self.loads[endpoint];
        if load.calls == 0 {
            load.progress = Instant::now();
        }
        load.calls += 1;
        self.links[connection].calls += 1;
        // A call that the guard refuses stays held. It counts as unanswered, so the caller waits
        // for it and then finds that the run has stopped.
        if self.held.is_empty() && self.meter.charge(path, message, sent).unwrap_or(false) {
            self.submit(connection, path, message, tag);
        } else {
            self.held.push_back((connection, path, message.to_vec(), tag));
        }
    }

    fn submit(&mut self, connection: usize, path: &'static str, message: &[u8], tag: T) {
        let link = &mut self.links[connection];
        if link.pending.len() >= link.connection.streams_max() {
            return link.queued.push_back((path, message.to_vec(), tag));
        }
        link.call(path, message, tag, &mut self.scratch);
        self.mark_dirty(connection);
    }

    /// Sends as many of the held calls as the guard admits.
    fn release(&mut self) {
        let (meter, mut admitted) = (&mut self.meter, Vec::new());
        while let Some(call) = self.held.pop_front_if(|(_, path, message, _)| {
            meter.charge(path, message, admitted.len()).unwrap_or(false)
        }) {
            admitted.push(call);
        }
        // The wait for the guard is no stall of a server.
        self.loads.iter_mut().for_each(|load| load.progress = Instant::now());
        for (connection, path, message, tag) in admitted {
            self.submit(connection, path, &message, tag);
        }
    }

    /// Opens a stream in both directions. Each message from the server becomes a reply.
    pub fn open_stream(&mut self, connection: usize, path: &str, tag: T) -> Stream {
        let link = &mut self.links[connection];
        let id = link.connection.open_stream(&header_block(path));
        link.connection.stream_responses_of(id);
        link.pending.insert(id, Pending::Stream(tag));
        self.mark_dirty(connection);
        Stream { connection, id }
    }

    /// Queues a message on a stream, unless the stream has ended.
    pub fn send(&mut self, stream: Stream, message: &[u8]) {
        let link = &mut self.links[stream.connection];
        if link.pending.contains_key(&stream.id) {
            link.connection.send_message(stream.id, message);
            self.mark_dirty(stream.connection);
        }
    }

    /// Sends what is queued, and appends the replies that have arrived. Waits for one until
    /// `until`, but at most `POLL_TIME_MAX`. After an error, the pool is of no further use: a
    /// connection has ended, or an endpoint has stalled.
    pub fn poll(&mut self, until: Instant, replies: &mut Vec<Reply<T>>) -> io::Result<()> {
        if self.token.is_due() && self.has_room(0) {
            self.renew_token(0);
        }
        if !self.held.is_empty() && self.held.len() == self.calls() && !guard::has_stopped() {
            self.release();
        }
        while let Some(index) = self.dirty.pop() {
            self.flush(index).map_err(|error| self.lost(index, &error))?;
        }
        if self.ready.is_empty() {
            match self.wait(until) {
                Err(Errno::INTR) => return Ok(()),
                result => result?,
            }
        }
        for _ in 0..self.reads_max {
            let Some(event) = self.ready.pop_front() else { break };
            let index = usize::try_from(event.data.u64()).expect("the event data is an index");
            if { event.flags } != EventFlags::OUT {
                let result = self.receive(index, replies);
                if let Some(error) = result.err().filter(|it| it.kind() != ErrorKind::WouldBlock) {
                    return Err(self.lost(index, &error));
                }
            }
            // A read may have opened a flow-control window, or may need an acknowledgement.
            self.mark_dirty(index);
        }
        self.check_for_stall()
    }

    /// Forgets the calls that the guard holds back. They were never sent, so they have not failed.
    pub fn withdraw_held(&mut self) {
        for (connection, ..) in self.held.drain(..) {
            let endpoint = connection % self.loads.len();
            self.loads[endpoint].calls -= 1;
            self.links[connection].calls -= 1;
        }
    }

    /// Forgets the unanswered unary calls, and returns their tags. Streams stay open.
    pub fn abandon(&mut self) -> Vec<T> {
        let mut tags = Vec::from_iter(self.held.drain(..).map(|(.., tag)| tag));
        for link in &mut self.links {
            tags.extend(link.queued.drain(..).map(|(_, _, tag)| tag));
            let is_call = |_: &u32, pending: &mut Pending<T>| matches!(pending, Pending::Call(_));
            for (_, pending) in link.pending.extract_if(is_call) {
                if let Pending::Call(tag) = pending {
                    tags.push(tag);
                }
            }
            link.calls = 0;
        }
        self.loads.iter_mut().for_each(|load| load.calls = 0);
        tags
    }

    /// The timeout of `epoll_wait` has only milliseconds, so a short wait takes a `ppoll` too.
    fn wait(&mut self, until: Instant) -> rustix::io::Result<()> {
        const NONE: epoll::Event =
            epoll::Event { flags: EventFlags::empty(), data: EventData::new_u64(0) };
        let timespec = |time| Timespec::try_from(time).expect("a short time");
        let mut time = until.saturating_duration_since(Instant::now()).min(POLL_TIME_MAX);
        if time > Duration::from_millis(3) {
            time -= Duration::from_millis(2);
        } else if !time.is_zero() {
            if poll(&mut [PollFd::new(&self.poller, PollFlags::IN)], Some(&timespec(time)))? == 0 {
                return Ok(());
            }
            time = Duration::ZERO;
        }
        let mut events = [NONE; 256];
        let count = epoll::wait(&self.poller, &mut events, Some(&timespec(time)))?;
        self.ready.extend(&events[..count]);
        Ok(())
    }

    fn mark_dirty(&mut self, index: usize) {
        if !std::mem::replace(&mut self.links[index].is_dirty, true) {
            self.dirty.push(index);
        }
    }

    fn flush(&mut self, index: usize) -> io::Result<()> {
        let link = &mut self.links[index];
        link.is_dirty = false;
        while link.pending.len() < link.connection.streams_max()
            && let Some((path, message, tag)) = link.queued.pop_front()
        {
            link.call(path, &message, tag, &mut self.scratch);
        }
        let is_blocked = match link.connection.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => true,
            result => result.map(|()| false)?,
        };
        if std::mem::replace(&mut link.is_blocked, is_blocked) != is_blocked {
            let flags = if is_blocked { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
            epoll::modify(&self.poller, &link.connection, EventData::new_u64(index as u64), flags)?;
        }
        Ok(())
    }

    fn receive(&mut self, connection: usize, replies: &mut Vec<Reply<T>>) -> io::Result<()> {
        let endpoint = connection % self.loads.len();
        let (link, load) = (&mut self.links[connection], &mut self.loads[endpoint]);
        // Handle the responses before the error, because those that precede a GOAWAY are valid.
        let result = link.connection.receive(&mut self.responses);
        let received = Instant::now();
        self.last_input = received;
        if link.calls > 0 {
            load.progress = received;
        }
        let (mut is_token_refused, mut renewal) = (false, None);
        for Response { stream, message, error, is_last } in self.responses.drain(..) {
            let pending = if is_last {
                link.pending.remove(&stream)
            } else {
                link.pending.get(&stream).copied()
            };
            is_token_refused |= error.as_ref().is_some_and(|one| one.code == Code::Unauthenticated);
            let result = error.map_or_else(|| Ok(Bytes::from(message)), Err);
            let (tag, result) = match pending {
                Some(Pending::Call(tag)) if is_last => {
                    (load.calls, link.calls) = (load.calls - 1, link.calls - 1);
                    (tag, result)
                }
                Some(Pending::Stream(tag)) if is_last => (
                    tag,
                    result.and(Err(Status::new(Code::Unavailable, "the server ended the stream"))),
                ),
                Some(Pending::Call(tag) | Pending::Stream(tag)) => (tag, result),
                Some(Pending::Token) => {
                    renewal = Some(result);
                    continue;
                }
                None => continue,
            };
            replies.push(Reply { tag, connection, received, result });
        }
        if let Some(renewal) = renewal {
            self.take_token(renewal);
        } else if is_token_refused {
            self.renew_token(connection);
        }
        result
    }

    /// Sends a request for a new token. Other calls go on with the old token meanwhile, and any
    /// that are refused count as failures.
    fn renew_token(&mut self, index: usize) {
        self.token.renew_at = None;
        let Some(user) = self.target.expire_token().filter(|_| !self.is_renewing_token) else {
            return;
        };
        let link = &mut self.links[index];
        link.connection.set_token("");
        let stream =
            link.connection.call(&header_block(method::AUTHENTICATE), &user.encode_to_vec());
        link.connection.keep_response_of(stream);
        link.connection.set_token(&self.token.text);
        link.pending.insert(stream, Pending::Token);
        self.mark_dirty(index);
        self.is_renewing_token = true;
    }

    fn take_token(&mut self, result: Result<Bytes, Status>) {
        self.is_renewing_token = false;
        if let Some(response) =
            result.ok().and_then(|bytes| AuthenticateResponse::decode(bytes).ok())
        {
            self.set_token(Token::new(response.token));
        }
    }

    fn set_token(&mut self, token: Token) {
        self.links.iter_mut().for_each(|link| link.connection.set_token(&token.text));
        self.token = token;
    }

    fn check_for_stall(&self) -> io::Result<()> {
        let (now, timeout) = (Instant::now(), self.target.timeout);
        let is_stalled = |load: &Load| load.calls > 0 && now - load.progress > timeout;
        let Some(index) = self.loads.iter().position(is_stalled) else { return Ok(()) };
        let text = format!(
            "{} has not responded for {timeout:?}; {}",
            self.target.endpoint(index),
            self.advice
        );
        Err(io::Error::new(ErrorKind::TimedOut, text))
    }

    fn lost(&self, index: usize, error: &io::Error) -> io::Error {
        let endpoint = self.target.endpoint(index);
        io::Error::other(format!(
            "lost the connection to {endpoint}: {error}; see the server's log"
        ))
    }
}

impl Pool<()> {
    /// Makes all the calls on the first connection, at most `calls_max` at a time, and passes on
    /// each result.
    pub fn call_all(
        mut self,
        path: &'static str,
        calls_max: usize,
        requests: impl Iterator<Item = Vec<u8>>,
        mut on_result: impl FnMut(Result<Bytes, Status>) -> io::Result<()>,
    ) -> io::Result<()> {
        assert!(calls_max > 0);
        let (mut requests, mut replies) = (requests.peekable(), Vec::new());
        while requests.peek().is_some() || self.calls() > 0 {
            for request in requests.by_ref().take(calls_max - self.calls()) {
                self.call(0, path, &request, ());
            }
            self.poll(Instant::now() + POLL_TIME_MAX, &mut replies)?;
            replies.drain(..).try_for_each(|reply| on_result(reply.result))?;
        }
        Ok(())
    }
}

/// Runs [`Pool::call_all`] on a new connection, with few enough calls for a server in production.
pub fn call_all(
    target: &Target,
    path: &'static str,
    requests: impl Iterator<Item = Vec<u8>>,
    on_result: impl FnMut(Result<Bytes, Status>) -> io::Result<()>,
) -> io::Result<()> {
    Pool::open(target, 1)?.call_all(path, HOUSEKEEPING_CALLS, requests, on_result)
}

impl<T> Link<T> {
    fn call(&mut self, path: &str, message: &[u8], tag: T, scratch: &mut Vec<u8>) {
        let stream = self.connection.call_method(path, message, scratch);
        if path == method::RANGE_STREAM {
            self.connection.stream_responses_of(stream);
        }
        self.pending.insert(stream, Pending::Call(tag));
    }
}

impl PreciseTimers {
    /// Lowers the thread's timer slack to the minimum. If that fails, sleeps are only less precise.
    pub fn begin() -> PreciseTimers {
        let previous = current_timer_slack().ok().and_then(NonZeroU64::new);
        let _ = set_current_timer_slack(Some(NonZeroU64::MIN));
        PreciseTimers(previous)
    }
}

impl Drop for PreciseTimers {
    fn drop(&mut self) {
        let _ = set_current_timer_slack(self.0);
    }
}
