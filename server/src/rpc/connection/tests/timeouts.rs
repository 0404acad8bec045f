//! Each connection timeout fires on time and not earlier, and spares a live connection.

use std::time::Duration;

use bytes::Bytes;

use super::client::Client;
use super::fixture;
use crate::codec::http2::frame::{PREFACE, flag, kind, put_settings};
use crate::limits::{HANDSHAKE_TIME_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};

/// Allowance for network latency and for the closing frames.
const SLACK: Duration = Duration::from_secs(1);

/// Sends `begin`, then one byte of `rest` every 25 s. Returns the time until the server closes.
async fn trickle(mut client: Client, begin: &[u8], rest: &[u8]) -> Duration {
    let start = client.io.now();
    client.out.extend_from_slice(begin);
    client.flush().await;
    let (io, stream) = (client.io.clone(), client.stream.clone());
    let rest = rest.to_vec();
    client.io.spawn("trickle", async move {
        for byte in rest {
            io.sleep(Duration::from_secs(25)).await;
            if stream.write(vec![Bytes::from(vec![byte])]).await.is_err() {
                return;
            }
        }
    });
    client.until_closed().await;
    client.io.now() - start
}

/// An incomplete handshake is closed after `HANDSHAKE_TIME_MAX`, even if the client trickles bytes.
/// The cases stop before any byte, within a request line, within the preface, and before the end of
/// the first SETTINGS frame.
#[test]
fn unfinished_handshake() {
    let settings = [PREFACE, &b"\0\0\x06\x04\0\0\0\0\0\0"[..]].concat();
    let cases: Vec<(Vec<u8>, &'static [u8])> = vec![
        (Vec::new(), b""),
        (b"GET /health HT".to_vec(), b""),
        (b"GET /".to_vec(), b"abcdef"),
        (PREFACE[..1].to_vec(), b"RI * HTTP"),
        (PREFACE[..PREFACE.len() - 1].to_vec(), b""),
        (PREFACE.to_vec(), b""),
        (PREFACE.to_vec(), b"\0\0\x06\x04\0\0\0"),
        (settings, b""),
    ];
    for (begin, rest) in cases {
        fixture().run(move |client| async move {
            let took = trickle(client, &begin, rest).await;
            assert!(took >= HANDSHAKE_TIME_MAX, "{begin:?}: {took:?}");
            assert!(took < HANDSHAKE_TIME_MAX + SLACK, "{begin:?}: {took:?}");
        });
    }
}

/// A handshake that completes at the last moment is accepted. After it, the handshake timeout
/// applies neither to an idle connection nor to a partial frame or header block.
#[test]
fn slow_handshake_and_idle_connection() {
    fixture().run(|mut client| async move {
        client.out.extend_from_slice(PREFACE);
        client.flush().await;
        client.io.sleep(HANDSHAKE_TIME_MAX - SLACK).await;
        client.frame(kind::SETTINGS, 0, 0, b"");
        client.flush().await;
        client.io.sleep(3 * HANDSHAKE_TIME_MAX).await;
        client.call(1, "KV/Put", &[]);
        client.message(1, b"late", true);
        let last = client.out.len() - 1;
        let rest = client.out.split_off(last);
        client.flush().await;
        client.io.sleep(3 * HANDSHAKE_TIME_MAX).await;
        client.out.extend_from_slice(&rest);
        assert_eq!(client.response(1).await.messages(), [b"late"]);
        client.frame(kind::HEADERS, flag::END_STREAM, 3, b"\x82\x86");
        client.flush().await;
        client.io.sleep(3 * HANDSHAKE_TIME_MAX).await;
        client.frame(kind::CONTINUATION, flag::END_HEADERS, 3, b"\x84");
        assert_eq!(client.response(3).await.get(":status"), Some("200"));
    });
}

/// A client that does not acknowledge a keepalive ping is disconnected, although no input ever
/// wakes the reader.
#[test]
fn keepalive_timeout_closes_the_connection() {
    fixture().run(|client| async move {
        let mut client = client.handshake();
        let start = client.io.now();
        client.until_closed().await;
        let took = client.io.now() - start;
        let least = KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT;
        assert!(took >= least && took < least + SLACK, "{took:?}");
        assert_eq!(client.goaways, [0]);
    });
}

