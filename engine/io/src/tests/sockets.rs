//! Socket tests: transfers in both directions, EOF and resets, cancellation, and all listener
//! types.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use bytes::Bytes;

use super::on_each_driver;
use crate::exec::Io;
use crate::net::{Address, ListenOptions, Stream};

const TIMEOUT: Duration = Duration::from_secs(30);

fn local() -> Address {
    Address::Tcp("127.0.0.1:0".parse().unwrap())
}

fn default_options() -> ListenOptions {
    ListenOptions::default()
}

async fn pair(io: &Io, address: &Address) -> (Stream, Stream) {
    let listener = io.listen(address, &default_options()).unwrap();
    let client = io.connect(listener.address()).await.unwrap();
    let (server, _) = listener.accept().await.unwrap();
    (client, server)
}

async fn read_all(stream: &Stream) -> Vec<u8> {
    let mut all = Vec::new();
    loop {
        let (count, back) = stream.read(all).await;
        all = back;
        if count.unwrap() == 0 {
            return all;
        }
    }
}

fn pattern(seed: u32, len: usize) -> Vec<u8> {
    (0..len).map(|at| (at as u32).wrapping_mul(2_654_435_761).wrapping_add(seed) as u8).collect()
}

/// Writes `bytes` in slices of odd sizes, several per send.
async fn write_in_slices(stream: &Stream, bytes: &Bytes) {
    for part in bytes.chunks(777_777) {
        let slices = part.chunks(4_099).map(|slice| bytes.slice_ref(slice)).collect();
        stream.write(slices).await.unwrap();
    }
}

/// 20 MB sent in each direction at once arrive complete and in order on every type of socket.
#[test]
fn big_transfers_both_ways() {
    on_each_driver(|io, directory| async move {
        let name = format!("ringbolt-test-{}-{:?}", std::process::id(), io.engine_name());
        let kinds =
            [local(), Address::Unix(directory.join("s")), Address::Abstract(name.into_bytes())];
        for address in kinds {
            let (client, server) = pair(&io, &address).await;
            let (up, down) =
                (Bytes::from(pattern(1, 20_000_000)), Bytes::from(pattern(2, 20_000_000)));
            let writers = [(client.clone(), up.clone()), (server.clone(), down.clone())];
            let reader = server.clone();
            let expected = up.clone();
            let reading = io.spawn("reader", async move {
                let mut all = Vec::new();
                while all.len() < expected.len() {
                    let (count, back) = reader.read(all).await;
                    all = back;
                    assert!(count.unwrap() > 0);
                }
                assert!(all == expected);
            });
            let writing = writers.map(|(stream, bytes)| {
                io.spawn("writer", async move { write_in_slices(&stream, &bytes).await })
            });
            let mut all = Vec::new();
            while all.len() < down.len() {
                let (count, back) = client.read(all).await;
                all = back;
                assert!(count.unwrap() > 0);
            }
            assert!(all == down);
            reading.await;
            for writer in writing {
                writer.await;
            }
        }
    });
}

/// After the client shuts down its sending half, the server reads EOF and can still send to it.
#[test]
fn a_half_closed_client_still_receives() {
    on_each_driver(|io, directory| async move {
        let path = directory.join("s");
        let listener = io.listen(&Address::Unix(path.clone()), &default_options()).unwrap();
        let remote = std::thread::spawn(move || {
            let mut stream = UnixStream::connect(path).unwrap();
            stream.write_all(b"question").unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            response
        });
        let (stream, client) = listener.accept().await.unwrap();
        let (process, user, group) = client.credentials.unwrap();
        assert_eq!(u32::try_from(process).unwrap(), std::process::id());
        assert_eq!(user, rustix::process::getuid().as_raw());
        assert_eq!(group, rustix::process::getgid().as_raw());
        assert_eq!(read_all(&stream).await, b"question");
        stream.write(vec![Bytes::from_static(b"ans"), Bytes::from_static(b"wer")]).await.unwrap();
        drop(stream);
        assert_eq!(remote.join().unwrap(), "answer");
    });
}

