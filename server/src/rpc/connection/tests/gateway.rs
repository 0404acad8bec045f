//! The JSON gateway of a complete member: streams, disconnects and backpressure. GW1 to GW4 are the
//! invariants of `gateway/mod.rs`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_io::{Address, Io, Stream};
use serde_json::{Value, json};

use super::client::Client;
use super::golden::{accept, config, member_context, settings};
use super::{MESSAGE_BYTES_MAX, PORT};
use crate::api::gateway::limits::{READ_TIME_MAX, SLICE_BYTES, TEXT_EXPANSION_MAX};
use crate::api::web::{Handler, HttpServer, Policy};
use crate::budget::{BudgetShare, Charge, Owner};
use crate::codec::http::{Request, Response};
use crate::codec::http2::frame::kind;
use crate::limits::{HTTP_CALLS_MAX, STREAM_WINDOW_BYTES, WATCH_QUEUE_BYTES};

const SECOND: Duration = Duration::from_secs(1);
const WATCH: &str = r#"{"create_request":{"key":"AA==","range_end":"AA=="}}"#;
const ALL: &str = r#"{"key":"AA==","range_end":"AA=="}"#;
/// The base64 size of a large value. Its JSON takes more than one slice.
const LARGE: usize = 100_000;
const _: () = assert!(LARGE > SLICE_BYTES);

struct NoRoutes;

impl Handler for NoRoutes {
    async fn handle(&self, _: &Request) -> Response {
        Response::not_found()
    }
}

/// A running member, as its clients reach it.
struct Member {
    io: Io,
    address: Address,
    share: Rc<BudgetShare>,
}

/// Runs `test` against a fresh member. Once its connections are gone, nothing may be charged (GW1).
fn with_gateway(test: impl AsyncFnOnce(&Member) + 'static) {
    let mut world = World::new(3, SimConfig::default());
    let (server, client) = (world.add_machine(), world.add_machine());
    world.make_dir(server, "/data".as_ref());
    let address = world.address(server, PORT);
    let share = Rc::new(RefCell::new(None));
    let (here, opened) = (address.clone(), share.clone());
    world.start(server, |io| {
        let io = io.clone();
        io.clone().spawn("member", async move {
            let mut context = member_context(&io, (config(), settings())).await;
            let policy = Policy { cors: Vec::new(), host_whitelist: Vec::new(), gateway: true };
            context.web = Some(HttpServer::for_clients(&io, Rc::new(NoRoutes), policy, None));
            opened.replace(Some(context.share.clone()));
            accept(&io, &here, context).await;
        });
    });
    world.run_for(5 * SECOND);
    let share: Rc<BudgetShare> = share.take().expect("the member has started");
    let done = Rc::new(Cell::new(false));
    let (finished, charged) = (done.clone(), share.clone());
    world.start(client, |io| {
        let member = Member { io: io.clone(), address, share: charged };
        io.spawn("client", async move {
            test(&member).await;
            finished.set(true);
        });
    });
    assert!(world.run_until(2000 * SECOND, |_| done.get()), "the test did not finish");
    world.run_for(2 * SECOND);
    assert_eq!(share.usage(), [0; 4]);
}

impl Member {
    async fn http1(&self) -> Http1 {
        let stream = self.io.connect(&self.address).await.expect("a server");
        Http1 { stream, received: Vec::new() }
    }

    async fn http2(&self) -> Client {
        let stream = self.io.connect(&self.address).await.expect("a server");
        Client::new(self.io.clone(), stream).handshake()
    }

    /// Writes `count` keys with large values.
    async fn fill(&self, count: usize) {
        let mut client = self.http1().await;
        for index in 0..count {
            let put = json!({"key": format!("k{index:03}"), "value": "A".repeat(LARGE)});
            client.post("kv/put", "", &put.to_string()).await;
            assert_eq!(client.response().await.0, 200);
        }
    }

