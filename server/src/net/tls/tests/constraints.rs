//! TC5 of `chain`: name constraints and policies, in both directions. The verdicts are Go's.

use std::net::IpAddr;

use rcgen::CustomExtension;

use super::chains::verify;
use super::*;

const ALT_NAMES: u64 = 17;
const NAME_CONSTRAINTS: u64 = 30;

fn der(identifier: u8, contents: &[u8]) -> Vec<u8> {
    let mut element = Sequence::new(contents.into()).to_der_vec().unwrap();
    element[0] = identifier;
    element
}

fn extension(id: u64, is_critical: bool, value: Vec<u8>) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, id], value);
    extension.set_criticality(is_critical);
    extension
}

/// Encodes a name in openssl's notation, such as `DNS:a` or `IP:10.0.0.0/255.0.0.0`.
fn general_name(text: &str) -> Vec<u8> {
    let octets = |text: &str| match text.parse().unwrap() {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    };
    match text.split_once(':').unwrap() {
        ("email", name) => der(0x81, name.as_bytes()),
        ("DNS", name) => der(0x82, name.as_bytes()),
        ("URI", name) => der(0x86, name.as_bytes()),
        ("IP", name) => der(0x87, &name.split('/').flat_map(octets).collect::<Vec<u8>>()),
        ("dirName", _) => der(0xa4, &der(0x30, &[])),
        (kind, _) => panic!("{kind}"),
    }
}

/// Encodes words that begin with `+` as permitted subtrees, and those with `-` as excluded ones.
fn constraints(words: &str, is_critical: bool) -> CustomExtension {
    let subtrees = |(sign, identifier): (char, u8)| {
        let names = words.split(' ').filter_map(|word| word.strip_prefix(sign));
        let all: Vec<u8> = names.flat_map(|name| der(0x30, &general_name(name))).collect();
        if all.is_empty() { all } else { der(identifier, &all) }
    };
    let both = [('+', 0xa0), ('-', 0xa1)].map(subtrees).concat();
    extension(NAME_CONSTRAINTS, is_critical, der(0x30, &both))
}

fn alt_names(words: &str) -> CustomExtension {
    let names: Vec<u8> = words.split(' ').flat_map(general_name).collect();
    extension(ALT_NAMES, false, der(0x30, &names))
}

/// A CA with these extensions. It serves as a leaf too.
fn with(name: &str, issuer: Option<&Issued>, extensions: &[CustomExtension]) -> Issued {
    ca_with(name, issuer, |it| it.custom_extensions = extensions.to_vec())
}