/// A client that acknowledges keepalive pings stays connected.
#[test]
fn client_that_acks_pings() {
    fixture().run(|client| async move {
        let mut client = client.handshake();
        client.until(|client| !client.responses.is_empty()).await;
        client.io.sleep(KEEPALIVE_INTERVAL - SLACK).await;
        client.until(|client| !client.out.is_empty()).await;
        client.flush().await;
        client.io.sleep(Duration::from_secs(3600)).await;
        client.call(1, "KV/Put", &[]);
        client.message(1, b"alive", true);
        assert_eq!(client.response(1).await.messages(), [b"alive"]);
    });
}

/// As in etcd, only a TLS port that also serves HTTP neither counts pings nor sends them.
#[test]
fn keepalive_rules_depend_on_the_port() {
    for (is_tls, with_web) in [(true, true), (true, false), (false, true)] {
        super::Fixture { is_tls, with_web, ..fixture() }.run(move |client| async move {
            let mut client = client.handshake();
            (0..6).for_each(|_| client.frame(kind::PING, 0, 0, &[0; 8]));
            client.flush().await;
            if is_tls && with_web {
                client.io.sleep(KEEPALIVE_INTERVAL + 2 * KEEPALIVE_TIMEOUT).await;
                client.call(1, "KV/Put", &[]);
                client.message(1, b"alive", true);
                assert_eq!(client.response(1).await.messages(), [b"alive"]);
            } else {
                client.until_closed().await;
                assert_eq!(client.goaways, [11], "ENHANCE_YOUR_CALM");
            }
        });
    }
}

/// Backpressure: the server stops reading from a client that never reads its responses, and resumes
/// when it does. Responses still queued on their streams count towards the limit.
#[test]
fn unread_responses_apply_backpressure() {
    fixture().run(|client| async move {
        let mut client = client.handshake().with_max_windows();
        let mut count = 0;
        let unread = loop {
            for _ in 0..100 {
                client.call(2 * count + 1, "KV/Put", &[]);
                client.message(2 * count + 1, b"x", true);
                count += 1;
            }
            let (stream, bytes) = (client.stream.clone(), client.out.split().freeze());
            let mut write = Box::pin(async move { stream.write(vec![bytes]).await });
            if client.io.timeout(Duration::from_secs(30), &mut write).await.is_none() {
                break write;
            }
            assert!(count < 100_000, "all {count} calls were taken");
        };
        assert!(count > 1_000, "nothing was taken after {count} calls");
        client.io.spawn("the rest", async move {
            let _ = unread.await;
        });
        assert_eq!(client.response(2 * count - 1).await.messages(), [b"x"]);
        let ended = client.responses.values().filter(|response| response.ended).count();
        assert_eq!(ended + 1, usize::try_from(count).expect("small"));
    });
}

/// Streams that are blocked on the connection's window do not count as output backpressure. The
/// server must keep reading, or it would never see the WINDOW_UPDATE.
#[test]
fn responses_blocked_on_flow_control() {
    fixture().run(|client| async move {
        let mut client = client.handshake();
        put_settings(&mut client.out, &[(4, 0)]);
        // One response uses the whole connection window.
        client.call(1, "KV/Put", &[]);
        client.frame(kind::WINDOW_UPDATE, 0, 1, &65_535_u32.to_be_bytes());
        client.message(1, &[7; 65_530], true);
        assert_eq!(client.response(1).await.messages().len(), 1);
        // Open the other calls, then give all of them stream credit in a single read.
        let streams = (1..=2_500).map(|index| 2 * index + 1);
        for stream in streams.clone() {
            client.call(stream, "KV/Put", &[]);
            client.message(stream, b"x", true);
        }
        client.until(|client| client.responses.contains_key(&5_001)).await;
        for stream in streams {
            client.frame(kind::WINDOW_UPDATE, 0, stream, &100_u32.to_be_bytes());
        }
        client.flush().await;
        client.io.sleep(SLACK).await;
        client.frame(kind::WINDOW_UPDATE, 0, 0, &0x00ff_0000_u32.to_be_bytes());
        let start = client.io.now();
        assert_eq!(client.response(5_001).await.messages(), [b"x"]);
        let took = client.io.now() - start;
        assert!(took < SLACK, "it had to be woken by our ping: {took:?}");
    });
}