    async fn settled(&self, owner: Owner) -> usize {
        self.io.sleep(SECOND).await;
        self.share.usage()[owner as usize]
    }
}

/// An HTTP/1.1 client that reads only on demand.
struct Http1 {
    stream: Stream,
    received: Vec<u8>,
}

impl Http1 {
    async fn send(&self, text: &str) {
        self.stream.write(vec![Bytes::from(text.to_owned())]).await.expect("the server reads");
    }

    async fn post(&self, path: &str, fields: &str, body: &str) {
        let fields = format!("Host: h\r\n{fields}Content-Length: {}\r\n", body.len());
        self.send(&format!("POST /v3/{path} HTTP/1.1\r\n{fields}\r\n{body}")).await;
    }

    async fn send_chunk(&self, data: &str) {
        self.send(&format!("{:x}\r\n{data}\r\n", data.len())).await;
    }

    /// Takes the bytes that `size` counts. Returns `None` if the server closes first.
    async fn take(&mut self, size: impl Fn(&[u8]) -> Option<usize>) -> Option<String> {
        loop {
            if let Some(size) = size(&self.received).filter(|size| *size <= self.received.len()) {
                return String::from_utf8(self.received.drain(..size).collect()).ok();
            }
            let (outcome, received) = self.stream.read(std::mem::take(&mut self.received)).await;
            self.received = received;
            outcome.ok().filter(|size| *size > 0)?;
        }
    }

    async fn through(&mut self, end: &str) -> Option<String> {
        let find = |bytes: &[u8]| bytes.windows(end.len()).position(|part| part == end.as_bytes());
        self.take(|bytes| Some(find(bytes)? + end.len())).await
    }

    /// Reads a head, and returns its status and its `Content-Length`.
    async fn head(&mut self) -> (u16, Option<usize>) {
        let head = self.through("\r\n\r\n").await.expect("a head");
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
        (head[9..12].parse().unwrap(), length.map(|length| length.parse().unwrap()))
    }

    async fn chunk(&mut self) -> Option<String> {
        let size = usize::from_str_radix(self.through("\r\n").await?.trim(), 16).unwrap();
        let chunk = self.take(|_| Some(size + 2)).await?;
        Some(chunk.strip_suffix("\r\n").expect("the end of a chunk").to_owned())
    }

    /// Reads a chunk that must be exactly one stream message.
    async fn result(&mut self) -> Value {
        let chunk = self.chunk().await.expect("a chunk");
        assert!(chunk.ends_with("}\n"));
        serde_json::from_str::<Value>(&chunk).unwrap()["result"].take()
    }

    /// Reads a whole response. The body is `None` if it is unfinished.
    async fn response(&mut self) -> (u16, Option<Value>) {
        let (status, length) = self.head().await;
        let body = async {
            if length.is_some() {
                return self.take(|_| length).await;
            }
            let mut body = String::new();
            while let chunk = self.chunk().await?
                && !chunk.is_empty()
            {
                body.push_str(&chunk);
            }
            Some(body)
        };
        (status, body.await.map(|body| serde_json::from_str(&body).unwrap()))
    }
}

/// A watch responds while its request is still open, with one message per chunk however large, and
/// stays open while idle. A disconnect removes its watchers (GW1).
#[test]
fn a_watch_runs_in_both_directions() {
    with_gateway(async |member| {
        let mut watch = member.http1().await;
        watch
            .send("POST /v3/watch HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n")
            .await;
        watch.send_chunk(&WATCH[..9]).await;
        watch.send_chunk(&WATCH[9..]).await;
        assert_eq!(watch.head().await, (200, None));
        assert_eq!(watch.result().await["created"], true);
        member.io.sleep(400 * SECOND).await;
        member.fill(1).await;
        assert_eq!(watch.result().await["events"][0]["kv"]["value"], "A".repeat(LARGE));
        watch.send_chunk(&format!("{WATCH}\n{{\"cancel_request\":{{}}}}")).await;
        assert_eq!(watch.result().await["watch_id"], "1");
        assert_eq!(watch.result().await["canceled"], true);
        assert!(member.settled(Owner::Watchers).await > 0);
    });
}

