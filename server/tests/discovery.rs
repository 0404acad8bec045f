//! v3 discovery, with the built binary as the discovery service.

use ringbolt_server::cluster::discovery::initial_members;
use ringbolt_server::config::{self, Input, Outcome};
use ringbolt_server::net::tls::Tls;
use ringbolt_server::process::reload::Reloader;

use crate::support::Harness;
use crate::support::tls::{Ca, SERVER_FLAGS};

type Members = Vec<(String, Vec<String>)>;

/// Runs discovery for a member that advertises `host`. The first endpoint has no server.
fn discover(harness: &Harness, name: &str, host: &str, more: &[&str]) -> Result<Members, String> {
    let root = harness.path.display();
    let mut arguments = vec![
        "etcd".to_owned(),
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls=http://{host}:2380"),
        format!("--discovery-endpoints=unix://{root}/none.sock,unix://{root}/c.sock"),
        "--discovery-token=t".to_owned(),
    ];
    arguments.extend(more.iter().map(|flag| (*flag).to_owned()));
    let Outcome::Run(config, _) = config::load(&Input {
        arguments: &arguments,
        environment: &[],
        read_file: &|_| Err("no such file or directory".to_owned()),
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    }) else {
        panic!("invalid flags: {arguments:?}");
    };
    assert_eq!(config.cluster.initial_cluster_token, "t");
    initial_members(&config, &Tls::load(&config, &Reloader::new()).expect("usable TLS files"))
}

/// Three members race for two places. Two form the cluster, and the third is told that it is full.
#[test]
fn the_first_members_form_the_cluster() {
    let harness = Harness::new("discovery");
    let service = harness.start(&[]);
    service.put("/_etcd/registry/t/_config/size", "2");
    service.put("/_etcd/registry/t/members/junk", "no member");
    let outcomes = std::thread::scope(|scope| {
        let harness = &harness;
        let join = |name| scope.spawn(move || discover(harness, name, name, &[]));
        ["a", "b", "c"].map(join).map(|thread| thread.join().expect("no panic"))
    });
    let (joined, late): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(Result::is_ok);
    assert!(matches!(&late[..], [Err(error)] if error.contains("cluster is full")), "{late:?}");
    assert_eq!(joined[0], joined[1]);
    let members = joined[0].clone().expect("partitioned");
    assert_eq!(members.len(), 2);
    let (name, urls) = &members[0];
    assert_eq!(*urls, [format!("http://{name}:2380")]);
    assert_eq!(discover(&harness, name, name, &[]), joined[0], "a repeated first start");
}

/// The key is the one that etcd 3.7 writes for the same URL and token. Credentials do no harm to a
/// service without authentication.
#[test]
fn a_member_registers_under_etcds_id() {
    let harness = Harness::new("registration");
    let service = harness.start(&[]);
    service.put("/_etcd/registry/t/_config/size", "1");
    let flags = ["--initial-advertise-peer-urls=http://127.0.0.1:21112", "--discovery-user=a:b"];
    discover(&harness, "m1", "unused", &flags).expect("a cluster of one");
    let key = "/_etcd/registry/t/members/b585886634af1ad0";
    assert!(service.holds(key, "m1=http://127.0.0.1:21112"));
}

#[test]
fn mistakes_end_the_start() {
    let harness = Harness::new("mistakes");
    let service = harness.start(&[]);
    let assert_fails = |flags: &[&str], text: &str| {
        let error = discover(&harness, "a", "a", flags).expect_err(text);
        assert!(error.contains(text), "{error}");
    };
    assert_fails(&["--initial-cluster-state=existing"], "should not be set when joining");
    assert_fails(&["--discovery-endpoints=nowhere"], "--discovery-endpoints: URL address");
    assert_fails(&[], "size key not found");
    service.put("/_etcd/registry/t/_config/size", "0");
    assert_fails(&[], "size key is bad");
    service.put("/_etcd/registry/t/_config/size", "2");
    service.put("/_etcd/registry/t/members/1", "a=http://other:2380");
    assert_fails(&[], "have the same name");
}

/// The service demands a certificate. A `unix://` endpoint gets TLS from the flags, as in etcd.
#[test]
fn the_service_is_reached_over_tls() {
    let harness = Harness::new("discovery-tls");
    let ca = Ca::new(&harness, "ca");
    ca.issue("server");
    ca.issue("member");
    let urls = "--listen-client-urls=unix://c.sock,unixs://t.sock";
    let service = harness.start(&[&SERVER_FLAGS[..], &[urls]].concat());
    service.put("/_etcd/registry/t/_config/size", "1");
    let root = harness.path.display();
    for scheme in ["unixs", "unix"] {
        let flags = [
            &*format!("--discovery-endpoints={scheme}://{root}/t.sock"),
            &format!("--discovery-cacert={root}/ca.crt"),
            &format!("--discovery-cert={root}/member.crt"),
            &format!("--discovery-key={root}/member.key"),
        ];
        let members = vec![("a".to_owned(), vec!["http://a:2380".to_owned()])];
        assert_eq!(discover(&harness, "a", "a", &flags), Ok(members));
    }

    let other = Harness::new("discovery-foreign");
    Ca::new(&other, "foreign");
    let endpoint = format!("--discovery-endpoints=unixs://{root}/t.sock");
    let mut member =
        other.spawn(&[&endpoint, "--discovery-token=t", "--discovery-cacert=foreign.crt"]);
    let retry = "retry connecting to discovery service";
    assert!(member.read_until(retry));
    let line = member.line(retry).expect("read above");
    assert!(line["error"].to_string().contains("unknown authority"), "{line}");
}