/// Each row has constraints, names that they admit, and names that they refuse.
const NAMES: [(&str, &str, &str); 14] = [
    (
        "+DNS:a.test",
        "DNS:a.test DNS:X.y.A.test DNS:*.a.test IP:192.0.2.1 email:x@b.test URI:x://b.test",
        "DNS:xa.test DNS:test DNS:*.test DNS:a.test. DNS:.a.test DNS:x..a.test DNS:a.test.b DNS:",
    ),
    ("+DNS:.a.test +DNS:b.test", "DNS:x.a.test DNS:b.test", "DNS:a.test"),
    (
        "-DNS:Bad.a.test",
        "DNS:a.test DNS:xbad.a.test DNS:127.0.0.1 DNS:*.etcd DNS:*.test DNS:a_b DNS:a:1",
        "DNS:bad.A.test DNS:x.bad.a.test DNS:*.a.test DNS:*b.a.test DNS:bad.a.test. DNS:a\tb",
    ),
    ("-DNS:", "IP:::1", "DNS:a"),
    (
        "+URI:a.test",
        "URI:spiffe://a.test/app URI:x://u:p@B.a.test:1?q#f URI://a.test DNS:b.test",
        "URI:x://b.test/a.test URI:x://a.test@b.test URI:x://b.test#@a.test URI:x://b.test?.a.test \
         URI:x://b.test\\@a.test URI:x://a.test:b URI:x://a.test/%zz URI:x://a.test/é URI:a.test",
    ),
    (
        "-URI:.a.test",
        "URI:x://a.test",
        "URI:x://b.a.test URI:x://b%2ea.test URI:x://b.a.test.:1 URI:urn:a URI:x://192.0.2.1 \
         URI:x://[::1]:1",
    ),
    (
        "+email:a.test",
        "email:x@a.test email:x.y+z@B.a.test email:\"x@b.test\"@a.test",
        "email:x@b.test email:a.test email:@a.test email:x..y@a.test email:\"x@a.test",
    ),
    (
        "+email:ada@A.test",
        "email:ada@a.TEST email:\"ada\"@a.test",
        "email:Ada@a.test email:ada@b.a.test",
    ),
    ("-email:ada@a.test", "email:bob@a.test", "email:a\\da@a.test email:ada@a.test."),
    (
        "+IP:10.0.0.0/255.128.0.0",
        "IP:10.127.255.255 DNS:192.0.2.1",
        "IP:10.128.0.0 IP:::ffff:10.0.0.1 IP:a00::",
    ),
    ("+IP:::/:: -IP:fd00::/ff00::", "IP:2001:db8::1", "IP:fd12::1 IP:10.0.0.1 IP:::ffff:10.0.0.1"),
    ("-IP:0.0.0.0/0.0.0.0", "IP:::1", "IP:192.0.2.1"),
    ("+DNS:a.test -DNS:b.a.test", "DNS:c.a.test", "DNS:b.a.test DNS:*.a.test"),
    // A name of any kind must be readable.
    ("+IP:::/::", "DNS:a", "DNS:a. URI:urn:a email:a"),
];

/// One name outside the constraints spoils a certificate, whether the CA is trusted or in between.
#[test]
fn names_are_admitted_and_refused_as_in_go() {
    let root = ca("root", None);
    for (subtrees, admitted, refused) in NAMES {
        let narrow = with("narrow", Some(&root), &[constraints(subtrees, true)]);
        for trusted in [&root, &narrow] {
            let verdict = |names: &str| {
                verify(&[&with("a", Some(&narrow), &[alt_names(names)]), &narrow], &[trusted])
            };
            assert_eq!(verdict(admitted), Ok(()), "{subtrees}");
            for name in refused.split(' ') {
                let error = verdict(&format!("{admitted} {name}")).expect_err(name);
                assert!(error.contains("name constraints of \"CN=narrow\""), "{name}: {error}");
            }
        }
    }
}

/// Constraints add up along the path, and apply to the CAs below but not to their own CA.
#[test]
fn every_ca_constrains_all_below_it() {
    let root = with("root", None, &[constraints("+DNS:a.test", true), alt_names("DNS:c.test")]);
    let verdict = |middle: &str, name: &str| {
        let wider = constraints("+DNS:test -DNS:x.a.test", true);
        let middle = with("middle", Some(&root), &[wider, alt_names(middle)]);
        verify(&[&leaf(name, &middle), &middle], &[&root])
    };
    verdict("DNS:x.a.test", "y.a.test").unwrap();
    assert_fails(verdict("DNS:a.test", "b.test"), "CN=root|\"b.test\" is not permitted");
    assert_fails(verdict("DNS:a.test", "x.a.test"), "CN=middle|\"x.a.test\" is excluded");
    assert_fails(verdict("DNS:b.test", "a.test"), "certificate \"CN=middle\" fails");
    // The CN is not constrained, and a leaf may be of any form.
    verify(&[&version_1(leaf("b.test", &root), Some(&root))], &[&root]).unwrap();
    let any_usage = vec![rcgen::ExtendedKeyUsagePurpose::Any];
    let client = issue("a.test", Some(&root), |it| it.extended_key_usages = any_usage.clone());
    verify(&[&client], &[&root]).unwrap();
}

