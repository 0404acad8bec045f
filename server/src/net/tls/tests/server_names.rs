//! Server names that rustls refuses. Its client cannot send one, so these tests mask a valid name;
//! the suite `tls` sends the others.

use super::*;

/// Splits the one record of a ClientHello into records of `size` bytes.
fn fragment(record: &[u8], size: usize) -> Vec<u8> {
    let header = |part: &[u8]| u16::try_from(part.len()).unwrap().to_be_bytes();
    record[5..].chunks(size).flat_map(|part| [&record[..3], &header(part), part].concat()).collect()
}

/// The mask hides the name from rustls, but not from the transcript, which both sides sign.
#[test]
fn a_masked_name_is_still_authenticated() {
    let root = ca("root", None);
    for version in ["--tls-max-version=TLS1.2", "--tls-min-version=TLS1.3"] {
        let flags = format!("{FILES} {version}");
        let tls = Member::new(&[&leaf("host.test", &root)], &[&root], &flags).tls;
        let dial = |sni, size, is_altered: bool| {
            let server = tls.server_config(Side::Peer, sni).unwrap();
            handshake_with(tls.peer_client_config(), server, "host.test", |hello| {
                let name_at = hello.windows(9).position(|it| it == b"host.test").unwrap();
                hello[name_at] ^= u8::from(is_altered);
                *hello = fragment(hello, size);
                assert_eq!(mask_server_name(hello.split_last_mut().unwrap().1), None);
                assert_eq!(mask_server_name(hello), Some(hello.len()));
            })
        };
        for size in [1, 7, 16_384] {
            let Connection::Server(server) = dial(Sni::Masked, size, false).unwrap() else {
                panic!("the listener's end")
            };
            assert_eq!(server.server_name(), None);
            assert_eq!(common_name(server.peer_certificates().unwrap()).unwrap(), "host.test");
        }
        assert!(dial(Sni::Masked, 16_384, true).is_err());
        assert!(dial(Sni::Unchanged, 16_384, false).is_err());
    }
}

/// A host whose last label is a number can be dialed, and its certificate must have that name.
#[test]
fn a_dialed_name_may_end_in_a_number() {
    let root = ca("root", None);
    let member = Member::new(&[&leaf("etcd.1", &root)], &[&root], FILES);
    member.dial(&member, "etcd.1").unwrap();
    assert_fails(member.dial(&member, "etcd.2"), "not valid for etcd.2;");
}

proptest::proptest! {
    /// No length field, whatever it says, causes a panic.
    #[test]
    fn any_hello(body in proptest::collection::vec(0..3u8, 0..200)) {
        let size = u8::try_from(body.len()).unwrap();
        let mut record = [&[22, 3, 1, 0, size + 4, 1, 0, 0, size], &body[..]].concat();
        assert_eq!(mask_server_name(&mut record), Some(record.len()));
    }
}
