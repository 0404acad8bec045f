//! Tests of the record layer. One side is ours, and the other a bare rustls client that the test
//! drives byte by byte.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use ringbolt_io::net::ListenOptions;
use ringbolt_io::{Address, Engine, Executor, Io, make_driver, process};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    SupportedProtocolVersion,
};

use super::limits::{ENCRYPT_BYTES_MAX, RECORD_BYTES_MAX, SESSION_BYTES};
use super::*;

/// The header, content type and tag of a TLS 1.3 record.
const RECORD_OVERHEAD_BYTES: usize = 22;

/// Completes a handshake in memory.
fn sessions(version: &'static SupportedProtocolVersion) -> (Box<Session>, ClientConnection) {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let server = ServerConfig::builder_with_provider(default_provider().into());
    let server = server.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    let server = server.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(default_provider().into());
    let client = client.with_protocol_versions(&[version]).unwrap();
    let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
    let mut client = ClientConnection::new(client, "localhost".try_into().unwrap()).unwrap();
    client.set_buffer_limit(None);
    let mut session = Session::new(ServerConnection::new(Arc::new(server)).unwrap());
    while session.is_handshaking() || client.is_handshaking() {
        session.receive(&seal(&mut client, b"")).unwrap();
        open(&mut client, &session.take_output().concat()).unwrap();
    }
    (session, client)
}

/// The client's pending records, followed by those of `plaintext`.
fn seal(client: &mut ClientConnection, plaintext: &[u8]) -> Vec<u8> {
    client.writer().write_all(plaintext).unwrap();
    let mut records = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut records).unwrap();
    }
    records
}

/// The plaintext that the client finds in `records`.
fn open(client: &mut ClientConnection, mut records: &[u8]) -> Result<Vec<u8>, rustls::Error> {
    let mut plaintext = Vec::new();
    while client.read_tls(&mut records).is_ok_and(|size| size > 0) {
        client.process_new_packets()?;
        let _would_block = client.reader().read_to_end(&mut plaintext);
        if records.is_empty() {
            break;
        }
    }
    Ok(plaintext)
}

fn pattern(size: usize) -> Vec<u8> {
    (0..=250).cycle().take(size).collect()
}

/// Our socket, and the client's end of it.
struct Pair {
    io: Io,
    ours: Socket,
    theirs: Stream,
    client: ClientConnection,
}

impl Pair {
    async fn send(&mut self, plaintext: &[u8]) {
        self.theirs.write(vec![seal(&mut self.client, plaintext).into()]).await.unwrap();
    }

    /// Reads at least `size` bytes of plaintext, or up to the end of the stream.
    async fn receive(&mut self, size: usize) -> Result<Vec<u8>, rustls::Error> {
        let mut plaintext = Vec::new();
        while plaintext.len() < size {
            let (Ok(1..), records) = self.theirs.read(Vec::new()).await else { break };
            plaintext.extend(open(&mut self.client, &records)?);
        }
        Ok(plaintext)
    }

    fn has_close_notify(&mut self) -> bool {
        self.client.process_new_packets().unwrap().peer_has_closed()
    }
}

/// Runs `test` on each I/O engine.
fn run<F: Future<Output = ()> + 'static>(test: impl Fn(Pair) -> F + Copy + 'static) {
    for engine in [Engine::Auto, Engine::Epoll] {
        let executor = Executor::new(make_driver(engine, 1).unwrap().0);
        let io = executor.io();
        executor.run(async move {
            let address = Address::Abstract(format!("ringbolt-{}", process::seed()).into_bytes());
            let listener = io.listen(&address, &ListenOptions::default()).unwrap();
            let theirs = io.connect(&address).await.unwrap();
            let (session, client) = sessions(&TLS13);
            let ours = Socket::new(listener.accept().await.unwrap().0, Some(session));
            test(Pair { io, ours, theirs, client }).await;
        });
    }
}

/// Input may be cut anywhere. An incomplete record is charged, and the charge goes with it.
#[test]
fn fragmented_input_is_reassembled() {
    for version in [&TLS12, &TLS13] {
        let (mut session, mut client) = sessions(version);
        let sent = pattern(3 * RECORD_BYTES_MAX + 7);
        for step in [1, 5, 4095, 4097, RECORD_BYTES_MAX + 1, usize::MAX] {
            let (mut received, mut charge_max) = (Vec::new(), 0);
            for fragment in seal(&mut client, &sent).chunks(step) {
                session.receive(fragment).unwrap();
                session.take_plaintext(&mut received);
                charge_max = charge_max.max(session.memory_bytes() - SESSION_BYTES);
            }
            assert!(received == sent, "in steps of {step}");
            assert!(step > 5 || charge_max >= RECORD_BYTES_MAX, "{charge_max}");
            assert!(session.memory_bytes() < SESSION_BYTES + 100, "in steps of {step}");
        }
    }
}