/// Other kinds of subtree are ignored unless they are critical. A malformed one never is.
#[test]
fn constraints_that_cannot_be_checked() {
    let verdict = |constraints: CustomExtension, name: &str| {
        let root = with("root", None, &[constraints]);
        verify(&[&leaf(name, &root)], &[&root])
    };
    verdict(constraints("+dirName: +DNS:a", false), "a").unwrap();
    assert_fails(verdict(constraints("+dirName: +DNS:a", false), "b"), "is not permitted");
    assert_fails(verdict(constraints("+dirName: +DNS:a", true), "a"), "critical|nameConstraints");
    let cut_short = der(0x30, &der(0xa1, &[0x30, 3, 0x82, 1, b'b', 0x30, 3, 0x82, 1]));
    let malformed = ["", "-DNS:b.", "-DNS:.", "-URI:192.0.2.1", "-email:@b", "-IP:::/ff::"]
        .map(|words| constraints(words, false));
    for constraints in malformed.into_iter().chain([extension(NAME_CONSTRAINTS, false, cut_short)])
    {
        assert_fails(verdict(constraints, "a"), "malformed nameConstraints");
    }
    let root = with("root", None, &[constraints(&["-DNS:b"; 1000].join(" "), true)]);
    let client = with("a", Some(&root), &[alt_names(&["DNS:a"; 1000].join(" "))]);
    assert_fails(verify(&[&client], &[&root]), "too many names");
}

/// Encodes words such as `1` (the policy 1.2.1), `*` (anyPolicy), `1>2` (a mapping) and the
/// counters `require=0`, `no-mapping=0` and `no-any=0`.
fn policy_extensions(words: &str) -> Vec<CustomExtension> {
    let oid = |text: &str| match text.parse() {
        Ok(number) => der(6, &[0x2a, number]),
        Err(_) => der(6, &[0x55, 0x1d, 0x20, 0]),
    };
    let (mut asserted, mut mappings, mut counters, mut all) = (vec![], vec![], vec![], vec![]);
    for word in words.split_whitespace() {
        let count = |text: &str| [text.parse().unwrap()];
        match word.split_once(['=', '>']) {
            None => asserted.extend(der(0x30, &oid(word))),
            Some(("require", text)) => counters.extend(der(0x80, &count(text))),
            Some(("no-mapping", text)) => counters.extend(der(0x81, &count(text))),
            Some(("no-any", text)) => all.push(extension(54, true, der(2, &count(text)))),
            Some((from, to)) => mappings.extend(der(0x30, &[oid(from), oid(to)].concat())),
        }
    }
    for (id, list) in [(32, asserted), (33, mappings), (36, counters)] {
        all.extend((!list.is_empty()).then(|| extension(id, true, der(0x30, &list))));
    }
    all
}

/// Each row has the policies of two CAs below the root, and those of the leaf.
#[test]
fn a_required_policy_must_run_through_the_path() {
    let root = with("root", None, &policy_extensions("require=0"));
    for (first, second, own, is_valid) in [
        ("1", "2", "3", true),
        ("1 require=0", "1 2", "1", true),
        ("1 require=0", "1 2", "2", false),
        ("1 require=0", "", "1", false),
        ("require=2", "", "", false),
        ("require=3", "", "", true),
        ("1", "2", "2 require=0", false),
        ("* require=0", "*", "3", true),
        ("1 require=0", "*", "1", true),
        ("1 require=0 no-any=0", "*", "1", false),
        ("1 require=0 no-any=1", "*", "1", true),
        ("1 require=0", "1 1>2", "2", true),
        ("1 require=0", "1 1>2", "1", false),
        ("1 require=0 no-mapping=0", "1 1>2", "2", false),
        ("1", "1 1>*", "1", false),
    ] {
        let upper = with("upper", Some(&root), &policy_extensions(first));
        let lower = with("lower", Some(&upper), &policy_extensions(second));
        let client = with("a", Some(&lower), &policy_extensions(own));
        match verify(&[&client, &lower, &upper], &[&root]) {
            Ok(()) => assert!(is_valid, "{first}, {second}, {own}"),
            Err(error) => assert!(!is_valid && error.contains("has no policy"), "{error}"),
        }
    }
}
