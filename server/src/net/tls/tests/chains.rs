//! The invariants TC1 to TC5 of `chain`, each from both sides, and host name matching.

use rcgen::ExtendedKeyUsagePurpose::{Any as AnyUsage, ClientAuth, CodeSigning, ServerAuth};
use rcgen::{CustomExtension, GeneralSubtree, KeyUsagePurpose, NameConstraints};
use rustls::pki_types::UnixTime;

use ringbolt_connect::tls::chain::{self, Role};
use ringbolt_connect::tls::limits::SIGNATURE_CHECKS_MAX;

use super::*;

const UNKNOWN: &str = "unknown authority";

fn verify_as(role: Role, chain: &[&Issued], trusted: &[&Issued]) -> Result<(), String> {
    let parse = |all: &[&Issued]| -> Result<Vec<Certificate>, String> {
        all.iter().map(|issued| Certificate::parse(&issued.der)).collect()
    };
    let (chain, trusted) = (parse(chain)?, parse(trusted)?);
    let verified = chain::verify(&chain[0], &chain[1..], &trusted, role, UnixTime::now());
    verified.map_err(|error| error_text(&error))
}

pub(super) fn verify(chain: &[&Issued], trusted: &[&Issued]) -> Result<(), String> {
    verify_as(Role::Client, chain, trusted)
}

/// TC1: the path may end at a root, at an intermediate or at the leaf, but only at a trusted one.
#[test]
fn a_path_ends_at_any_trusted_certificate() {
    let (root, other) = (ca("root", None), ca("other", None));
    let middle = ca("middle", Some(&root));
    let client = leaf("client", &middle);
    verify(&[&client, &other, &root, &middle], &[&other, &root]).unwrap();
    verify(&[&client], &[&middle]).unwrap();
    verify(&[&client], &[&client]).unwrap();
    verify(&[&root], &[&root]).unwrap();
    verify(&[&middle], &[&root]).unwrap();
    assert_fails(verify(&[&client], &[&root]), UNKNOWN);
    assert_fails(verify(&[&client, &middle, &root], &[&other]), UNKNOWN);
    assert_fails(verify(&[&root], &[&middle]), UNKNOWN);
    assert_fails(verify(&[&root, &root], &[]), UNKNOWN);
}

/// TC2: a CA of the same name is another CA, and no altered certificate passes or panics.
#[test]
fn only_the_issuers_signature_counts() {
    let (root, twin) = (ca("root", None), ca("root", None));
    let mut client = issue("client", Some(&root), |it| it.extended_key_usages = vec![ClientAuth]);
    verify(&[&client], &[&twin, &root]).unwrap();
    assert_fails(verify(&[&client, &root], &[&twin]), UNKNOWN);
    assert_fails(verify(&[&root], &[&twin]), UNKNOWN);
    for index in 0..client.der.len() {
        for bit in [0x01, 0x20, 0x80] {
            client.der[index] ^= bit;
            assert!(verify(&[&client], &[&root]).is_err(), "byte {index}, bit {bit}");
            client.der[index] ^= bit;
        }
    }
}

/// TC3: expiry counts at every position, and an expired CA does not spoil its bundle.
#[test]
fn every_certificate_must_be_valid_now() {
    let (root, old_root) = (ca("root", None), ca_with("root", None, expire));
    let old_middle = ca_with("middle", Some(&root), expire);
    let early = issue("a", Some(&root), |it| it.not_before = rcgen::date_time_ymd(4000, 1, 1));
    verify(&[&leaf("a", &root)], &[&old_root, &root]).unwrap();
    let expired = "has expired on 2001-02-03T00:00:00Z";
    assert_fails(verify(&[&issue("a", Some(&root), expire)], &[&root]), expired);
    assert_fails(verify(&[&leaf("a", &old_root)], &[&old_root, &root]), expired);
    assert_fails(verify(&[&leaf("a", &old_middle), &old_middle], &[&root]), expired);
    assert_fails(verify(&[&old_root], &[&old_root]), expired);
    assert_fails(verify(&[&early], &[&root]), "not valid before 4000-01-01");
}

/// TC3: an extendedKeyUsage restricts its certificate and all below it.
#[test]
fn the_usage_must_allow_the_role() {
    let root = ca("root", None);
    for (usage, client, server) in [
        (ClientAuth, true, false),
        (ServerAuth, false, true),
        (AnyUsage, true, true),
        (CodeSigning, false, false),
    ] {
        let restrict = |it: &mut CertificateParams| it.extended_key_usages = vec![usage.clone()];
        let (narrow, narrow_ca) = (issue("a", Some(&root), restrict), ca_with("b", None, restrict));
        for (role, expected) in [(Role::Client, client), (Role::Server, server)] {
            assert_eq!(verify_as(role, &[&narrow], &[&root]).is_ok(), expected);
            assert_eq!(verify_as(role, &[&narrow], &[&narrow]).is_ok(), expected);
            assert_eq!(verify_as(role, &[&leaf("c", &narrow_ca)], &[&narrow_ca]).is_ok(), expected);
        }
    }
}

