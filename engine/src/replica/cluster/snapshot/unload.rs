//! Frees a follower's keys in memory when a snapshot from the leader does not fit beside them.
//!
//! ```text
//! loaded ─► unloaded ─┬─ the snapshot is installed ──────────────────────► loaded
//!                     ├─ it fails: read the checkpoint and the WAL again ─► loaded
//!                     └─ it fails in memory mode: ask for another, or stop
//! ```
//!
//! The files and Raft's log are untouched, so the member can still vote. While it is unloaded, it
//! accepts and applies no entries and writes no checkpoint, and its reads wait.

use std::rc::Rc;

use crate::limits::{MEMORY_RETURN_TIME, UNLOADED_TIMEOUTS_MAX};
use crate::replica::{Mode, Replica, sleep_while};
use crate::state::{LogEntry, State};
use crate::store::memory_limit::MemoryGuard;
use crate::store::{checkpoint_files, replay};
use crate::types::{RaftIndex, Term};

/// The snapshot does not fit in memory, even without the old keys.
pub(in crate::replica::cluster) struct NoMemory;

/// Makes room for the next part of a snapshot that takes `received_bytes` so far. The caller holds
/// `Checkpointer::exclusive` until the snapshot is installed or dropped.
///
/// # Errors
/// The kernel would soon kill the process.
pub(in crate::replica::cluster) async fn make_room(
    replica: &Replica,
    received_bytes: u64,
) -> Result<(), NoMemory> {
    // A snapshot does not announce its size, so it counts as at least that of the old state.
    let bytes = received_bytes.max(replica.state.borrow().stored_bytes());
    let memory = replica.memory.as_ref();
    let must_wait = || memory.is_some_and(|it| it.must_await_loads(received_bytes));
    sleep_while(&replica.io, replica.config.heartbeat_interval, must_wait).await;
    if replica.config.always_unloads
        || memory.is_some_and(|it| it.is_full_with(bytes) || it.is_process_full())
    {
        unload(replica).await;
    }
    let is_critical = || memory.is_some_and(MemoryGuard::is_process_critical);
    if !is_critical() {
        return Ok(());
    }
    replica.io.sleep(MEMORY_RETURN_TIME).await;
    if is_critical() { Err(NoMemory) } else { Ok(()) }
}

/// Frees the keys, and returns whether there were any. As for [`make_room`], the caller holds
/// `Checkpointer::exclusive`.
pub(in crate::replica::cluster) async fn unload(replica: &Replica) -> bool {
    // A leader never unloads: it may be sending its state, and Raft drops a snapshot from the
    // previous leader anyway.
    if replica.state.borrow().mvcc.indexed_keys_count() == 0 || replica.view.get().is_leader {
        return false;
    }
    // Without its directory, the member could neither store the snapshot nor read its keys again.
    if replica.lifecycle.is_gone() {
        return false;
    }
    tracing::info!(
        keyspace = replica.config.cluster.keyspace,
        "stored-bytes" = replica.state.borrow().stored_bytes(),
        "unloading this member's old keys to make room for a snapshot; reads wait for it"
    );
    let remains = replica.state.borrow_mut().unload();
    match replica.config.mode {
        Mode::Memory => replica.spawn("replica-unloaded", await_snapshot),
        _ => replica.spawn("replica-unloaded", reload_after_failure),
    }
    remains.free(&replica.io, || ()).await;
    true
}

/// In memory mode, waits for a snapshot to bring the keys back, and stops the member if none will
/// come. After its restart it does not vote until it has caught up.
async fn await_snapshot(replica: Rc<Replica>) {
    let (Some(wal), mut timeouts) = (replica.wal(), 0) else { return };
    while timeouts < UNLOADED_TIMEOUTS_MAX && !replica.view.get().is_leader {
        replica.io.sleep(replica.config.election_timeout()).await;
        drop(replica.checkpointer.exclusive(&wal).await);
        if replica.state.borrow().is_loaded() {
            return;
        }
        timeouts += u32::from(replica.has_leader());
    }
    let cause = "this member gave up its keys for a snapshot that it did not get; start it again";
    replica.stop(cause.into());
}

async fn reload_after_failure(replica: Rc<Replica>) {
    let Some(wal) = replica.wal() else { return };
    let _after_the_snapshot = replica.checkpointer.exclusive(&wal).await;
    replica.checkpointer.recheck();
    if replica.state.borrow().is_loaded() {
        return;
    }
    match reload(&replica).await {
        // A snapshot was installed meanwhile: its reception was canceled only after it had offered
        // it.
        _ if replica.state.borrow().is_loaded() => {}
        Ok(state) => {
            let keyspace = &replica.config.cluster.keyspace;
            tracing::info!(keyspace, "no snapshot was installed; loaded the old keys again");
            replica.compactor.start(state.stored_bytes());
            replica.state.borrow_mut().replace(state);
            replica.signals.turn.notify();
        }
        Err(error) => {
            replica
                .stop(format!("cannot load the old keys again: {error}; start this member again"));
        }
    }
}

/// Builds the state that was unloaded, from the newest checkpoint and the entries after it.
async fn reload(replica: &Replica) -> Result<State, String> {
    let Replica { io, config, identity, .. } = replica;
    let (applied, hash, fresh) = {
        let state = replica.state.borrow();
        (state.applied(), state.rolling_hash(), state.config.clone())
    };
    let index = replica.checkpointer.last_index();
    let loaded = checkpoint_files::load_at(io, config, *identity, index, fresh.clone()).await;
    let mut state = loaded.map_err(|error| error.explain().0)?.unwrap_or_else(|| State::new(fresh));
    replay::prepare(&mut state, config);
    while state.applied() < applied {
        let next = state.applied().next().0;
        let entries = replica.read_entries(next).await;
        if entries.is_empty() {
            return Err(format!("entry {next} cannot be read"));
        }
        for entry in entries.into_iter().take_while(|entry| entry.index <= applied.0) {
            let position = (RaftIndex(entry.index), Term(entry.term));
            replay::apply(io, &mut state, position, LogEntry::decode(entry.data)?).await?;
        }
    }
    state.mvcc.set_sharing(config.shares_values);
    if state.rolling_hash() == hash { Ok(state) } else { Err("the files hold other keys".into()) }
}
