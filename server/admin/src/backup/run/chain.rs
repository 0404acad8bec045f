//! What the store holds of one cluster's history, and its extension by log segments.
//!
//! Invariants:
//! - BC1 `head` advances only when a segment is durable in the store, or to the position of a full
//!   backup that is being taken.
//! - BC2 Before a full backup is stored, the log is shipped up to its position, which proves that
//!   both are of one history. If the log cannot reach it, the full backup starts a new chain.
//! - BC3 A segment with writes is ended before a fence (a jump of the revision) or a new history
//!   id, if the member knows that position. An object's name then shows the last state before that
//!   reset.

use std::sync::Arc;
use std::time::Instant;

use ringbolt_engine::state::Command;
use ringbolt_proto::ringboltpb::{Entry, LogRequest, LogResponse, Position, Source};
use ringbolt_server::config::notice::{Level, Notice};
use ringbolt_server::log;

use super::limits::{BROKEN_TRANSFERS_MAX, BROKEN_TRANSFERS_TIME_MAX, SEGMENT_BYTES_MAX};
use super::metrics::{Metrics, Progress};
use super::read_back::ReadBack;
use crate::backup::archive::{
    Archive, Lineage, Order, Recipients, Retention, SEGMENT_BYTES, SegmentWriter, has_hash,
    is_same_state,
};
use crate::client::{CallError, Member, Responses};

/// Where and how backups are stored.
#[derive(Clone)]
pub(super) struct Target {
    pub archive: Archive,
    pub recipients: Recipients,
    pub retention: Retention,
    pub metrics: Arc<Metrics>,
    pub read_back: Arc<ReadBack>,
}

/// The newest full backup of a cluster and the log after it.
#[derive(Default)]
pub(super) struct Chain {
    pub cluster_id: u64,
    /// The end of the log; `None` if it can continue only after a new full backup.
    pub head: Option<Position>,
    /// False while the full backup that the log starts from is incomplete.
    pub is_restorable: bool,
    /// Every write up to this time can be restored.
    pub complete_at: Option<Instant>,
    pub newest_full: Option<Position>,
    /// The size of the log since the newest full backup began.
    pub log_bytes: u64,
    /// When the log last had a gap, because no member could deliver the entries after `head`.
    pub last_gap: Option<Instant>,
    /// The rolling hash at the end of the log, if the cluster has forked from it and no full backup
    /// has been started since.
    pub forked_from: Option<u64>,
    /// The [`Order`] of the cluster's newest object, even if that belongs to an earlier chain.
    pub order: Order,
    /// Since when, and how often in a row, a member with a quorum has failed to deliver the log.
    broken: Option<(Instant, u32)>,
}

/// The outcome of one call for the log.
pub(super) struct Shipped {
    pub source: Source,
    /// The segment has ended before the member's log did.
    pub has_more: bool,
}

/// Which side has failed.
pub(super) enum ShipError {
    Member(CallError),
    Store(String),
}

impl From<CallError> for ShipError {
    fn from(error: CallError) -> ShipError {
        ShipError::Member(error)
    }
}

impl Chain {
    /// Reads the chain of a cluster from the store's catalog.
    pub async fn load(target: &Target, cluster_id: u64) -> Result<Chain, String> {
        let catalog = target.archive.catalog().await?;
        let (head, full) = (catalog.resume_point(cluster_id), catalog.newest_full(cluster_id));
        if full.is_none() && catalog.clusters().iter().any(|other| *other != cluster_id) {
            let text = "this location holds the backups of another cluster too; a restore needs \
                        --cluster-id";
            log::warn(text, vec![("cluster-id", format!("{cluster_id:x}").into())]);
        }
        target.read_back.found(full);
        let mut values = target.metrics.values();
        values.full = full.map(|full| Progress::at(&full.end)).unwrap_or_default();
        values.full_bytes = full.map_or(0, |full| full.bytes);
        // If the revision is unchanged, keep the metric: a poll may have confirmed it at a later
        // time than the object's name shows.
        if head.is_none_or(|head| head.revision != values.log.revision) {
            values.log = head.as_ref().map(Progress::at).unwrap_or_default();
        }
        Ok(Chain {
            cluster_id,
            head,
            is_restorable: head.is_some(),
            newest_full: full.map(|full| full.end),
            // A listing shows only compressed sizes. So after a restart the log is undercounted,
            // and triggers the next full backup later.
            log_bytes: full.map_or(0, |full| catalog.log_bytes_after(full)),
            order: catalog.last_order(cluster_id).unwrap_or_default(),
            ..Chain::default()
        })
    }

