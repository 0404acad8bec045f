//! Who is admitted, in both directions, under which flags, and after a reload.

use rustls::HandshakeKind;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::*;

const VERSIONS: [&str; 2] = ["--tls-max-version=TLS1.2", "--tls-min-version=TLS1.3"];

fn member(name: &str, root: &Issued, flags: &str) -> Member {
    Member::new(&[&leaf(name, root)], &[root], &format!("{FILES} {flags}"))
}

/// A CA file alone requires certificates. The listener learns the CN, also of version 1.
#[test]
fn both_ends_are_verified() {
    let (root, foreign) = (ca("root", None), ca("foreign", None));
    for version in VERSIONS {
        let (a, b) = (member("a", &root, version), member("b", &root, ""));
        let old = Member::new(&[&version_1(leaf("old", &root), Some(&root))], &[&root], FILES);
        for (dialer, name) in [(&b, "b"), (&old, "old")] {
            let accepted = dialer.dial(&a, "a").unwrap();
            assert_eq!(common_name(accepted.peer_certificates().unwrap()).unwrap(), name);
        }
        assert_fails(b.dial(&a, "c"), "dialer|not valid for c");
        let stranger = Member::new(&[&leaf("b", &foreign)], &[&root], FILES);
        assert_fails(stranger.dial(&a, "a"), "listener|unknown authority");
        assert_fails(a.dial(&stranger, "b"), "dialer|unknown authority");
        let anonymous = Member::new(&[&root], &[&root], "--peer-trusted-ca-file=@cas");
        assert_fails(anonymous.dial(&a, "a"), "listener|didn't provide a certificate");
    }
}

/// A copy of a certificate is useless without its key.
#[test]
fn the_key_must_sign_the_handshake() {
    let root = ca("root", None);
    let key = PrivateKeyDer::try_from(KeyPair::generate().unwrap().serialize_der()).unwrap();
    let copy = vec![leaf("a", &root).der.into()];
    let stolen = CertifiedKey::new(copy, any_supported_type(&key).unwrap());
    let stolen = Arc::new(SingleCertAndKey::from(stolen));
    for version in VERSIONS {
        let tls = member("a", &root, version).tls;
        let (client, server) =
            (tls.peer_client_config(), tls.server_config(Side::Peer, Sni::Unchanged).unwrap());
        let (mut false_client, mut false_server) = ((*client).clone(), (*server).clone());
        false_client.client_auth_cert_resolver = stolen.clone();
        false_server.cert_resolver = stolen.clone();
        assert_fails(handshake(false_client.into(), server, "a"), "listener|BadSignature");
        assert_fails(handshake(client, false_server.into(), "a"), "dialer|BadSignature");
    }
}

/// The lists of allowed names also apply to the peers that a member dials, and they apply even
/// without a CA file.
#[test]
fn allowed_names_apply_in_both_directions() {
    let root = ca("root", None);
    let (b, c) = (member("b", &root, ""), member("c", &root, ""));
    for flag in ["--peer-cert-allowed-cn=x,b", "--peer-cert-allowed-hostname=x,B"] {
        let a = member("a", &root, flag);
        b.dial(&a, "a").unwrap();
        a.dial(&b, "b").unwrap();
        assert_fails(c.dial(&a, "a"), "listener|none of the allowed");
        assert_fails(a.dial(&c, "c"), "dialer|none of the allowed");
        let flags = format!("--peer-cert-file=@own --peer-key-file=@own {flag}");
        let without_ca = Member::new(&[&leaf("a", &root)], &[&root], &flags);
        assert_fails(b.dial(&without_ca, "a"), "listener|unknown authority");
    }
}

/// The dialer presents `--peer-client-cert-file`, and the listener still the other one.
#[test]
fn the_dialer_may_have_its_own_certificate() {
    let (root, scratch) = (ca("root", None), Scratch::new("tls-dialing"));
    let file = scratch.write("pair", pair(&[&leaf("dialing", &root)])).display().to_string();
    let flags = format!("--peer-client-cert-file={file} --peer-client-key-file={file}");
    let a = member("a", &root, &flags);
    let accepted = a.dial(&a, "a").unwrap();
    assert_eq!(common_name(accepted.peer_certificates().unwrap()).unwrap(), "dialing");
}

