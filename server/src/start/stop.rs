//! The graceful stop of a shard: hands over leadership, drains the clients, closes the replicas.
//!
//! The links to the peers stay up until a replica closes, because open calls still need a quorum.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Replica;
use ringbolt_io::Io;

use super::keyspace::RunningKeyspace;
use super::limits::{
    DRAIN_POLL_INTERVAL, DRAIN_POLL_INTERVAL_MIN, DRAIN_TIME_MAX, RESPONSE_TIME_MAX,
};
use super::startup_log::{member_fields, time};
use crate::limits::CLOSE_TIME_MAX;
use crate::log;
use crate::relay::RemoteKeyspaces;

/// Transfers the leadership of all keyspaces, concurrently. Clients are still served meanwhile.
pub async fn hand_over(io: &Io, running: &[Rc<RunningKeyspace>]) {
    let spawn = |keyspace: &Rc<RunningKeyspace>| {
        let (task_io, keyspace) = (io.clone(), keyspace.clone());
        io.spawn("hand-over", async move {
            transfer_leadership(&task_io, &keyspace.name, &keyspace.replica).await;
        })
    };
    let transfers: Vec<_> = running.iter().map(spawn).collect();
    for transfer in transfers {
        transfer.await;
    }
}

/// Hands over one keyspace, with the log lines of etcd's `TryLeadershipTransferOnShutdown`.
async fn transfer_leadership(io: &Io, keyspace: &str, replica: &Replica) {
    let (status, started) = (replica.status(), io.now());
    let fields = |more| member_fields(keyspace, replica, more);
    let leader = status.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string());
    let current = || vec![("current-leader-member-id", leader.as_str().into())];
    let is_sole_voter = replica.members().conf_state().voters == [status.member_id.0];
    let is_due = !is_sole_voter && status.leader == Some(status.member_id);
    let message = match (is_due, is_sole_voter) {
        (true, _) => "leadership transfer starting",
        (false, true) => "skipped leadership transfer for single voting member cluster",
        (false, false) => "skipped leadership transfer; local server is not leader",
    };
    log::info(message, fields(current()));
    // A follower needs this call too: it must not campaign while it stops.
    match replica.hand_over().await {
        _ if !is_due => {}
        Some(successor) => {
            let outcome = vec![
                ("old-leader-member-id", leader.as_str().into()),
                ("new-leader-member-id", successor.to_string().into()),
                ("took", time(io.now().since(started))),
            ];
            log::info("leadership transfer finished", fields(outcome));
        }
        None => {
            let error = "no other voter took over; the others elect a leader if they have a quorum";
            log::warn("leadership transfer failed", fields(vec![("error", error.into())]));
        }
    }
}

/// Shuts down in reverse order of startup: stops accepting, drains the open calls, sends their
/// responses, then closes the replicas and the connections.
pub async fn close(io: &Io, running: &[Rc<RunningKeyspace>], remote_connections: &RemoteKeyspaces) {
    for keyspace in running {
        for task in keyspace.tasks.take() {
            task.abort();
        }
        keyspace.connections.shut_down();
        keyspace.home.shut_down();
    }
    remote_connections.shut_down();
    let has_pending = |keyspace: &Rc<RunningKeyspace>| {
        keyspace.connections.has_pending_responses() || keyspace.home.has_pending_responses()
    };
    wait_while(io, DRAIN_TIME_MAX, || {
        running.iter().any(has_pending) || remote_connections.has_pending_responses()
    })
    .await;
    // Responses may still be in transit. A client that has read them closes its connection.
    let closing = || running.iter().any(|keyspace| keyspace.connections.any_closing());
    wait_while(io, CLOSE_TIME_MAX, || closing() || remote_connections.is_draining()).await;
    // An accepted write gets its response, even if the disk is slow.
    wait_while(io, RESPONSE_TIME_MAX, || remote_connections.awaits_home_responses()).await;
    remote_connections.close();
    // The other shards are stopping too. They close their channels once their calls have ended.
    let connected = || running.iter().any(|keyspace| keyspace.home.is_connected());
    wait_while(io, DRAIN_TIME_MAX + CLOSE_TIME_MAX + RESPONSE_TIME_MAX, connected).await;
    for keyspace in running {
        // Makes all accepted writes durable and sets the clean-shutdown flag.
        keyspace.replica.close().await;
        keyspace.connections.close();
        log::info("closed keyspace", vec![("keyspace", keyspace.name.as_str().into())]);
    }
    // Let the last frames be written before the sockets close.
    io.sleep(DRAIN_POLL_INTERVAL).await;
}

/// Polls `busy` until it is false, for at most `time_max`.
async fn wait_while(io: &Io, time_max: Duration, busy: impl Fn() -> bool) {
    let started = io.now();
    while busy() && io.now() < started + time_max {
        // Most waits are only for another shard to wake up, so the first pauses are short.
        io.sleep(io.now().since(started).clamp(DRAIN_POLL_INTERVAL_MIN, DRAIN_POLL_INTERVAL)).await;
    }
}