/// After a reset, the read fails with `ConnectionReset` and the next write fails too.
#[test]
fn a_connection_reset_is_reported() {
    on_each_driver(|io, _| async move {
        let (client, server) = pair(&io, &local()).await;
        // Closing a socket with unread data makes the kernel send a reset.
        server.write(vec![Bytes::from_static(b"unread")]).await.unwrap();
        let (count, _) = client.read(Vec::new()).await;
        assert_eq!(count.unwrap(), 6);
        client.write(vec![Bytes::from_static(b"lost")]).await.unwrap();
        server.write(vec![Bytes::from_static(b"more")]).await.unwrap();
        drop(server);
        let (mut count, mut into) = client.read(Vec::new()).await;
        while count.as_ref().is_ok_and(|count| *count > 0) {
            (count, into) = client.read(into).await;
        }
        let reset = count.unwrap_err();
        assert_eq!(reset.kind(), ErrorKind::ConnectionReset);
        let error = client.write(vec![Bytes::from_static(b"x")]).await.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset));
    });
}

/// A cancelled read does not consume data that arrives later.
#[test]
fn a_cancelled_read_loses_nothing() {
    on_each_driver(|io, _| async move {
        let (client, server) = pair(&io, &local()).await;
        for round in 0..50u32 {
            let wait = Duration::from_micros(u64::from(round) * 20);
            assert!(io.timeout(wait, client.read(Vec::new())).await.is_none());
        }
        let sent = pattern(3, 100_000);
        let bytes = Bytes::from(sent.clone());
        let writer = server.clone();
        let writing = io.spawn("writer", async move {
            for part in bytes.chunks(1000) {
                writer.write(vec![bytes.slice_ref(part)]).await.unwrap();
            }
            drop(writer);
        });
        drop(server);
        let mut all = Vec::new();
        while all.len() < sent.len() {
            let (count, back) = client.read(all).await;
            all = back;
            assert!(count.unwrap() > 0);
        }
        writing.await;
        assert!(all == sent);
        assert_eq!(client.read(Vec::new()).await.0.unwrap(), 0);
    });
}

/// A local shutdown ends a pending read, and the remote side reads EOF.
#[test]
fn shutdown_ends_both_sides() {
    on_each_driver(|io, directory| async move {
        let (client, server) = pair(&io, &Address::Unix(directory.join("s"))).await;
        let ender = client.clone();
        let handle = io.clone();
        let ending = io.spawn("ender", async move {
            handle.sleep(Duration::from_millis(5)).await;
            ender.shutdown();
        });
        assert_eq!(client.read(Vec::new()).await.0.unwrap(), 0);
        assert_eq!(server.read(Vec::new()).await.0.unwrap(), 0);
        ending.await;
        assert!(client.write(vec![Bytes::from_static(b"x")]).await.is_err());
    });
}

/// A receiver that does not read blocks the sender. Once it reads, all data arrives.
#[test]
fn a_slow_reader_blocks_the_writer() {
    on_each_driver(|io, directory| async move {
        let (client, server) = pair(&io, &Address::Unix(directory.join("s"))).await;
        let bytes = Bytes::from(pattern(4, 8 << 20));
        let sent = bytes.clone();
        let writing = io.spawn("writer", async move {
            client.write(vec![sent]).await.unwrap();
        });
        io.sleep(Duration::from_millis(50)).await;
        assert!(!writing.is_finished());
        assert!(read_all(&server).await == bytes);
        writing.await;
    });
}

