//! `--cpus`, and calls from another shard than the home shard, on the built binary.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_io::threads::allowed_cpus;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use ringbolt_proto::method::Name;
use ringbolt_server::config::cpu_list;

use crate::support::{Call, Harness, Server};

/// The name and the allowed CPUs of each thread, as the kernel reports them. An io_uring worker is
/// named after its owner.
fn threads(server: &Server) -> Vec<(String, String)> {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the process exists");
    let statuses =
        tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("status")).ok());
    let field = |status: &str, name: &str| {
        status.lines().find_map(|line| line.strip_prefix(name)).expect(name).trim().to_owned()
    };
    let statuses: Vec<String> = statuses.collect();
    let name = |status: &str| {
        let own = field(status, "Name:");
        let is_owner = |other: &&String| own == format!("iou-wrk-{}", field(other, "Pid:"));
        let owner = statuses.iter().find(is_owner);
        owner.map_or(own.clone(), |owner| format!("worker of {}", field(owner, "Name:")))
    };
    statuses.iter().map(|status| (name(status), field(status, "Cpus_allowed_list:"))).collect()
}

/// Waits until the shards have `shards` and all other threads have `others`, a shard's workers
/// without its CPU. A new thread sets its own CPUs, so it can differ for a moment.
fn expect_cpus(server: &Server, shards: &[usize], others: &[usize]) -> Vec<String> {
    let cpu = |index: &str| shards[index.parse::<usize>().expect("an index")];
    let expected = |name: &str| match name.split_once("shard-") {
        Some(("", index)) => cpu(index).to_string(),
        Some((_, index)) if others.len() > 1 => {
            let rest = others.iter().copied().filter(|other| *other != cpu(index));
            cpu_list::format(&rest.collect::<Vec<_>>())
        }
        _ => cpu_list::format(others),
    };
    for _ in 0..100 {
        let threads = threads(server);
        if threads.iter().all(|(name, cpus)| *cpus == expected(name)) {
            let names: Vec<String> = threads.into_iter().map(|(name, _)| name).collect();
            assert_eq!(
                names.iter().filter(|name| name.starts_with("shard-")).count(),
                shards.len()
            );
            return names;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("expected {shards:?} and {others:?}: {:?}", threads(server));
}

/// The threads that a shard starts, for its files and in the kernel, do not inherit its CPU.
#[test]
fn only_the_shards_are_pinned() {
    let allowed = allowed_cpus().expect("the test's CPUs");
    let (last, rest) = allowed.split_last().expect("a CPU");
    for engine in ["auto", "epoll"] {
        let harness = Harness::new(&format!("cpus-{engine}"));
        let server = harness.start(&[&format!("--cpus={last}"), &format!("--io-engine={engine}")]);
        server.put("key", "value");
        let names = expect_cpus(&server, &[*last], if rest.is_empty() { &allowed } else { rest });
        assert!(names.iter().any(|name| name == "log"), "it starts before the pinning: {names:?}");
        let is_helper = |name: &String| name.starts_with("ringbolt-") && name != "ringbolt-purge";
        assert!(names.iter().any(is_helper), "the shard has started a thread: {names:?}");
    }
}

/// The list is used in its order, repeats for further shards, and sets their default number.
#[test]
fn shards_follow_the_list() {
    let allowed = allowed_cpus().expect("the test's CPUs");
    let listed: Vec<usize> = allowed.iter().rev().take(2).copied().collect();
    let others = if allowed.len() > 2 { &allowed[..allowed.len() - 2] } else { &allowed };
    let harness = Harness::new("cpus-list");
    for (flag, count) in [("--shards=0", listed.len()), ("--shards=3", 3)] {
        let mut launcher = harness.program();
        launcher.env("RINGBOLT_CPUS", cpu_list::format(&listed));
        let mut server = harness.spawn_with(launcher, &["--fsync=memory", flag]);
        assert!(server.read_until("successfully notified init daemon"));
        let shards: Vec<usize> = listed.iter().copied().cycle().take(count).collect();
        expect_cpus(&server, &shards, others);
        let line = server.line("pinning shards to CPUs").expect("a log line");
        assert_eq!(line["shard-cpus"], cpu_list::format(&shards));
    }
}

/// The start and `config check` name the allowed CPUs and the one that is not, and write nothing.
#[test]
fn a_cpu_that_is_not_allowed_is_refused() {
    let allowed = allowed_cpus().expect("the test's CPUs");
    let other = (0..).find(|cpu| !allowed.contains(cpu)).expect("a free number");
    let (harness, flag) = (Harness::new("cpus-refused"), format!("--cpus={},{other}", allowed[0]));
    let cause = format!("may run on CPUs {}, but not on {other}; ", cpu_list::format(&allowed));
    assert!(harness.fail(&[&flag])["error"].as_str().expect("a text").contains(&cause));
    let check = harness.program().args(["config", "check", &flag]).output().expect("it runs");
    assert_eq!(check.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&check.stderr).contains(&cause));
    assert_eq!(harness.tree(), []);
}

/// KV requests with a part of the error that each gets, if any. Some cross shards decoded and some
/// as bytes, and so do their responses.
fn kv_requests() -> Vec<(Name, Vec<u8>, &'static str)> {
    let put = |key: &'static str, size| PutRequest {
        key: key.into(),
        value: vec![b'v'; size].into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    let get = |key: &'static str| RangeRequest { key: key.into(), ..RangeRequest::default() };
    let txn = |requests: Vec<Request>| {
        let success = requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
        TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
    };
    let (write, read) = (Request::RequestPut(put("a", 3)), Request::RequestRange(get("a")));
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: true };
    vec![
        (Name::Put, put("a", 1).encode_to_vec(), ""),
        (Name::Put, put("a", 2).encode_to_vec(), ""),
        (Name::Put, put("", 1).encode_to_vec(), "key is not provided"),
        (Name::Put, put("b", 5000).encode_to_vec(), "request is too large"),
        (Name::Put, PutRequest { lease: 9, ..put("b", 1) }.encode_to_vec(), "lease not found"),
        (Name::Put, vec![0xff], "invalid wire-format"),
        (Name::Range, get("a").encode_to_vec(), ""),
        (Name::Range, get("").encode_to_vec(), "key is not provided"),
        (Name::Range, RangeRequest { revision: 2, ..get("a") }.encode_to_vec(), ""),
        (Name::Txn, txn(vec![write.clone(), read.clone()]), ""),
        (Name::Txn, txn(vec![read.clone()]), ""),
        (Name::Txn, txn(vec![read.clone(); 40]), ""),
        (Name::Txn, txn(vec![read; 41]), "too many operations"),
        (Name::Txn, txn(vec![write.clone(), write]), "duplicate key"),
        (Name::DeleteRange, delete.encode_to_vec(), ""),
    ]
}

