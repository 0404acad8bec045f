//! The loop of `backup run`.
//!
//! ```text
//! poll: rank the members ─► read the catalog, if needed ─► ship the log ─► start a full backup,
//!   ▲                                                                      if one is due
//!   └─────────── half of --max-lag, or a backoff ◄─────────────────────────────┘
//!                                        in the background: copy the full backup ─► prune
//! ```
//!
//! The runner has no state of its own on disk. At its start it reads the catalog, which is the list
//! of objects at the backup location. Its chain is the newest full backup and the log after it. As
//! long as that chain can be restored, no poll waits to read the catalog again: after an error at
//! the location, the log goes on from the last stored segment, and an `Audit` checks in the
//! background whether objects are missing.
//!
//! Pruning normally follows a full backup, but a location without free space would never accept
//! one. So a failed write also starts a pruning.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ringbolt_proto::ringboltpb::{FullRequest, Position, Source};
use ringbolt_server::log;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::audit::Audit;
use super::chain::{Chain, ShipError, Target};
use super::full;
use super::limits::{
    BUSY_POLL_INTERVAL, BUSY_TIME_AFTER_GAP, FULL_RETRY_MAX, FULL_RETRY_MIN,
    LOG_BYTES_PER_FULL_MIN, POLL_RETRY_MAX, POLL_RETRY_MIN, PRUNE_RETRY_MAX, PRUNE_RETRY_MIN,
    STOP_TIME_MAX,
};
use super::metrics::Progress;
use super::read_back::{self, Readability};
use super::schedule::{Backoff, Schedule};
use super::sources::{Candidate, Sources};
use super::warnings::Warnings;
use crate::client::CallError;

/// The state of one `backup run`.
pub(super) struct Runner {
    sources: Arc<Sources>,
    target: Target,
    /// `None` with `--once`, where a full backup is always due.
    schedule: Option<Schedule>,
    chain: Chain,
    /// Set when the store may not hold what `chain` says, as after a failed write. Cleared once the
    /// catalog has been reloaded or an audit has been requested.
    is_in_doubt: bool,
    audit: Audit,
    /// Whether this process has completed a full backup.
    has_stored_full: bool,
    /// When the last complete full backup began, or was found to be needless.
    last_full: Option<SystemTime>,
    full: Option<JoinHandle<Result<Position, ShipError>>>,
    full_began: Option<SystemTime>,
    /// The full backup in progress has every write up to this time, if a quorum has confirmed that.
    full_complete_at: Option<std::time::Instant>,
    full_backoff: Backoff,
    full_not_before: Instant,
    pruning: Option<JoinHandle<Result<bool, String>>>,
    /// The store may be out of space: a write to it has failed, and no pruning has been started
    /// since.
    may_be_full: bool,
    prune_backoff: Backoff,
    prune_not_before: Instant,
    warnings: Warnings,
}

impl Runner {
    /// A runner that has not read the catalog yet.
    pub fn new(sources: Arc<Sources>, target: Target, schedule: Option<Schedule>) -> Runner {
        Runner {
            sources,
            target,
            schedule,
            chain: Chain::default(),
            is_in_doubt: true,
            audit: Audit::new(),
            has_stored_full: false,
            last_full: None,
            full: None,
            full_began: None,
            full_complete_at: None,
            full_backoff: Backoff::new(FULL_RETRY_MIN, FULL_RETRY_MAX),
            full_not_before: Instant::now(),
            pruning: None,
            may_be_full: false,
            prune_backoff: Backoff::new(PRUNE_RETRY_MIN, PRUNE_RETRY_MAX),
            prune_not_before: Instant::now(),
            warnings: Warnings::default(),
        }
    }

    /// Ships the log, takes a full backup, reads it back and prunes. It tries again only if a write
    /// has failed and a pruning has then made room.
    pub async fn run_once(mut self) -> Result<(), String> {
        if let Err(error) = self.back_up().await {
            if !self.may_be_full || full::prune(self.target.clone()).await != Ok(true) {
                return Err(error);
            }
            log::warn("a write failed; trying again after pruning", vec![("error", error.into())]);
            self.back_up().await?;
        }
        if let Readability::Unreadable | Readability::Unknown = read_back::check(&self.target).await
        {
            return Err("the backup was stored, but cannot be read back, so a restore may fail; \
                        nothing was pruned. The log above has the cause"
                .into());
        }
        full::prune(self.target).await.map(drop)
    }

    async fn back_up(&mut self) -> Result<(), String> {
        while self.poll(true).await? {}
        self.await_full().await.ok_or("no full backup was started")?.map(drop)
    }