/// A socket file gets the requested mode and is removed when its listener is dropped.
#[test]
fn socket_files_get_their_mode_and_are_removed() {
    on_each_driver(|io, directory| async move {
        let path = directory.join("s");
        let owner = Some(rustix::process::getuid().as_raw());
        let how = ListenOptions {
            socket_mode: Some(0o640),
            socket_owner: Some((owner, None)),
            ..default_options()
        };
        let listener = io.listen(&Address::Unix(path.clone()), &how).unwrap();
        let metadata = std::fs::metadata(&path).unwrap();
        assert!(metadata.file_type().is_socket());
        assert_eq!(metadata.permissions().mode() & 0o777, 0o640);
        drop(listener);
        assert!(!path.exists());
    });
}

/// A stale socket file is replaced, but a live socket or a regular file is not. A listener does not
/// remove a file that has replaced its own.
#[test]
fn stale_sockets_are_replaced_live_ones_not() {
    on_each_driver(|io, directory| async move {
        let path = directory.join("s");
        let address = Address::Unix(path.clone());
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        let listener = io.listen(&address, &default_options()).unwrap();
        let error = io.listen(&address, &default_options()).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        io.connect(&address).await.unwrap();
        std::fs::remove_file(&path).unwrap();
        let other = UnixListener::bind(&path).unwrap();
        drop(listener);
        assert!(path.exists());
        drop(other);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        let error = io.listen(&address, &default_options()).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    });
}

/// Binding a port in use fails unless both listeners set SO_REUSEPORT. Connecting to an address
/// without a listener fails.
#[test]
fn ports_in_use_and_refused() {
    on_each_driver(|io, directory| async move {
        let first = io.listen(&local(), &default_options()).unwrap();
        let error = io.listen(first.address(), &default_options()).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::AddrInUse);
        let shared = ListenOptions { reuse_port: true, ..default_options() };
        let one = io.listen(&local(), &shared).unwrap();
        let _two = io.listen(one.address(), &shared).unwrap();
        let address = first.address().clone();
        drop(first);
        let error = io.connect(&address).await.err().unwrap();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        let error = io.connect(&Address::Unix(directory.join("none"))).await.err().unwrap();
        assert_eq!(error.kind(), ErrorKind::NotFound);
    });
}

/// A cancelled accept does not consume a later connection.
#[test]
fn a_cancelled_accept_loses_no_connection() {
    on_each_driver(|io, directory| async move {
        let listener = io.listen(&Address::Unix(directory.join("s")), &default_options()).unwrap();
        assert!(io.timeout(Duration::from_millis(5), listener.accept()).await.is_none());
        let address = listener.address().clone();
        let clients: Vec<_> = (0..200)
            .map(|number: u32| {
                let (io, address) = (io.clone(), address.clone());
                io.clone().spawn("client", async move {
                    let stream = io.connect(&address).await.unwrap();
                    let bytes = Bytes::copy_from_slice(&number.to_le_bytes());
                    stream.write(vec![bytes]).await.unwrap();
                    assert_eq!(read_all(&stream).await, number.to_le_bytes());
                })
            })
            .collect();
        for _ in 0..200 {
            let (stream, _) = io.timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
            let (count, bytes) = stream.read(Vec::new()).await;
            assert_eq!(count.unwrap(), 4);
            stream.write(vec![Bytes::from(bytes)]).await.unwrap();
        }
        for client in clients {
            client.await;
        }
    });
}

/// The remote kernel acknowledges a segment although no task reads it. A Unix socket has no counts.
#[test]
fn segments_are_acknowledged_without_a_reader() {
    on_each_driver(|io, directory| async move {
        let (client, _server) = pair(&io, &local()).await;
        let before = client.segments().unwrap().received;
        client.write(vec![Bytes::from_static(b"ping")]).await.unwrap();
        let acknowledged = async {
            while client.segments().is_none_or(|it| it.received == before || it.unacknowledged > 0)
            {
                io.sleep(Duration::from_millis(1)).await;
            }
        };
        io.timeout(TIMEOUT, acknowledged).await.expect("an acknowledgement");
        let (client, _server) = pair(&io, &Address::Unix(directory.join("s"))).await;
        assert_eq!(client.segments(), None);
    });
}