/// Auto-TLS verifies no peer, unless a flag restricts the peers.
#[test]
fn auto_tls_trusts_anyone_by_default() {
    let root = ca("root", None);
    let auto = |flags: &str| Member::new(&[&root], &[&root], &format!("--peer-auto-tls {flags}"));
    let (a, b, strict) = (auto(""), auto(""), auto("--peer-trusted-ca-file=@cas"));
    assert!(a.dial(&b, "any").unwrap().peer_certificates().is_none());
    assert_fails(a.dial(&strict, "any"), "listener|unknown authority");
    assert_fails(strict.dial(&a, "127.0.0.1"), "dialer|unknown authority");
    let own = std::fs::read(a.scratch.0.join("data/fixtures/peer/cert.pem")).unwrap();
    strict.replace("cas", own);
    a.dial(&strict, "any").unwrap();
    strict.dial(&a, "127.0.0.1").unwrap();
}

/// A CRL in DER or PEM rejects leaves and intermediates, whether they dial or are dialed.
#[test]
fn revocation_takes_effect_on_reload() {
    let root = ca("root", None);
    let middle = ca("middle", Some(&root));
    let own = leaf("b", &middle);
    let a = member("a", &root, "--peer-crl-file=@crl");
    let b = Member::new(&[&own, &middle], &[&root], FILES);
    let two = pem("X509 CRL", &crl(&middle, &[])) + &pem("X509 CRL", &crl(&root, &[&middle]));
    for list in [crl(&middle, &[&own]), two.into_bytes()] {
        a.replace("crl", crl(&root, &[&leaf("c", &root)]));
        b.dial(&a, "a").unwrap();
        a.replace("crl", &list);
        assert_fails(b.dial(&a, "a"), "listener|revoked");
        for broken in [&list[..list.len() - 40], &[]] {
            a.replace("crl", broken);
            assert_fails(a.dial(&b, "b"), "dialer|revoked");
        }
    }
}

/// A client that offers to resume its session is verified again, and so sees a removed CA.
#[test]
fn sessions_are_not_resumed() {
    let (root, other) = (ca("root", None), ca("other", None));
    for version in VERSIONS {
        let (a, b) = (member("a", &root, version), member("b", &root, ""));
        let mut client = (*b.tls.peer_client_config()).clone();
        client.resumption = rustls::client::Resumption::default();
        let (client, server) =
            (Arc::new(client), a.tls.server_config(Side::Peer, Sni::Unchanged).unwrap());
        for _ in 0..2 {
            let accepted = handshake(client.clone(), server.clone(), "a").unwrap();
            assert_eq!(accepted.handshake_kind(), Some(HandshakeKind::Full));
        }
        a.replace("cas", bundle(&[&other]));
        let server = a.tls.server_config(Side::Peer, Sni::Unchanged).unwrap();
        assert_fails(handshake(client, server, "a"), "listener|unknown authority");
    }
}

/// A broken pair or bundle keeps the old one, and does not hold back the other files.
#[test]
fn files_reload_one_by_one() {
    let (old, new) = (ca("old", None), ca("new", None));
    let a = member("a", &old, "");
    let (b, renewed) = (Member::new(&[&leaf("b", &new)], &[&old, &new], FILES), leaf("c", &new));
    a.replace("own", bundle(&[&renewed]) + &old.key.serialize_pem());
    let both = bundle(&[&new, &old]);
    a.replace("cas", &both[..both.len() - 40]);
    assert_fails(b.dial(&a, "a"), "listener|unknown authority");
    a.replace("cas", both);
    b.dial(&a, "a").unwrap();
    a.replace("own", pair(&[&renewed]));
    b.dial(&a, "c").unwrap();
    let subjects: Vec<String> = a.tls.certificates().into_iter().map(|it| it.subject).collect();
    assert_eq!(subjects, ["CN=c", "CN=new", "CN=old"]);
}