    /// Polls every `interval` until `stop`, and then ships the rest of the log.
    pub async fn run_until(
        mut self,
        interval: Duration,
        stop: impl Future<Output = ()>,
    ) -> Result<(), String> {
        tokio::select! {
            refusal = self.poll_forever(interval) => return Err(refusal),
            () = stop => {}
        }
        let stopped = timeout(STOP_TIME_MAX, self.stop()).await;
        let stopped = stopped.unwrap_or_else(|_| Err(format!("it took over {STOP_TIME_MAX:?}")));
        stopped.map_err(|cause| format!("the last writes may not be backed up: {cause}"))
    }

    /// Returns only if every endpoint refuses at the start, with their reasons.
    async fn poll_forever(&mut self, interval: Duration) -> String {
        if let Err(CallError::Refused(reasons)) = self.sources.ranked().await {
            return reasons;
        }
        let (mut backoff, mut was_busy) = (Backoff::new(POLL_RETRY_MIN, POLL_RETRY_MAX), false);
        loop {
            let start = Instant::now();
            let pause = match self.poll(true).await {
                Ok(has_more) => {
                    backoff.succeed();
                    match &self.audit.failure {
                        Some(error) => self.warnings.poll_failed(error),
                        None => self.warnings.poll_succeeded(),
                    }
                    let had_gap =
                        self.chain.last_gap.is_some_and(|at| at.elapsed() < BUSY_TIME_AFTER_GAP);
                    match (std::mem::replace(&mut was_busy, has_more) || had_gap, has_more) {
                        (_, true) => Duration::ZERO,
                        (true, false) => interval.min(BUSY_POLL_INTERVAL),
                        (false, false) => interval.saturating_sub(start.elapsed()),
                    }
                }
                Err(error) => {
                    self.target.metrics.values().poll_errors += 1;
                    self.warnings.poll_failed(&error);
                    backoff.fail()
                }
            };
            if self.may_be_full && Instant::now() >= self.prune_not_before {
                self.prune_not_before = Instant::now() + self.prune_backoff.fail();
                self.start_pruning();
            }
            // The end of a full backup cuts the pause short.
            let _either_way = timeout(pause, self.end_full()).await;
        }
    }

    /// Ships the rest of the log before the process exits. A full backup in progress is abandoned,
    /// unless nothing can be restored without it.
    async fn stop(&mut self) -> Result<(), String> {
        if self.chain.is_restorable {
            self.abandon_full();
        } else if self.full.is_some() {
            self.end_full().await;
        }
        while self.poll(false).await? {}
        let Some(head) = self.chain.head.filter(|_| self.chain.is_restorable) else {
            let lacks_log = self.target.metrics.values().lacks_log;
            return if lacks_log { Ok(()) } else { Err("a full backup is needed first".into()) };
        };
        log::info("stopped; the log is shipped", vec![("revision", head.revision.into())]);
        Ok(())
    }

    /// Ships at most one segment, and starts a full backup if one is due. Returns true if more log
    /// is waiting, so that the next poll should follow at once.
    async fn poll(&mut self, may_start_full: bool) -> Result<bool, String> {
        let (sources, start) = (self.sources.clone(), SystemTime::now());
        let candidates = sources.ranked().await.map_err(|error| error.to_string())?;
        let best = candidates[0].source;
        if sources.has_several_clusters() {
            self.warnings.several_clusters();
        }
        self.load_chain(best.cluster_id).await?;
        self.target.metrics.values().lacks_log = !best.keeps_log;
        self.target.metrics.values().has_corrupt_alarm = best.has_corrupt_alarm;
        if !best.keeps_log {
            self.chain.head = None;
        }
        let shipped = self.ship(&candidates, start).await;
        sources.retain_from(self.chain.head);
        if shipped? {
            return Ok(true);
        }
        if may_start_full && self.is_full_due(&best) {
            self.start_full(&candidates[0]).await?;
            sources.retain_from(self.chain.head);
        }
        if self.audit.failure.is_none() {
            self.target.metrics.values().complete_at = self.chain.complete_at;
        }
        Ok(false)
    }

