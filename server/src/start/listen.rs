//! Accepts the connections of the listeners.

use std::rc::Rc;

use ringbolt_io::{ClientAddress, Io, Stream, error_text};

use super::bind::BoundListener;
use super::limits::{ACCEPT_PAUSE, FILES_RESERVED, KEYSPACE_FILES, SHARD_FILES};
use crate::connection::Connection;
use crate::log;
use crate::peers::PeerPort;
use crate::relay::Placement;
use crate::rpc::ListenerContext;

/// The connection limit of each keyspace, given the process's limit of open `files`.
#[must_use]
pub fn connections_max(files: u64, keyspaces: usize, shards: usize) -> usize {
    let files = usize::try_from(files).unwrap_or(usize::MAX);
    let reserved = FILES_RESERVED + shards * SHARD_FILES + keyspaces * KEYSPACE_FILES;
    // Under a low limit, reserve only half: a WAL rarely reaches its maximum number of segments.
    let left = files.saturating_sub(reserved.min(files / 2).max(FILES_RESERVED));
    (left / keyspaces.max(1)).max(1)
}

/// The accept loop, which pauses at the connection limit. Dropping it closes the listener.
pub async fn accept(io: Io, bound: BoundListener, context: ListenerContext, placement: Placement) {
    let mut has_warned = false;
    loop {
        has_warned &= placement.open() > placement.open_max / 8 * 7;
        if placement.open() >= placement.open_max && !std::mem::replace(&mut has_warned, true) {
            let fields = vec![
                ("address", bound.url.address().into()),
                ("connections", placement.open_max.into()),
            ];
            log::warn(
                "connection limit reached; raise the limit of open files to accept more",
                fields,
            );
        }
        while placement.open() >= placement.open_max {
            // Only connections of this shard notify when they close, so poll for the others.
            let _ended_or_not = io.timeout(ACCEPT_PAUSE, placement.local.freed.notified()).await;
        }
        let (stream, client) = next_connection(&io, &bound).await;
        if let Some((stream, client)) = placement.place(stream, bound.identify(client)) {
            let connection = Connection::new(&io, stream, client, context.clone());
            placement.local.clone().serve(&io, connection, || ());
        }
    }
}

/// The accept loop of a peer listener. It never pauses, so clients cannot lock out the peers.
pub async fn accept_peers(io: Io, bound: BoundListener, port: Rc<PeerPort>) {
    loop {
        let (stream, client) = next_connection(&io, &bound).await;
        port.accept(stream, client);
    }
}

async fn next_connection(io: &Io, bound: &BoundListener) -> (Stream, ClientAddress) {
    loop {
        match bound.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                let fields = vec![
                    ("address", bound.url.address().into()),
                    ("error", error_text(&error).into()),
                ];
                log::warn("could not accept a connection", fields);
                io.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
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