/// The list restricts TLS 1.2 only. Suites that rustls lacks are skipped while one is left.
#[test]
fn versions_and_suites_are_restricted() {
    const CHACHA: &str = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    const CBC: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA";
    let root = ca("root", None);
    let [old, new] = VERSIONS.map(|version| member("a", &root, version));
    assert_fails(old.dial(&new, "a"), "listener|incompatible");
    let listed = member("a", &root, &format!("--cipher-suites={CBC},{CHACHA}"));
    let suite = |it: Connection| format!("{:?}", it.negotiated_cipher_suite().unwrap().suite());
    assert_eq!(suite(old.dial(&listed, "a").unwrap()), format!("{CHACHA}_SHA256"));
    assert_eq!(suite(new.dial(&listed, "a").unwrap()), "TLS13_AES_128_GCM_SHA256");
    let only_tls13 = member("a", &root, "--cipher-suites=TLS_AES_256_GCM_SHA384");
    new.dial(&only_tls13, "a").unwrap();
    assert_fails(old.dial(&only_tls13, "a"), "listener|incompatible");
    let with = |flags: &str| config(&listed.scratch, &format!("{FILES} {flags}"));
    let notices = Tls::notices(&with(&format!("--cipher-suites={CBC},{CHACHA}")));
    assert_eq!(notices[0].fields, [("cipher-suites", vec![CBC].into())]);
    assert_fails(Tls::check(&with(&format!("--cipher-suites={CBC}"))), "--cipher-suites: none of");
    let contradiction = "--cipher-suites=TLS_AES_256_GCM_SHA384 --tls-max-version=TLS1.2";
    assert_fails(Tls::check(&with(contradiction)), "--cipher-suites: none of");
}

/// A peer's address is checked at once against the IP addresses in its certificate, and after a
/// lookup against the DNS names. A certificate with neither passes.
#[test]
fn a_peers_address_must_be_in_its_certificate() {
    let root = ca("root", None);
    let (a, skipping) =
        (member("a", &root, ""), member("a", &root, "--peer-skip-client-san-verification"));
    let check = |member: &Member, issued: &Issued, address: &str| {
        member.tls.peer_address_check(&[issued.der.clone().into()], address.parse().unwrap())
    };
    let by_address = leaf("192.0.2.1", &root);
    assert_eq!(check(&a, &by_address, "::ffff:192.0.2.1"), AddressCheck::Accepted);
    assert!(matches!(check(&a, &by_address, "192.0.2.2"), AddressCheck::Rejected(_)));
    assert_eq!(check(&skipping, &by_address, "192.0.2.2"), AddressCheck::Accepted);
    assert!(matches!(check(&a, &leaf("b.test", &root), "192.0.2.2"), AddressCheck::NeedsDns(_)));
    assert_eq!(check(&a, &root, "192.0.2.2"), AddressCheck::Accepted);
}

/// Without a CA file, a host from an SRV record must also be valid for the record's domain.
#[test]
fn srv_targets_must_belong_to_the_domain() {
    let root = ca("root", None);
    let a = member("a.test", &root, "");
    let dial = |flags: &str| {
        let names = Settings::new(&config(&a.scratch, flags), Side::Peer).unwrap().names.into();
        let trust = Trust::File(Arc::new(files::Authorities {
            certificates: vec![Certificate::parse(&root.der).unwrap()],
            hints: Vec::new(),
        }));
        let own = files::Source { flag: "own", path: a.scratch.0.join("own") };
        let key = files::key_pair(&own, &own, ringbolt_connect::file::read_file).unwrap().key;
        let verifier = Arc::new(Verifier { trust, revoked: None, names });
        let client = Protocol::default().client_config(Some(key), verifier);
        handshake(client.into(), a.tls.server_config(Side::Peer, Sni::Unchanged).unwrap(), "a.test")
    };
    dial("--discovery-srv=a.test").unwrap();
    dial("--discovery-srv=b.test --peer-trusted-ca-file=@cas").unwrap();
    assert_fails(dial("--discovery-srv=b.test"), "dialer|not valid for b.test");
}

/// The discovery service is verified against its own CA file, unless that is switched off.
#[test]
fn discovery_has_its_own_files() {
    const SERVICE: &str = "--peer-auto-tls --discovery-endpoints=https://a:1 --discovery-token=t";
    const OWN: &str = "--discovery-cert=@own --discovery-key=@own";
    let root = ca("root", None);
    let service = member("a", &root, "").tls.server_config(Side::Peer, Sni::Unchanged).unwrap();
    let dial = |flags: &str| {
        let tls = Member::new(&[&leaf("b", &root)], &[&root], &format!("{SERVICE} {flags}")).tls;
        (tls.check_discovery(), handshake(tls.discovery_client_config(), service.clone(), "a"))
    };
    dial(&format!("{OWN} --discovery-cacert=@cas")).1.unwrap();
    dial(&format!("{OWN} --discovery-insecure-skip-tls-verify")).1.unwrap();
    assert_fails(dial(OWN).1, "dialer|unknown authority");
    let (checked, dialed) = dial("--discovery-cacert=@missing");
    assert_fails(checked, "--discovery-cacert: open|no such file");
    assert_fails(dialed, "dialer|unknown authority");
}