    async fn load_chain(&mut self, cluster_id: u64) -> Result<(), String> {
        let is_other = self.chain.cluster_id != cluster_id;
        if is_other {
            self.abandon_full();
            self.last_full = None;
        }
        // Do not reload or audit during a full backup. The log may start from that backup, which
        // the catalog does not show yet.
        if self.full.is_some() {
            return Ok(());
        }
        let has_log_to_ship = self.chain.is_restorable && self.chain.head.is_some();
        if has_log_to_ship && self.schedule.is_some() && std::mem::take(&mut self.is_in_doubt) {
            self.audit.request();
        }
        if !is_other && !self.is_in_doubt && self.audit.finds_loss(&self.target, &self.chain).await
        {
            log::warn("objects of the newest backup are missing from the store", Vec::new());
            (self.chain.is_restorable, self.is_in_doubt) = (false, true);
        }
        if is_other || self.is_in_doubt {
            let mut loaded = Chain::load(&self.target, cluster_id).await?;
            // If no log is shipped, no poll would set `complete_at` again. So keep it, provided
            // that the same full backup is still in the store.
            let has_same_full = self.chain.newest_full.is_some_and(|it| loaded.has_full_at(&it));
            let is_kept = has_same_full && self.chain.head.is_none();
            loaded.complete_at = self.chain.complete_at.filter(|_| is_kept);
            self.chain = loaded;
            (self.is_in_doubt, self.audit) = (false, Audit::new());
            let stored = self.chain.newest_full.and_then(|full| Progress::at(&full).time);
            self.last_full = self.last_full.max(stored);
        }
        // The member's clock may be ahead of this one, or this one may have gone back.
        self.last_full = self.last_full.map(|time| time.min(SystemTime::now()));
        Ok(())
    }

