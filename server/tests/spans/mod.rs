//! Distributed tracing on the built binary. The suite `tracing` compares the spans with etcd's, at
//! a real receiver.

mod collector;

use std::io::Write;

use collector::Collector;
use ringbolt_client::{Connection, Endpoint, header_block, method};
use ringbolt_proto::etcdserverpb::PutRequest;
use ringbolt_server::rpc::timing::WRITE_STAGES;

use crate::support::{Harness, Server};

/// The spans of one write.
const SPANS: usize = 1 + WRITE_STAGES.len();

/// Consecutive connections go to different shards. No export times out.
fn start(harness: &Harness, rate: u32) -> Server {
    let mut program = harness.program();
    program.envs([("OTEL_BSP_SCHEDULE_DELAY", "10"), ("OTEL_EXPORTER_OTLP_TIMEOUT", "600000")]);
    program.args(["--enable-distributed-tracing", "--distributed-tracing-address=unix:otlp.sock"]);
    program.arg(format!("--distributed-tracing-sampling-rate={rate}"));
    harness.spawn_with(program, &["--shards=2", "--home-connections=0", "--fsync=memory"]).ready()
}

fn connect(harness: &Harness) -> Connection {
    Connection::open(&Endpoint::Unix(harness.path.join("c.sock"))).expect("the server listens")
}

fn put(connection: &mut Connection, parent: &str) {
    connection.set_metadata([("traceparent", parent)]);
    let put = PutRequest { key: "the-key".into(), value: "hunter2".into(), ..Default::default() };
    connection.request::<()>(method::PUT, &put).expect("a put");
}

fn dropped(server: &Server, reason: &str) -> usize {
    let series = format!("ringbolt_trace_spans_dropped_total{{reason=\"{reason}\"}} ");
    let count = server.metrics().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
    count.expect("the series")
}

/// Each sampled call gets the parent span from its own `traceparent`. The header blocks repeat, so
/// that most of them come from the connection's cache.
#[test]
fn each_sampled_call_is_a_child_of_its_own_parent_on_both_shards() {
    let harness = Harness::new("spans-parents");
    let (collector, _server) = (Collector::new(&harness), start(&harness, 0));
    let mut ids = std::collections::BTreeSet::new();
    for connection in &mut [connect(&harness), connect(&harness)] {
        for id in [1_u64, 1, 2, 1, 2] {
            let parent = |flags| format!("00-{id:032x}-{id:016x}-{flags}");
            for parent in [parent("00"), "0".repeat(9000), parent("01")] {
                put(connection, &parent);
            }
            let spans = collector.take(SPANS);
            let text = format!("{spans:?}");
            assert!(text.contains("the-key") && !text.contains("hunter2"), "{text}");
            assert!(spans.iter().all(|span| span.trace_id == u128::from(id).to_be_bytes()));
            assert!(spans.iter().all(|span| ids.insert(span.span_id.clone())));
            let (call, stages) = spans.split_last().unwrap();
            assert_eq!(call.parent_span_id, id.to_be_bytes());
            let mut end = call.end_time_unix_nano;
            for (stage, name) in stages.iter().zip(WRITE_STAGES).rev() {
                assert_eq!((&*stage.name, stage.end_time_unix_nano), (name, end));
                assert_eq!(stage.parent_span_id, call.span_id);
                end = stage.start_time_unix_nano;
            }
            assert!(call.start_time_unix_nano <= end);
        }
    }
}

#[test]
fn a_failed_export_is_repeated_or_counted_and_logged_once() {
    let harness = Harness::new("spans-failures");
    let (collector, mut server) = (Collector::new(&harness), start(&harness, 1_000_000));
    let next = || {
        server.put("key", "value");
        collector.next()
    };
    let first = next().respond("0", &vec![0; 1 << 20]);
    collector.next().socket.write_all(b"HTTP/1.1 400 Bad Request\r\n").unwrap();
    assert_eq!(collector.take(SPANS), first);
    let (nested_groups, two_rejected) = (vec![0x13; 200_000], [0x0a, 2, 0x08, 2]);
    next().respond("0", &nested_groups);
    next().respond("0", &two_rejected);
    next().respond("16", b"");
    next().respond("0", b"");
    assert_eq!(dropped(&server, "export_failed"), 2 * SPANS + 2);
    server.terminate();
    assert_eq!(server.count("failed to export spans; check the trace collector"), 1);
}

#[test]
fn a_silent_collector_blocks_neither_calls_nor_the_stop() {
    let harness = Harness::new("spans-silent");
    let (collector, mut server) = (Collector::new(&harness), start(&harness, 1_000_000));
    let mut connection = connect(&harness);
    put(&mut connection, "");
    let (_unanswered, mut responses) = (collector.next(), Vec::new());
    for count in 1..=5000 {
        connection.call(&header_block(method::MEMBER_LIST), b"");
        while count % 100 == 0 && responses.len() < count {
            connection.flush().and_then(|()| connection.receive(&mut responses)).unwrap();
        }
    }
    assert!(responses.iter().all(|response| response.error.is_none()));
    assert!(dropped(&server, "queue_full") > 0);
    server.terminate();
    assert_eq!(server.count("the last spans are dropped: the trace collector is too slow"), 1);
}
