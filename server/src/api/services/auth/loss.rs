//! Tells the operator when a store in memory mode has come back without its users.
//!
//! Such a store starts empty, and so with auth disabled. Nothing in the store shows that it was
//! protected before, so an empty marker file in the keyspace's directory records that. The file
//! only triggers the log line.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::rc::Rc;

use ringbolt_engine::replica::Mode;
use ringbolt_io::{OpenFlags, error_text};

use crate::api::services::{Keyspace, run};
use crate::log;

/// The file that exists while this member last saw auth enabled.
const MARKER_FILE: &str = "auth-was-enabled";

const LOST: &str = "authentication is disabled and every client has full access: this store has \
                    lost its users and roles, because it runs with --fsync=memory";

impl Keyspace {
    /// Logs an error if auth was enabled before the start, and the users are gone. Call it when the
    /// replica is ready, because by then it has fetched any users that its peers still have.
    pub async fn report_lost_users(&self) {
        let (is_enabled, is_unused) = {
            let store = &self.replica.state().auth;
            (store.is_enabled(), store.is_unused())
        };
        let path = marker_path(self);
        if !is_unused {
            record(self, is_enabled).await;
        } else if self.io.disk().size(&path).await.is_ok_and(|size| size.is_some()) {
            let next = format!(
                "add the users again and run: etcdctl auth enable; if the store may stay open, \
                 delete {}",
                path.display()
            );
            let name = self.replica.config().cluster.keyspace.as_str();
            log::error(LOST, vec![("keyspace", name.into()), ("next-step", next.into())]);
        }
    }
}

/// Creates the marker file the first time that this member finds auth enabled. This covers the
/// members that did not receive the `AuthEnable` request themselves.
#[inline]
pub(in crate::api::services) fn note_enabled(keyspace: &Rc<Keyspace>) {
    if !keyspace.authenticator.is_recorded.replace(true) {
        let owned = keyspace.clone();
        run(keyspace, "auth-marker", async move { record(&owned, true).await });
    }
}

/// Creates or removes the file. It is durable on return, or else the failure is logged.
pub(super) async fn record(keyspace: &Keyspace, is_enabled: bool) {
    keyspace.authenticator.is_recorded.set(is_enabled);
    let (config, disk, path) =
        (keyspace.replica.config(), keyspace.io.disk(), marker_path(keyspace));
    if config.mode != Mode::Memory {
        return;
    }
    let recorded = async {
        if is_enabled {
            disk.open(&path, OpenFlags { create: true, write: true, ..OpenFlags::READ }).await?;
        } else {
            disk.remove(&path).await?;
        }
        disk.sync_dir(&config.directory).await
    };
    let is_failure = |error: &io::Error| is_enabled || error.kind() != ErrorKind::NotFound;
    if let Some(error) = recorded.await.err().filter(is_failure) {
        let path = path.display().to_string();
        let fields = vec![("path", path.into()), ("error", error_text(&error).into())];
        log::warn(
            "cannot record whether auth is enabled; a restart may not report its loss",
            fields,
        );
    }
}

fn marker_path(keyspace: &Keyspace) -> PathBuf {
    keyspace.replica.config().directory.join(MARKER_FILE)
}