/// TC3: what cannot be checked is refused, unless the certificate says it may be ignored.
#[test]
fn unknown_restrictions_are_refused() {
    let with = |oid: &[u64], content: &[u8], is_critical: bool| {
        let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
        extension.set_criticality(is_critical);
        move |it: &mut CertificateParams| it.custom_extensions = vec![extension.clone()]
    };
    let (root, strict) = (ca("root", None), ca_with("b", None, with(&[1, 2, 3], &[5, 0], true)));
    let client = |change| issue("a", Some(&root), change);
    verify(&[&client(with(&[1, 2, 3], &[5, 0], false))], &[&root]).unwrap();
    assert_fails(verify(&[&client(with(&[1, 2, 3], &[5, 0], true))], &[&root]), "extension 1.2.3");
    assert_fails(verify(&[&leaf("a", &strict)], &[&strict]), "critical extension 1.2.3");
    assert_fails(verify(&[&client(with(&[1; 2000], &[5, 0], true))], &[&root]), "(1999 bytes)");
    let broken_usage = client(with(&[2, 5, 29, 37], &[5, 0], false));
    assert_fails(verify(&[&broken_usage], &[&root]), "malformed|2.5.29.37");
}

/// TC4: the holder of a leaf cannot issue certificates, even if that leaf is trusted.
#[test]
fn an_issuer_must_be_a_ca() {
    let root = ca("root", None);
    let explicit = issue("a", Some(&root), |it| it.is_ca = IsCa::ExplicitNoCa);
    let no_signing = ca_with("b", Some(&root), |it| it.key_usages = vec![KeyUsagePurpose::CrlSign]);
    for (issuer, expected) in
        [(leaf("c", &root), "is not a CA"), (explicit, "is not a CA"), (no_signing, "keyCertSign")]
    {
        let forged = leaf("forged", &issuer);
        assert_fails(verify(&[&forged, &issuer], &[&root]), expected);
        assert_fails(verify(&[&forged], &[&issuer]), expected);
    }
}

/// TC4: version 1 serves as a leaf and as a trusted root, but not in between.
#[test]
fn version_1_is_no_intermediate() {
    let (root, old_root) = (ca("root", None), version_1(ca("old", None), None));
    let middle = ca("middle", Some(&root));
    let client = version_1(leaf("client", &middle), Some(&middle));
    assert!(!Certificate::parse(&client.der).unwrap().is_version_3);
    verify(&[&client, &middle], &[&root]).unwrap();
    verify(&[&leaf("a", &old_root)], &[&old_root]).unwrap();
    assert_fails(verify(&[&leaf("forged", &client), &client, &middle], &[&root]), "is not a CA");
    assert_fails(verify(&[&version_1(leaf("a", &root), Some(&middle))], &[&root]), UNKNOWN);
    let expired = version_1(issue("a", Some(&root), expire), Some(&root));
    assert_fails(verify(&[&expired], &[&root]), "has expired");
}

/// TC5: the path length of the trusted certificate counts too.
#[test]
fn path_lengths_are_enforced() {
    let root = ca_with("root", None, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
    let first = ca("first", Some(&root));
    let second = ca("second", Some(&first));
    verify(&[&leaf("a", &first), &first], &[&root]).unwrap();
    assert_fails(verify(&[&leaf("a", &second), &second, &first], &[&root]), "CN=root|pathlen");
}

/// TC5: name constraints of a root or an intermediate, in both roles.
#[test]
fn name_constraints_are_enforced() {
    let constrain = |it: &mut CertificateParams| {
        it.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("in.test".to_owned())],
            excluded_subtrees: vec![GeneralSubtree::DnsName("not.in.test".to_owned())],
        });
    };
    let root = ca("root", None);
    let narrow = ca_with("narrow", Some(&root), constrain);
    for role in [Role::Client, Role::Server] {
        for trusted in [&root, &narrow] {
            let verify = |name| verify_as(role, &[&leaf(name, &narrow), &narrow], &[trusted]);
            verify("a.in.test").unwrap();
            assert_fails(verify("a.out.test"), "name constraints");
            assert_fails(verify("a.not.in.test"), "name constraints");
        }
    }
}

/// A client cannot make the server check ever more signatures by sending more certificates.
#[test]
fn the_search_is_bounded() {
    let decoys: Vec<Issued> = (0..=SIGNATURE_CHECKS_MAX).map(|_| ca("decoy", None)).collect();
    let client = leaf("a", &ca("decoy", None));
    let chain: Vec<&Issued> = [&client].into_iter().chain(&decoys).collect();
    assert_fails(verify(&chain, &[&ca("root", None)]), "no path after 32 signatures");
}

/// Only subject alternative names count, and a wildcard covers one label.
#[test]
fn host_names_match_as_in_go() {
    let names = ["A.test", "*.b.test", "192.0.2.1", "2001:db8::1"].map(str::to_owned);
    let names = CertificateParams::new(names).unwrap().subject_alt_names;
    let issued = issue("cn.test", None, |it| it.subject_alt_names = names.clone());
    let certificate = Certificate::parse(&issued.der).unwrap();
    for host in ["a.TEST", "a.test.", "x.b.test", "192.0.2.1", "::ffff:192.0.2.1", "[2001:db8::1]"]
    {
        assert!(certificate.is_valid_for(host), "{host}");
    }
    for host in ["cn.test", "x.a.test", "b.test", ".b.test", "x.y.b.test", "192.0.2.2", "", "."] {
        assert!(!certificate.is_valid_for(host), "{host}");
    }
}
