//! Lets a start read the WAL only once.
//!
//! Recovery has to scan the whole WAL before it knows which entries are valid, and reading them
//! again to apply them is slow on a cloud volume. So this module builds the state during the scan:
//! it loads the newest checkpoint, and applies the committed entries as the scan finds them.
//!
//! This only saves time. After any failure or mismatch the state is dropped, and the start builds
//! it again from the recovered log, which also reports the error.
//!
//! That also makes it safe to read the checkpoint through the page cache (W8). The state counts
//! only if the recovered log records the root hash of what was read, and the second load is direct.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use ringbolt_io::{Io, Offload};

use super::config::ReplicaConfig;
use super::{checkpoint_files, replay};
use crate::checkpoint::{self, Source};
use crate::limits::{REPLAY_GROUPS_AHEAD, REPLAY_UNCOMMITTED_BYTES_MAX};
use crate::state::{State, StateConfig};
use crate::types::{ClusterId, RaftIndex};
use crate::wal::{self, Checkpoint, Entry, Feed, Recovered, Wal, WalConfig, WalLock};

/// The state of a checkpoint, with some of the committed entries after it applied.
pub(super) struct Preloaded {
    pub(super) state: State,
    /// How long it took to apply those entries.
    pub(super) replay_time: Duration,
    /// The checkpoint, if there is one.
    base: Option<(Checkpoint, ClusterId)>,
}

/// Opens the keyspace's WAL, and builds the state during the scan. The state is returned only if
/// the recovered log confirms it.
pub(super) async fn open(
    io: &Io,
    config: &ReplicaConfig,
    mut wal_config: WalConfig,
    fresh: StateConfig,
) -> Result<(Wal, Recovered, Option<Preloaded>), wal::OpenError> {
    let lock = Wal::lock(io, config.wal_path()).await?;
    let files = checkpoint::list(io, &config.directory).await.unwrap_or_default();
    let (index, file) = files.into_iter().max().unzip();
    wal_config.reads_cache = !lock.doubts_cache(wal_config.mode)
        && has_cache_room(io, config, &lock, file.as_deref()).await;
    let source = if wal_config.reads_cache { Source::Cache } else { Source::Disk };
    let has_cached_checkpoint = wal_config.reads_cache && file.is_some();
    let room = config.memory_limit.as_ref().map_or(u64::MAX, |limit| limit.scan_buffer_bytes());
    let feed = Feed::new(index.unwrap_or(RaftIndex(0)), room.min(REPLAY_UNCOMMITTED_BYTES_MAX));
    let scan = async {
        let opened = Wal::open_locked(io, config.wal_path(), wal_config, lock, Some(&feed)).await;
        feed.stop();
        opened
    };
    let build = async {
        let built = Box::pin(build(io, config, file, source, fresh, &feed)).await;
        feed.stop();
        built
    };
    let ((wal, recovered), built) = try_join(scan, build).await?;
    let base = recovered.checkpoint.clone().map(|record| (record, recovered.identity.cluster_id));
    let built = built.filter(|built| built.base == base && feed.is_confirmed());
    if built.is_none() && has_cached_checkpoint {
        // The cached checkpoint may be stale, so evict it. An error can be ignored: the WAL is
        // already durable, and the direct load verifies every byte of the checkpoint.
        let _ = wal::distrust_cache(io, &config.directory).await;
    }
    Ok((wal, recovered, built))
}

/// Whether the files fit in the page cache beside the store, which is about as large as they are.
async fn has_cache_room(
    io: &Io,
    config: &ReplicaConfig,
    lock: &WalLock,
    checkpoint: Option<&str>,
) -> bool {
    let mut files_bytes = lock.sealed_bytes();
    if let Some(name) = checkpoint {
        let size = io.disk().size(&config.directory.join(name)).await;
        files_bytes += size.ok().flatten().unwrap_or(0);
    }
    config.has_cache_room(files_bytes.saturating_mul(2))
}

async fn build(
    io: &Io,
    config: &ReplicaConfig,
    file: Option<String>,
    source: Source,
    fresh: StateConfig,
    feed: &Feed,
) -> Option<Preloaded> {
    let (mut state, base) = match file {
        Some(file) => {
            let loaded = checkpoint_files::load_unrecorded(io, config, file, source, fresh).await;
            loaded.map(|(state, record, cluster_id)| (state, Some((record, cluster_id)))).ok()?
        }
        None => (State::new(fresh), None),
    };
    replay::prepare(&mut state, config);
    let decode = |group: Vec<Entry>| group.into_iter().map(replay::decode).collect();
    let mut worker = Offload::start(io, decode);
    let (mut started, mut replay_time) = (None, Duration::ZERO);
    loop {
        while worker.in_flight() < REPLAY_GROUPS_AHEAD
            && let Some(group) = feed.next().await
        {
            // If memory is tight, stop the feed. The remaining entries are then applied after the
            // scan has freed its memory.
            if config.memory_limit.as_ref().is_some_and(|it| !it.has_room(feed.growth_bytes())) {
                feed.stop();
            } else {
                worker.submit(group);
            }
        }
        if worker.in_flight() == 0 {
            return Some(Preloaded { state, replay_time, base });
        }
        let started = *started.get_or_insert_with(|| io.now());
        replay::apply_group(io, &mut state, worker.next_output().await).await.ok()?;
        replay_time = io.now().since(started);
    }
}

/// Runs both futures concurrently and returns both outputs. Returns at once if `one` fails.
async fn try_join<T, E, U>(
    one: impl Future<Output = Result<T, E>>,
    other: impl Future<Output = U>,
) -> Result<(T, U), E> {
    let (mut one, mut other) = (pin!(one), pin!(other));
    let mut second = Poll::Pending;
    let first = poll_fn(|context| {
        let first = one.as_mut().poll(context);
        if first.is_pending() && second.is_pending() {
            second = other.as_mut().poll(context);
        }
        first
    })
    .await?;
    match second {
        Poll::Ready(second) => Ok((first, second)),
        Poll::Pending => Ok((first, other.await)),
    }
}