/// With no connection on the home shard, every response, error and call counter is the same.
#[test]
fn relayed_calls_equal_local_ones() {
    let run = |shards: &str, connections_home: usize| {
        let harness = Harness::new(&format!("relayed{shards}"));
        let limits = ["--max-txn-ops=40", "--max-request-bytes=4096", "--fsync=unsafe-no-fsync"];
        let placement = [shards, "--home-connections=0", "--dedicated-home-shard"];
        let server = harness.start(&[limits, placement].concat());
        let _idle = [server.connect(), server.connect()];
        let home = format!("ringbolt_connections{{place=\"home\"}} {connections_home}\n");
        assert!(server.metrics().contains(&home), "{home}");
        let call = |(method, request, error): (Name, Vec<u8>, &str)| {
            let response = Call::start(server.connect(), method, None, &request).response();
            let is_expected = |text: &String| !error.is_empty() && text.contains(error);
            assert!(
                response.as_ref().map_or_else(is_expected, |_| error.is_empty()),
                "{response:?}"
            );
            response
        };
        let responses: Vec<Result<Bytes, String>> = kv_requests().into_iter().map(call).collect();
        let prefixes = ["grpc_server_", "etcd_network_client_", "etcd_mvcc_put", "etcd_mvcc_range"];
        let is_counter = |line: &&str| prefixes.iter().any(|prefix| line.starts_with(prefix));
        let counters: Vec<_> =
            server.metrics().lines().filter(is_counter).map(String::from).collect();
        assert!(counters.iter().any(|line| line == "etcd_mvcc_put_total 3"), "{counters:?}");
        (responses, counters)
    };
    assert_eq!(run("--shards=1", 3), run("--shards=2", 0));
}

/// Under the kernel's setting `always`, each thread would take several huge pages.
#[test]
fn huge_pages_are_off() {
    let harness = Harness::new("huge-pages");
    let server = harness.start(&["--fsync=memory"]);
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}
