//! Generates `docs/reference/metrics.md` from a scrape in which every family has a series.

use ringbolt_engine::MemberId;
use ringbolt_engine::peer::PeerStatus;
use ringbolt_engine::state::State;
use ringbolt_io::{Engine, Executor, make_driver};
use ringbolt_test_support::reference;

use super::*;
use crate::net::tls::CertificateInfo;

/// The title of each section, and the prefixes of its families.
const SECTIONS: [(&str, &[&str]); 3] = [
    ("Ringbolt's own", &["ringbolt_"]),
    ("With etcd's names", &["etcd_"]),
    ("gRPC and the process", &["grpc_server_", "os_", "process_", "promhttp_"]),
];

#[test]
fn reference_is_current() {
    let (driver, _) = make_driver(Engine::Epoll, 0).unwrap();
    executors::observe(0, &Executor::new(driver));
    let alarm = State::no_space_alarm(MemberId(1));
    let text =
        scrape_after(&["--metrics=extensive"], Some(alarm), use_everything) + &of_a_cluster();
    let (families, mut page) = (types(&text), String::new());
    let has_section = |name: &str| SECTIONS.iter().any(|(_, prefixes)| begins(name, prefixes));
    assert_eq!(families.keys().find(|name| !has_section(name)), None);
    let source = source();
    let literals = source.split('"').filter(|literal| has_section(literal));
    let missing = Vec::from_iter(literals.filter(|name| !families.contains_key(name)));
    assert!(missing.is_empty(), "this test must give a series to {missing:?}");
    for (title, prefixes) in SECTIONS {
        page += &format!("\n## {title}\n{}", reference::metrics(&text, |it| begins(it, prefixes)));
    }
    reference::assert_current("metrics.md", &page);
}

fn begins(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The source code that writes the metrics. A family that has no series in the scrape can be found
/// only there.
fn source() -> String {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/api/metrics"));
    let paths = folder.unwrap().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.is_file() && !path.ends_with("tests.rs"));
    let texts = files.map(|path| std::fs::read_to_string(path).unwrap());
    texts.map(|text| text.split("mod tests {").take(1).collect::<String>()).collect()
}

fn use_everything(metrics: &Rc<Metrics>) {
    let method = METHODS.iter().find(|method| method.method == "Range").unwrap();
    metrics.rpcs.observe(&CallEvent::Started { method, client_version: None });
    metrics.rpcs.observe(&CallEvent::Ended { method, code: Code::Ok, took: Duration::ZERO });
    metrics.count_check("readyz", "non_learner", true);
    metrics.refused_promotions.borrow_mut().insert(promotion_label(Reason::MemberNotFound), 1);
    metrics.set_limits_source(Box::new(|| {
        let (prefix, maxima, refused) = ("/".to_owned(), [Some(1); _], [0; _]);
        vec![LimitUse { prefix, maxima, keys: 0, bytes: 0, history_bytes: 0, writes: 0, refused }]
    }));
}

/// The families that need a peer, a certificate or another keyspace.
fn of_a_cluster() -> String {
    let (peers, mut out, id) = (PeerMetrics::default(), text::Exposition::default(), MemberId(2));
    for timing in [Timing::RoundTrip, Timing::SnapshotSend, Timing::SnapshotReceive] {
        peers.observe(id, timing, 0, Duration::ZERO);
    }
    let peer = PeerStatus { id, lag: Some(0), ..PeerStatus::default() };
    peers.write(&mut out, MemberId(1), &[peer]);
    let certificate = CertificateInfo {
        flag: "cert-file",
        file: "server.crt".into(),
        subject: "server".to_owned(),
        serial: "1".to_owned(),
        not_before: 0,
        not_after: 0,
        unsupported_key: None,
    };
    certificates::write(&mut out, &[certificate]);
    problems::write_keyspaces(&mut out, &[("events".to_owned(), "it has no leader")]);
    out.text()
}