    /// Continues the log from the first member that can, or ends the chain if none can. Returns
    /// true if that member has more.
    async fn ship(&mut self, members: &[Candidate<'_>], start: SystemTime) -> Result<bool, String> {
        if self.chain.head.is_none() {
            return Ok(false);
        }
        let (mut gap, mut failures) = (None, Vec::new());
        for candidate in members {
            if gap.is_some() && candidate.source.is_corrupt {
                break;
            }
            let (reader, asked) = (self.sources.reader, Instant::now());
            match self.chain.ship(&self.target, candidate.member, reader, None).await {
                Ok(shipped) => {
                    self.note_source(candidate, shipped.source);
                    let is_complete = shipped.source.is_current && !shipped.has_more;
                    self.note_log(is_complete.then_some(start), asked);
                    if is_complete || shipped.has_more {
                        return Ok(shipped.has_more);
                    }
                    failures.push(format!("{}: this member has no quorum", candidate.member));
                }
                Err(ShipError::Store(error)) => return Err(self.store_failed(error)),
                Err(ShipError::Member(cause @ CallError::Gone(_))) => gap = Some(cause),
                Err(ShipError::Member(cause @ CallError::Forked(_))) => {
                    gap = Some(cause);
                    break;
                }
                Err(ShipError::Member(error)) => {
                    failures.push(error.to_string());
                    candidate.record(Err(error));
                }
            }
        }
        self.chain.end(&self.target, &gap.ok_or_else(|| failures.join(" | "))?);
        Ok(false)
    }

    fn is_full_due(&self, source: &Source) -> bool {
        let Some(schedule) = &self.schedule else { return true };
        let now = SystemTime::now();
        let is_needed = self.chain.newest_full.is_none()
            || (source.keeps_log && self.chain.head.is_none())
            || self.chain.log_bytes > source.size.max(LOG_BYTES_PER_FULL_MIN);
        let due = self.last_full.map_or(Some(now), |last| schedule.next_after(last));
        let mut values = self.target.metrics.values();
        values.next_full = due;
        (is_needed || values.is_full_failing || due.is_some_and(|due| due <= now))
            && self.full.is_none()
            && Instant::now() >= self.full_not_before
    }

    /// Starts to copy a full backup in the background, unless it would repeat the last one.
    async fn start_full(&mut self, candidate: &Candidate<'_>) -> Result<(), String> {
        let (member, reader) = (candidate.member, self.sources.reader);
        // If the log is being shipped, pass no reader id. The member must go on retaining the log
        // from `head`, and not only from this backup's later position.
        let request = FullRequest {
            reader: if self.chain.head.is_some() { 0 } else { reader },
            takes_patches: true,
        };
        let failed = |error: CallError| {
            candidate.record(Err(error.clone()));
            error.to_string()
        };
        let asked = Instant::now().into_std();
        let (first, responses) = member.full(request).await.map_err(failed)?;
        let source = first.source.unwrap_or_default();
        let position = first.position.unwrap_or_default();
        self.note_source(candidate, source);
        self.warnings.left_out(first.other_keyspaces);
        if position.cluster_id != self.chain.cluster_id {
            return Err(format!("{member}: the cluster id has changed"));
        }
        // Refuse a member without a quorum. It may have been left out of a new cluster, and its
        // outdated state would become the newest backup.
        if !source.is_current && self.chain.newest_full.is_some() {
            return Err(format!("{member}: this member has no quorum"));
        }
        self.full_complete_at = source.is_current.then_some(asked);
        // Skip only a repeat of this process's own backup. That of an earlier process may be
        // damaged, or encrypted to other keys.
        let is_repeat = self.has_stored_full && self.chain.has_full_at(&position);
        if is_repeat && (self.chain.head.is_some() || !source.keeps_log) {
            // Have the store checked: the earlier backup may have been deleted, and an idle cluster
            // would never get another.
            (self.last_full, self.is_in_doubt) = (Some(SystemTime::now()), true);
            self.target.metrics.values().is_full_failing = false;
            self.chain.complete_at = self.full_complete_at;
            return Ok(());
        }
        while self.chain.head.is_some() {
            match self.chain.ship(&self.target, member, reader, Some(position)).await {
                Ok(shipped) if shipped.has_more => {}
                Ok(_) => break,
                Err(ShipError::Store(error)) => return Err(self.store_failed(error)),
                Err(ShipError::Member(cause @ (CallError::Gone(_) | CallError::Forked(_)))) => {
                    self.chain.end(&self.target, &cause);
                }
                Err(ShipError::Member(error)) => return Err(failed(error)),
            }
        }
        if !source.is_current {
            log::warn("the member has no quorum, so this backup may lack writes", Vec::new());
        }
        let (position, lineage) = self.chain.begin_full(position, source.keeps_log);
        log::info("taking a full backup", vec![("revision", position.revision.into())]);
        let copy = full::copy(self.target.clone(), position, lineage, source.size, responses);
        (self.full, self.full_began) = (Some(tokio::spawn(copy)), Some(SystemTime::now()));
        self.target.metrics.values().is_full_running = true;
        // No audit runs during a full backup, so its last failure would go stale. If the store is
        // still down, this backup fails and reports that.
        self.audit.failure = None;
        Ok(())
    }

    /// Waits for the full backup in progress, and acts on its result. Without one it never returns.
    async fn end_full(&mut self) {
        let Some(result) = self.await_full().await else { return std::future::pending().await };
        let metrics = self.target.metrics.clone();
        let mut values = metrics.values();
        (values.is_full_running, values.is_full_failing) = (false, result.is_err());
        match result {
            Ok(position) => {
                self.chain.newest_full = Some(position);
                self.chain.complete_at = self.chain.complete_at.max(self.full_complete_at);
                self.chain.is_restorable = self.chain.head.is_some();
                (self.last_full, self.has_stored_full) = (self.full_began, true);
                self.full_backoff.succeed();
                self.prune_backoff.succeed();
                self.start_pruning();
            }
            Err(error) => {
                let pause = self.full_backoff.fail();
                (self.full_not_before, self.is_in_doubt) = (Instant::now() + pause, true);
                values.full_errors += 1;
                let fields = vec![("error", error.into()), ("pause", format!("{pause:?}").into())];
                log::warn("the full backup failed; trying again", fields);
            }
        }
    }

    /// The result of the full backup in progress, if there is one.
    async fn await_full(&mut self) -> Option<Result<Position, String>> {
        let result = self.full.as_mut()?.await;
        self.full = None;
        Some(match result {
            Ok(Ok(position)) => Ok(position),
            Ok(Err(ShipError::Store(error))) => Err(self.store_failed(error)),
            Ok(Err(ShipError::Member(error))) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        })
    }

    fn start_pruning(&mut self) {
        if self.pruning.as_ref().is_none_or(JoinHandle::is_finished) {
            self.pruning = Some(tokio::spawn(full::prune(self.target.clone())));
            self.may_be_full = false;
        }
    }

    fn abandon_full(&mut self) {
        if let Some(task) = self.full.take() {
            task.abort();
            self.target.metrics.values().is_full_running = false;
        }
    }

    fn store_failed(&mut self, error: String) -> String {
        (self.is_in_doubt, self.may_be_full) = (true, true);
        error
    }

    fn note_source(&mut self, candidate: &Candidate<'_>, source: Source) {
        candidate.record(Ok(source));
        self.warnings.reading_from(candidate.member.to_string(), &source);
        self.target.metrics.values().has_corrupt_alarm = source.has_corrupt_alarm;
    }

    /// Publishes the end of the shipped log in the metrics. `complete_at` is set if the log is
    /// known to have every write up to that wall time. It then also has every write up to `asked`,
    /// the instant at which it was requested.
    fn note_log(&mut self, complete_at: Option<SystemTime>, asked: Instant) {
        if let Some(head) = self.chain.head.filter(|_| self.chain.is_restorable) {
            if complete_at.is_some() {
                self.chain.complete_at = Some(asked.into_std());
            }
            let mut values = self.target.metrics.values();
            values.log =
                Progress { time: complete_at.or(values.log.time), revision: head.revision };
        }
    }
}