/// A batch of small buffers becomes full records in one buffer, and a large one is cut.
#[test]
fn buffers_share_records_up_to_the_limit_of_a_write() {
    let (mut session, mut client) = sessions(&TLS13);
    let sent = Bytes::from(pattern(2 * RECORD_BYTES_MAX));
    let mut queue: VecDeque<Bytes> = sent.chunks(32).map(|part| sent.slice_ref(part)).collect();
    queue.insert(5, Bytes::new());
    let records = session.encrypt(&mut queue).unwrap();
    assert_eq!((records.len(), queue.len()), (1, 0));
    assert_eq!(records[0].len(), sent.len() + 2 * RECORD_OVERHEAD_BYTES);
    assert!(open(&mut client, &records[0]).unwrap() == sent);

    queue.extend([Bytes::from_static(b"a"), pattern(ENCRYPT_BYTES_MAX + 9).into()]);
    let records = session.encrypt(&mut queue).unwrap().concat();
    assert_eq!(open(&mut client, &records).unwrap().len(), ENCRYPT_BYTES_MAX);
    assert_eq!(queue.iter().map(Bytes::len).collect::<Vec<_>>(), [10]);
}

/// TS1: requests and key updates arrive while a write is blocked, and both directions stay intact.
#[test]
fn reads_and_key_updates_proceed_during_a_large_write() {
    run(|mut pair| async move {
        let sent = Bytes::from(pattern(10 * ENCRYPT_BYTES_MAX));
        let (socket, buffers) = (pair.ours.clone(), vec![sent.slice(..3), sent.slice(3..)]);
        let writer = pair.io.spawn("writer", async move { socket.write(buffers).await.unwrap() });
        let mut received = Vec::new();
        for _ in 0..3 {
            pair.client.refresh_traffic_keys().unwrap();
            pair.send(b"ping").await;
            let (size, buffer) = pair.ours.read(b">".to_vec()).await;
            assert_eq!((size.unwrap(), &buffer[..]), (4, &b">ping"[..]));
            assert!(!writer.is_finished());
            received.extend(pair.receive(ENCRYPT_BYTES_MAX).await.unwrap());
        }
        received.extend(pair.receive(sent.len() - received.len()).await.unwrap());
        assert!(received == sent);
        writer.await;
    });
}

/// TS2: a read times out inside a record and a write inside its batch, and nothing is lost.
#[test]
fn dropped_futures_lose_nothing() {
    run(|mut pair| async move {
        let moment = Duration::from_millis(5);
        let mut first = Bytes::from(seal(&mut pair.client, b"request"));
        let second = first.split_off(10);
        pair.theirs.write(vec![first]).await.unwrap();
        assert!(pair.io.timeout(moment, pair.ours.read(Vec::new())).await.is_none());
        pair.theirs.write(vec![second]).await.unwrap();
        assert_eq!(pair.ours.read(Vec::new()).await.1, b"request");

        let sent = pattern(10 * ENCRYPT_BYTES_MAX);
        assert!(
            pair.io.timeout(moment, pair.ours.write(vec![sent.clone().into()])).await.is_none()
        );
        let socket = pair.ours.clone();
        pair.io.spawn("writer", async move { socket.write(vec!["end".into()]).await.unwrap() });
        assert!(pair.receive(sent.len() + 3).await.unwrap() == [&sent[..], b"end"].concat());
    });
}

/// TS3: close_notify follows complete data, and does not follow an interrupted write.
#[test]
fn only_a_complete_stream_ends_with_close_notify() {
    run(|mut pair| async move {
        pair.ours.write(vec!["response".into()]).await.unwrap();
        pair.ours.shutdown();
        assert_eq!(pair.receive(usize::MAX).await.unwrap(), b"response");
        assert!(pair.has_close_notify());
        assert!(pair.ours.write(vec!["late".into()]).await.is_err());
    });
    run(|mut pair| async move {
        let write = pair.ours.write(vec![pattern(10 * ENCRYPT_BYTES_MAX).into()]);
        assert!(pair.io.timeout(Duration::from_millis(5), write).await.is_none());
        pair.ours.shutdown();
        assert!(pair.receive(usize::MAX).await.unwrap().len() < 10 * ENCRYPT_BYTES_MAX);
        assert!(!pair.has_close_notify());
    });
}

/// Data before close_notify is read, and the socket's charge ends with it.
#[test]
fn close_notify_is_the_end_of_the_stream() {
    run(|mut pair| async move {
        let share = BudgetShare::new(1 << 20);
        pair.ours.charge_to(&share);
        assert!(share.usage().iter().sum::<usize>() >= SESSION_BYTES);
        pair.client.writer().write_all(b"last").unwrap();
        pair.client.send_close_notify();
        pair.send(b"").await;
        assert_eq!(pair.ours.read(Vec::new()).await.1, b"last");
        assert_eq!(pair.ours.read(Vec::new()).await.0.unwrap(), 0);
        drop(pair);
        assert_eq!(share.usage(), [0; 4]);
    });
}

/// The data before a damaged record is read. Then both directions fail, and the client is told.
#[test]
fn a_damaged_record_ends_the_connection_with_an_alert() {
    run(|mut pair| async move {
        let mut records =
            [seal(&mut pair.client, b"good"), seal(&mut pair.client, b"bad")].concat();
        *records.last_mut().unwrap() ^= 1;
        pair.theirs.write(vec![records.into()]).await.unwrap();
        assert_eq!(pair.ours.read(Vec::new()).await.1, b"good");
        let error = pair.ours.read(Vec::new()).await.0.unwrap_err();
        assert!(error.to_string().contains("bad record MAC"), "{error}");
        assert!(pair.ours.write(vec!["late".into()]).await.is_err());
        let alert = rustls::AlertDescription::BadRecordMac;
        assert_eq!(pair.receive(1).await, Err(rustls::Error::AlertReceived(alert)));
    });
}