/// A client that disconnects while it waits for a lock leaves the queue (GW1).
#[test]
fn a_disconnect_cancels_a_waiting_lock() {
    with_gateway(async |member| {
        let (mut holder, waiter) = (member.http1().await, member.http1().await);
        let mut call = async |path, body: &str| {
            member.io.sleep(SECOND).await;
            holder.post(path, "", body).await;
            holder.response().await.1.unwrap()
        };
        call("lease/grant", r#"{"ID":1,"TTL":600}"#).await;
        call("lease/grant", r#"{"ID":2,"TTL":600}"#).await;
        call("lock/lock", r#"{"name":"YQ==","lease":1}"#).await;
        waiter.post("lock/lock", "", r#"{"name":"YQ==","lease":2}"#).await;
        assert_eq!(call("kv/range", ALL).await["count"], "2");
        drop(waiter);
        assert_eq!(call("kv/range", ALL).await["count"], "1");
    });
}

/// Pipelined requests are served in order, also after a stream, an error and an unread body.
#[test]
fn a_connection_is_reused() {
    with_gateway(async |member| {
        let mut client = member.http1().await;
        client.post("lease/keepalive", "", r#"{"ID":7}"#).await;
        client.post("kv/put", "", &format!("{{]{}", " ".repeat(200_000))).await;
        client.post("nope", "", "POST /v3/kv/put HTTP/1.1\r\nHost: h\r\n\r\n").await;
        client.post("kv/put", "", r#"{"key":"YQ=="} ignored"#).await;
        assert_eq!(client.response().await.1.unwrap()["result"]["ID"], "7");
        for status in [400, 404, 200] {
            assert_eq!(client.response().await.0, status);
        }
    });
}

/// A client that does not read holds back the conversion, and still gets all of it later (GW2).
#[test]
fn a_slow_reader_gets_backpressure() {
    with_gateway(async |member| {
        member.fill(20).await;
        let (mut range, mut watch) = (member.http1().await, member.http1().await);
        range.post("kv/range", "", ALL).await;
        watch.post("watch", "", &WATCH.replace("}}", ",\"start_revision\":1}}")).await;
        member.io.sleep(100 * SECOND).await;
        let held = member.settled(Owner::Output).await;
        assert!((2 * SLICE_BYTES..WATCH_QUEUE_BYTES + 10 * LARGE).contains(&held), "{held}");
        let kvs = range.response().await.1.expect("a whole response")["kvs"].take();
        assert_eq!(kvs[19]["value"], "A".repeat(LARGE));
        assert_eq!(watch.head().await.0, 200);
        let mut events = 0;
        while events < 20 {
            events += watch.result().await["events"].as_array().map_or(0, Vec::len);
        }
    });
}

/// With 4/5 of the budget in use, each message is still one chunk with whole revisions (GW4). A
/// client that has stalled in the middle of one does not keep the memory from the others.
#[test]
fn pressure_does_not_split_a_message() {
    with_gateway(async |member| {
        member.fill(20).await;
        let (stalled, mut watch) = (member.http1().await, member.http1().await);
        watch.post("kv/deleterange", "", ALL).await;
        assert_eq!(watch.response().await.0, 200);
        let _others = Charge::new(&member.share, Owner::Output, member.share.bytes() / 5 * 4);
        let create = WATCH.replace("}}", ",\"start_revision\":1,\"prev_kv\":true}}");
        stalled.post("watch", "", &create).await;
        member.io.sleep(5 * SECOND).await;
        watch.post("watch", "", &create).await;
        assert_eq!(watch.head().await.0, 200);
        assert_eq!(watch.result().await["created"], true);
        for count in [1; 20].into_iter().chain([20]) {
            assert_eq!(watch.result().await["events"].as_array().map(Vec::len), Some(count));
        }
    });
}

/// A call that fails in the middle of its message leaves the response unfinished (GW3).
#[test]
fn a_failed_response_is_not_finished() {
    with_gateway(async |member| {
        member.fill(20).await;
        let mut client = member.http1().await;
        client.post("kv/range", "Grpc-Timeout: 5S\r\n", ALL).await;
        member.io.sleep(10 * SECOND).await;
        assert_eq!(client.response().await, (200, None));
    });
}

/// A partial body is charged until it stalls for too long. An oversized one is not kept.
#[test]
fn request_bodies_are_bounded() {
    with_gateway(async |member| {
        let mut client = member.http1().await;
        let start = format!("{{\"key\":\"{}", "A".repeat(LARGE));
        let head = "POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 999999\r\n\r\n";
        client.send(&format!("{head}{start}")).await;
        let sent = member.io.now();
        assert!(member.settled(Owner::Calls).await > LARGE);
        assert_eq!(client.response().await.0, 504);
        assert!(member.io.now().since(sent) >= READ_TIME_MAX);

        let mut client = member.http1().await;
        client.send(&format!("{head}{start}")).await;
        client.send(&"A".repeat(TEXT_EXPANSION_MAX * MESSAGE_BYTES_MAX)).await;
        let (status, body) = client.response().await;
        assert_eq!((status, &body.unwrap()["code"]), (429, &json!(8)));
        assert_eq!(member.settled(Owner::Calls).await, 0);
    });
}

/// Over HTTP/2, many streams run in both directions at once, and a reset cancels one (GW1).
#[test]
fn http2_streams() {
    with_gateway(async |member| {
        let mut client = member.http2().await;
        let streams = || (1..).step_by(2).take(2 * HTTP_CALLS_MAX);
        for stream in streams() {
            client.head(stream, "/v3/watch", &[], false);
            client.payload(stream, WATCH.as_bytes(), false);
        }
        let lines = |client: &Client, stream| {
            let data = client.responses.get(&stream).map_or(&[][..], |response| &response.data);
            data.iter().filter(|byte| **byte == b'\n').count()
        };
        client.until(|client| streams().all(|stream| lines(client, stream) == 1)).await;
        client.payload(1, WATCH.as_bytes(), true);
        client.until(|client| lines(client, 1) == 2).await;
        client.head(101, "/v3beta/kv/put", &[], false);
        client.payload(101, br#"{"key":"YQ=="}"#, true);
        assert_eq!(client.response(101).await.get(":status"), Some("200"));
        client.until(|client| lines(client, 1) == 4).await;
        streams().for_each(|stream| client.frame(kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]));
        client.flush().await;
        assert_eq!(member.settled(Owner::Watchers).await, 0);
    });
}

/// Over HTTP/2, a client that does not read its responses stops getting credit for requests (GW2).
#[test]
fn http2_backpressure_reaches_the_request() {
    with_gateway(async |member| {
        let mut client = member.http2().await;
        client.head(1, "/v3/lease/keepalive", &[], false);
        let requests = r#"{"ID":1}"#.repeat(1000);
        let mut sent = 0;
        for _ in 0..30 {
            let credit = client.responses.get(&1).map_or(0, |response| response.window_increment);
            if sent + 8000 <= STREAM_WINDOW_BYTES + credit {
                client.payload(1, requests.as_bytes(), false);
                sent += 8000;
            }
            member.io.timeout(SECOND, client.until(|_| false)).await;
        }
        assert!((STREAM_WINDOW_BYTES - 8000..3 * STREAM_WINDOW_BYTES).contains(&sent), "{sent}");
        assert_eq!(client.responses[&1].data.len(), 65_535);
        assert!(member.settled(Owner::Output).await < 4 * SLICE_BYTES);
    });
}
