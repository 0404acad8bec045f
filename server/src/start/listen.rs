//! Accepts the connections of the listeners.

use std::rc::Rc;
use std::sync::Arc;

use ringbolt_io::local::until_cancelled;
use ringbolt_io::{ClientAddress, Io, Stream, error_text, process};

use super::bind::BoundListener;
use super::limits::{
    ACCEPT_PAUSE, FILES_RESERVED, HANDSHAKE_MEMORY_BYTES, KEYSPACE_FILES, SHARD_FILES,
    TEMPORARY_FILES,
};
use crate::cluster::peers::PeerPort;
use crate::log;
use crate::net::handshake::{Accepted, Acceptor, Handshakes};
use crate::net::socket::Socket;
use crate::relay::Placement;
use crate::rpc::connection::Connection;
use crate::rpc::{ClientInfo, ListenerContext};

/// The connection limit of each keyspace, given the process's limit of open `files`.
#[must_use]
pub fn connections_max(files: u64, keyspaces: usize, shards: usize) -> usize {
    let files = usize::try_from(files).unwrap_or(usize::MAX);
    let reserved = FILES_RESERVED + shards * SHARD_FILES + keyspaces * KEYSPACE_FILES;
    // Under a low limit, reserve only half: a WAL rarely reaches its maximum number of segments.
    let left = files.saturating_sub(reserved.min(files / 2).max(FILES_RESERVED));
    (left / keyspaces.max(1)).max(1)
}

/// The accept loop of a listener. Above the connection limit, it serves a connection only
/// temporarily, for a few seconds. The listener closes when its last reference is dropped.
pub async fn accept(
    io: Io,
    bound: Rc<BoundListener>,
    context: ListenerContext,
    placement: Placement,
    handshakes: Arc<Handshakes>,
) {
    let serve = async |stream, session, client| {
        if placement.open() - placement.local.above_limit_count() >= placement.open_max {
            let connection =
                Connection::new(&io, Socket::new(stream, session), client, context.clone());
            placement.local.clone().serve_above_limit(&io, connection);
        } else if let Some((socket, client)) = placement.place(&io, stream, session, client).await {
            let connection = Connection::new(&io, socket, client, context.clone());
            placement.local.clone().serve(&io, connection, || ());
        }
    };
    let acceptor = bound.url.is_tls().then(|| {
        let count = placement.local.handshakes.clone();
        let memory_max = process::memory_bytes().unwrap_or(u64::MAX) / HANDSHAKE_MEMORY_BYTES;
        let limit = placement.open_max.min(usize::try_from(memory_max).unwrap_or(usize::MAX));
        Acceptor::for_clients(&io, &handshakes, bound.admits_plaintext, limit, count)
    });
    let accepting = async {
        loop {
            wait_for_capacity(&io, &placement).await;
            let (stream, client) = next_connection(&io, &bound).await;
            let client = bound.identify(client);
            match &acceptor {
                Some(acceptor) => acceptor.submit(stream, client).await,
                None => serve(stream, None, client).await,
            }
        }
    };
    let established =
        take_established(acceptor.as_ref(), async |accepted| match io.adopt(accepted.socket) {
            Ok(stream) => serve(stream, accepted.session, accepted.client).await,
            Err(error) => warn_not_accepted(&bound, &error),
        });
    let _never: Option<()> = until_cancelled(established, accepting).await;
}

/// The accept loop of a peer listener. It ignores the connection limit, so clients cannot lock out
/// the peers.
pub async fn accept_peers(
    io: Io,
    bound: BoundListener,
    port: Rc<PeerPort>,
    handshakes: Arc<Handshakes>,
) {
    let acceptor = (bound.url.is_tls())
        .then(|| Acceptor::for_peers(&io, &handshakes, &bound.url, PeerPort::can_route));
    let accepting = async {
        loop {
            let (stream, client) = next_connection(&io, &bound).await;
            let client = ClientInfo::from(client);
            if let Some(acceptor) = &acceptor {
                acceptor.submit(stream, client).await;
            } else if let Ok(socket) = stream.detach() {
                // Detaching does not fail here: both real drivers can detach an unused socket.
                port.accept(Accepted { socket, session: None, client });
            }
        }
    };
    let established = take_established(acceptor.as_ref(), async |accepted| port.accept(accepted));
    let _never: Option<()> = until_cancelled(established, accepting).await;
}

/// Passes each connection whose handshake is complete to `serve`. Never returns.
async fn take_established(acceptor: Option<&Acceptor>, serve: impl AsyncFn(Accepted)) {
    let Some(acceptor) = acceptor else { return std::future::pending().await };
    loop {
        serve(acceptor.next().await).await;
    }
}

/// Waits while the keyspace has no file descriptor left, not even for a temporary connection.
async fn wait_for_capacity(io: &Io, placement: &Placement) {
    while placement.sockets() >= placement.open_max + TEMPORARY_FILES {
        // Only connections of this shard notify when they close, so poll for the others.
        let _ended_or_not = io.timeout(ACCEPT_PAUSE, placement.local.freed.notified()).await;
    }
}

async fn next_connection(io: &Io, bound: &BoundListener) -> (Stream, ClientAddress) {
    loop {
        match bound.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                warn_not_accepted(bound, &error);
                io.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn warn_not_accepted(bound: &BoundListener, error: &std::io::Error) {
    let fields = vec![("address", bound.url.address().into()), ("error", error_text(error).into())];
    log::warn("could not accept a connection", fields);
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::limits::WAL_SEGMENTS_MAX;

    use super::*;

    /// Idle connections must not use up the file descriptors. Without one for its next segment, the
    /// WAL would block every write.
    #[test]
    fn connections_leave_file_descriptors_for_the_wal() {
        for (files, keyspaces, shards) in [(1024, 1, 1), (20_000, 1, 2), (65_536, 9, 8)] {
            let connections = connections_max(files, keyspaces, shards) * keyspaces;
            let left = usize::try_from(files).unwrap() - connections;
            assert!(left >= 150 + keyspaces * WAL_SEGMENTS_MAX, "{left} of {files}");
        }
        assert!(connections_max(20_000, 1, 2) > 19_000);
        assert_eq!([400, 250, 150].map(|files| connections_max(files, 1, 1)), [200, 100, 1]);
    }
}