    /// Stores at most one segment with the entries after `head`, up to `until` or else to the end
    /// of the member's log. It stores nothing if there are none.
    pub async fn ship(
        &mut self,
        target: &Target,
        member: &Member,
        reader: u64,
        until: Option<Position>,
    ) -> Result<Shipped, ShipError> {
        let head = self.head.expect("only a chain with a head is continued");
        let request = LogRequest { after: Some(head), until, reader, retain_only: false };
        let (first, responses) = member.log(request).await?;
        let source = first.source.unwrap_or_default();
        match self.store(target, member, &head, responses).await {
            Ok(has_more) => {
                self.broken = None;
                Ok(Shipped { source, has_more })
            }
            Err(ShipError::Member(CallError::Failed(cause))) if source.is_current => {
                Err(self.note_broken(cause).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Counts a transfer of the log that broke off, and returns the error to report. After too
    /// many, the log counts as `Gone`, because failing polls would otherwise block all full
    /// backups.
    fn note_broken(&mut self, cause: String) -> CallError {
        let (since, count) = self.broken.get_or_insert_with(|| (Instant::now(), 0));
        *count += 1;
        match *count >= BROKEN_TRANSFERS_MAX && since.elapsed() >= BROKEN_TRANSFERS_TIME_MAX {
            true => CallError::Gone(format!("{cause}; {count} transfers of the log have failed")),
            false => CallError::Failed(cause),
        }
    }

    /// Stores the entries in `responses` as one segment. Returns true if they did not all fit.
    async fn store(
        &mut self,
        target: &Target,
        member: &Member,
        head: &Position,
        mut responses: Responses<LogResponse>,
    ) -> Result<bool, ShipError> {
        let mut has_more = false;
        let Some(mut response) = responses.next().await? else { return Ok(has_more) };
        let unusable = |cause: String| CallError::Gone(format!("{member}: {cause}"));
        let mut writer = SegmentWriter::new(head, &target.recipients).map_err(ShipError::Store)?;
        loop {
            writer.append(&response.entries, response.position.as_ref()).map_err(unusable)?;
            if response.position.is_some() && writer.bytes() >= SEGMENT_BYTES {
                has_more = true;
                break;
            }
            if writer.bytes() > SEGMENT_BYTES_MAX {
                return Err(unusable("the backup is too far behind".into()).into());
            }
            let Some(next) = responses.next().await? else { break };
            // End the segment before a reset (BC3), but only after a real write. A forced cluster
            // logs a fence and then a new history id, which count as one reset.
            let follows_write = |end: Position| end.revision > head.revision.max(end.fenced);
            if response.position.is_some_and(follows_write)
                && next.entries.first().is_some_and(is_reset)
            {
                has_more = true;
                break;
            }
            response = next;
        }
        drop(responses);
        let bytes = writer.bytes() as u64;
        let segment = writer.seal().map_err(unusable)?;
        let stored = target.archive.put_segment(&segment).await.map_err(ShipError::Store)?;
        (self.head, self.log_bytes) = (Some(segment.end()), self.log_bytes + bytes);
        self.order = self.order.max(self.order.continued_by(&segment.end()));
        target.metrics.values().segments.add(stored.bytes);
        let fields = vec![
            ("revision", segment.end().revision.into()),
            ("bytes", stored.bytes.into()),
            ("member", member.to_string().into()),
        ];
        log::write(&Notice::new(Level::Debug, "stored a log segment", fields));
        Ok(has_more)
    }

    /// Ends the chain after `Gone` or `Forked`, so that a full backup is taken next.
    pub fn end(&mut self, target: &Target, cause: &CallError) {
        let Position { revision, rolling_hash, .. } = self.head.take().unwrap_or_default();
        (self.is_restorable, self.broken) = (false, None);
        let fields = vec![("last-revision", revision.into()), ("cause", cause.to_string().into())];
        let mut values = target.metrics.values();
        if matches!(cause, CallError::Forked(_)) {
            values.forks += 1;
            self.forked_from = Some(rolling_hash);
            log::warn("the cluster's history has forked; starting with a new full backup", fields);
        } else {
            values.gaps += 1;
            self.last_gap = Some(Instant::now());
            log::warn("the log has a gap; starting with a new full backup", fields);
        }
    }

    /// Whether a full backup at `position` would only repeat the newest one.
    pub fn has_full_at(&self, position: &Position) -> bool {
        self.newest_full
            .is_some_and(|full| full.term == position.term && is_same_state(&full, position))
    }

    /// Makes the chain continue from the full backup that is about to be taken at `position` (BC2).
    /// Returns the position and the lineage for the backup's name.
    pub fn begin_full(&mut self, mut position: Position, keeps_log: bool) -> (Position, Lineage) {
        // A mixed cluster has no rolling hash, so positions are linked by their exact time. The
        // backup takes the time of `head`, so that the next segment continues both. If an earlier
        // full backup has that time and thus that name, a new chain starts instead.
        match self.head {
            Some(_) if has_hash(&position) => {}
            Some(head) if !self.has_full_at(&head) => position.time_ns = head.time_ns,
            _ => self.is_restorable = false,
        }
        self.order = match self.head {
            Some(head) if head.index == self.order.index => self.order.continued_by(&position),
            _ => self.order.followed_by(&position),
        };
        (self.head, self.log_bytes) = (keeps_log.then_some(position), 0);
        let logical_ns = Some(self.order.time_ns).filter(|it| *it > position.time_ns);
        (position, Lineage { forked_from: self.forked_from.take(), logical_ns })
    }
}

/// Whether the entry is a fence or sets a new history id, so that a segment should end before it
/// (BC3).
fn is_reset(entry: &Entry) -> bool {
    let decoded = Command::decode_with_principal(entry.data.clone());
    matches!(decoded, Ok((Command::Fence { .. } | Command::History { .. }, _)))
}
