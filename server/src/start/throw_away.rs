//! What `ringbolt dev` adds to a start. No flag leads here, so no other server can be reset.

use std::rc::Rc;
use std::sync::Arc;

use ringbolt_engine::replica::{Replica, ReplicaConfig};
use ringbolt_engine::store::InitialContents;
use ringbolt_io::{Io, TaskHandle};

use super::sockets::Endpoints;

type SpawnTask = dyn Fn(&Io, Rc<Replica>) -> TaskHandle + Send + Sync;

/// The additions for the only keyspace of a throw-away store.
#[derive(Clone)]
pub struct ThrowAway {
    /// What the store begins with, unless it is empty.
    pub contents: Option<InitialContents>,
    /// Spawns one more background task on the keyspace's shard, before any client is served.
    pub spawn_task: Arc<SpawnTask>,
}

impl ThrowAway {
    pub(super) fn adapt(&self, settings: &mut ReplicaConfig, endpoints: &Endpoints) {
        settings.initial_contents.clone_from(&self.contents);
        // Only now is a free port known. It is advertised alone, because an HTTP client that
        // follows the member list would also try the socket.
        if let Some(tcp) = endpoints.client.iter().find(|url| !url.is_unix()) {
            settings.client_urls = vec![tcp.to_string()];
        }
    }
}
