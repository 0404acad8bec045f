//! The resolver against name servers on loopback ports.

pub(crate) mod mock;

use self::mock::{Behavior, serve};
use super::*;

const NAME: &str = "_etcd-server._tcp.example.test";
const RECORDS: &[(&str, &str, u16)] = &[(NAME, "b.example.test", 2), (NAME, "a.example.test", 1)];

fn expected() -> Result<Vec<Target>, String> {
    Ok(vec![("a.example.test".to_owned(), 1), ("b.example.test".to_owned(), 2)])
}

/// What is invalid is skipped, and `ndots` decides whether the search list comes first.
#[test]
fn resolv_conf_gives_servers_and_search_order() {
    let text = "nameserver 192.0.2.1 x\nnonsense\nnameserver a.test\nnameserver fe80::53%lo\n\
                search a.test b.test. # c\noptions nonsense ndots:2 timeout:99\n";
    let resolver = Resolver::parse(text, "m.own.test");
    // The loopback interface has the index 1.
    let servers = ["192.0.2.1:53", "[fe80::53%1]:53"].map(|it| it.parse().unwrap());
    assert_eq!(resolver.servers, servers);
    assert_eq!(resolver.timeout, Duration::from_secs(30));
    assert_eq!(resolver.candidates("x.y"), ["x.y.a.test", "x.y.b.test", "x.y"]);
    assert_eq!(resolver.candidates("x.y.z"), ["x.y.z", "x.y.z.a.test", "x.y.z.b.test"]);
    assert_eq!(resolver.candidates("x."), ["x"]);
    let defaults = Resolver::parse("", "m.own.test");
    assert!(defaults.servers.iter().all(|server| server.ip().is_loopback()));
    assert_eq!(defaults.candidates("x"), ["x.own.test", "x"]);
}

/// The same records arrive over UDP, over TCP after a truncation, after stray datagrams, and
/// from servers that need EDNS0, refuse it, or add a malformed record.
#[test]
fn records_are_found() {
    use Behavior::{Answer, NeedEdns, OddExtra, RefuseEdns, StrayFirst, Truncate};
    for behavior in [Answer, Truncate, StrayFirst, NeedEdns, RefuseEdns, OddExtra] {
        let resolver = serve(&[behavior], RECORDS);
        assert_eq!(resolver.srv(NAME), expected());
        assert_eq!(resolver.srv("_other._tcp.example.test"), Ok(Vec::new()));
    }
    let search = vec!["other".to_owned(), "test".to_owned()];
    let resolver = Resolver { search, ..serve(&[Behavior::Answer], RECORDS) };
    assert_eq!(resolver.srv("_etcd-server._tcp.example"), expected());
}

/// An address may have several names, in the hosts file and in DNS.
#[test]
fn all_names_of_an_address_are_found() {
    let (v4, v6) = ("192.0.2.1".parse().unwrap(), "2001:db8::a".parse().unwrap());
    let hosts = "192.0.2.1 a b. # c\n192.0.2.10 d\n#192.0.2.1 e\n192.0.2.1\tf\n";
    assert_eq!(listed_names(hosts, v4), ["a", "b", "f"]);
    const V6: &str = "a.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa";
    const V4: &str = "1.2.0.192.in-addr.arpa";
    let records = &[(V4, "a.test", 0), (V4, "b.test", 0), (V6, "c.test", 0)];
    let resolver = serve(&[Behavior::Answer], records);
    assert_eq!(resolver.ptr(v4).unwrap(), ["a.test", "b.test"]);
    assert_eq!(resolver.ptr(v6).unwrap(), ["c.test"]);
}

/// A failing name server is skipped for the next one. If all fail, the error names the last.
#[test]
fn a_broken_server_is_skipped() {
    for (behavior, text) in [
        (Behavior::Fail, "misbehaving"),
        (Behavior::Garble, "invalid"),
        (Behavior::Refer, "referral"),
    ] {
        assert_eq!(serve(&[behavior, Behavior::Answer], RECORDS).srv(NAME), expected());
        let error = serve(&[behavior], RECORDS).srv(NAME).unwrap_err();
        assert!(error.contains(" on 127.0.0.1:") && error.contains(text), "{error}");
    }
    let error = serve(&[Behavior::RefuseOthers], RECORDS).srv("other.test").unwrap_err();
    assert!(error.contains("server misbehaving (Refused)"), "{error}");
    let error = serve(&[Behavior::Answer], &[(NAME, "a,b=c", 1)]).srv(NAME).unwrap_err();
    assert!(error.contains("is not a host name"), "{error}");
}
