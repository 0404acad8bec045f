//! Reads the cluster's history with a watch.

use std::time::Instant;

use futures_util::stream::{self, BoxStream, StreamExt};
use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_proto::etcdserverpb::watch_create_request::FilterType;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use ringbolt_server::cli::progress;
use tokio::time::{sleep, timeout};

use super::changes::{Changes, Moment};
use crate::backup::warn;
use crate::client::CallError;
use crate::revert::cluster::{Cluster, Failure, range_request, unless_denied};
use crate::revert::limits::{
    RECENT_REVISIONS, WATCH_PROGRESS_INTERVAL, WATCH_SILENCE_MAX, WATCH_SILENCE_MIN, WATCH_TIME_MAX,
};
use crate::revert::view::View;
use crate::text::printable;

/// Adds the events after `oldest` up to `live`. Returns `oldest`, which a compaction may raise.
pub fn read(
    cluster: &Cluster,
    mut oldest: i64,
    live: View<'_>,
    changes: &mut Changes<'_>,
) -> Result<i64, String> {
    let (ranges, start) = (ranges(live, changes)?, Instant::now());
    let registry = changes.scope.registry.below(&[]);
    let has_objects = |it: &KeyRange| registry.contains(&it.start) || it.contains(&registry.start);
    let recent = live.revision - RECENT_REVISIONS;
    let mut can_skip_puts = recent > oldest && !ranges.iter().all(has_objects);
    while oldest < live.revision {
        let mut watchers = Vec::new();
        for range in &ranges {
            let skipped = if has_objects(range) { 0 } else { changes.edits.dropped };
            if skipped > oldest {
                watchers.push(watcher(range, oldest + 1, Some(FilterType::Noput)));
            }
            watchers.push(watcher(range, oldest.max(skipped) + 1, None));
        }
        let attempt = attempt(cluster, &watchers, live.revision, changes);
        let time_max = if can_skip_puts { WATCH_TIME_MAX / 4 } else { WATCH_TIME_MAX };
        let left = time_max.saturating_sub(start.elapsed());
        let result = cluster.runtime.block_on(async { timeout(left, attempt).await });
        // If the watch takes too long, try again without the older puts of non-Kubernetes keys.
        // They are most of the events, and deletions can be found without them.
        if result.is_err() && std::mem::take(&mut can_skip_puts) {
            changes.edits.dropped = changes.edits.dropped.max(recent);
            continue;
        }
        match result.unwrap_or_else(|_| Err(CallError::Failed("it takes too long".into()))) {
            Ok(None) => break,
            Ok(Some(compacted)) => oldest = compacted,
            Err(cause) => {
                return Err(format!(
                    "cannot read the cluster's history: {cause}; select fewer keys, or run \
                     `etcdctl snapshot save FILE` on one endpoint and search with `revert --from \
                     FILE`"
                ));
            }
        }
    }
    Ok(oldest)
}

/// The key ranges to watch. With `--namespace`, they include the key space between the known
/// resources, because the deletion may have removed the last object of a resource. Other
/// namespaces, which have most of the events, are skipped.
fn ranges(live: View<'_>, changes: &Changes<'_>) -> Result<Vec<KeyRange>, Failure> {
    let scope = changes.scope;
    let mut ranges = scope.ranges(&[live])?;
    if !scope.namespaces.is_empty() {
        let resources = scope.resources(live, &[])?.into_iter();
        let skipped = resources.filter(|(_, first)| !scope.is_companion(first));
        let mut skipped = Vec::from_iter(skipped.map(|(it, _)| scope.registry.below(&[&it])));
        skipped.sort_by_key(|it| it.start.clone());
        let mut rest = scope.registry.below(&[]);
        for KeyRange { start, end } in skipped {
            let End::Before(end) = end else { continue };
            let from = std::mem::replace(&mut rest.start, end);
            ranges.extend(
                (from < start).then_some(KeyRange { start: from, end: End::Before(start) }),
            );
        }
        ranges.push(rest);
    }
    ranges.extend(
        unless_denied(live.first(&changes.clock_range))?.map(|_| changes.clock_range.clone()),
    );
    Ok(ranges)
}

fn watcher(
    range: &KeyRange,
    start_revision: i64,
    filter: Option<FilterType>,
) -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = range_request(range, 0);
    let filters = Vec::from_iter(filter.map(i32::from));
    let (prev_kv, fragment) = (true, true);
    WatchCreateRequest {
        key,
        range_end,
        start_revision,
        filters,
        prev_kv,
        fragment,
        ..Default::default()
    }
}

fn requests(watchers: Vec<WatchCreateRequest>) -> BoxStream<'static, WatchRequest> {
    let repeats = stream::repeat(()).then(|()| sleep(WATCH_PROGRESS_INTERVAL));
    let progress = stream::iter([()]).chain(repeats);
    let progress = progress.map(|()| RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let all = stream::iter(watchers).map(RequestUnion::CreateRequest).chain(progress);
    all.map(|it| WatchRequest { request_union: Some(it) }).boxed()
}

/// Reads up to the revision `last`, or returns the compacted revision that prevents it.
async fn attempt(
    cluster: &Cluster,
    watchers: &[WatchCreateRequest],
    last: i64,
    changes: &mut Changes<'_>,
) -> Result<Option<i64>, CallError> {
    let (member, bar) = (cluster.member(), progress::count("reading the history", None));
    let (mut response, mut rest) = member.watch(|| requests(watchers.to_vec())).await?;
    let (mut heard, mut is_confirmed) = (Instant::now(), false);
    loop {
        if response.compact_revision > 0 {
            return Ok(Some(response.compact_revision));
        } else if response.canceled {
            return Err(CallError::Refused(printable(&response.cancel_reason)));
        }
        let is_progress = !response.created && response.events.is_empty();
        is_confirmed |= is_progress && response.header.is_some_and(|it| it.revision >= last);
        // Ringbolt's progress response never overtakes an event.
        if is_confirmed && cluster.is_all_ringbolt {
            break;
        }
        for event in &response.events {
            let Some(kv) = event.kv.as_ref().filter(|kv| kv.mod_revision <= last) else { break };
            let at = Moment { revision: kv.mod_revision, time_ns: None };
            changes.add(at, event.prev_kv.as_ref(), (kv.version > 0).then_some(kv));
            (heard, is_confirmed) = (Instant::now(), false);
            bar.inc(1);
        }
        let silence = if is_confirmed { WATCH_SILENCE_MIN } else { WATCH_SILENCE_MAX };
        let Ok(next) = timeout(silence.saturating_sub(heard.elapsed()), rest.next()).await else {
            break;
        };
        response =
            next?.ok_or_else(|| CallError::Failed(format!("{member} has ended the watch")))?;
    }
    if !is_confirmed {
        bar.suspend(|| {
            warn("the list may be incomplete; if the endpoint is a proxy, give a member")
        });
    }
    Ok(None)
}
