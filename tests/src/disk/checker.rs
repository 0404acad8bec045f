//! Compares the recovered store with the responses that clients received. The rules D1 to D4 are
//! listed in the parent module.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::RangeRequest;

use super::ledger::{Baseline, Change, Ledger, Observation, PREFIX, PREFIX_END, change_of};
use super::load::{Endpoints, WatchedRange, history, range};

/// Timeout for reading all keys or the whole history.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum age of a write that a power cut may lose: the server's flush interval plus one flush on
/// the slowest disk.
pub(super) const TAIL_AGE_MAX: Duration = Duration::from_secs(1);

/// Whether the server must have made a revision fence at startup: a jump of the revision that
/// compacts all history, because writes may have been lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// A fence is required, because the newest writes may be missing.
    Must,
    /// No fence is expected, and no data may be missing.
    MustNot,
    /// The cut came during startup. Both outcomes are valid, each under its own rules.
    May,
    /// No data may be missing, but a write may be torn in a way that looks like damage, and then
    /// causes a fence.
    MayWithoutLoss,
}

/// The timing of a power cut, which determines the writes that it may have lost.
#[derive(Clone, Copy, Debug)]
pub struct CutTimes {
    /// Start time of the last successful flush before the cut.
    pub flushed: Option<Instant>,
    /// When the power was cut.
    pub cut: Instant,
}

/// The statistics of a successful check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Findings {
    /// Changes that clients had observed and that were lost, as the mode allows.
    pub lost: usize,
    /// How long before the cut the oldest lost change was observed.
    pub lost_age: Duration,
    /// Number of changes compared.
    pub compared: usize,
}

/// The inputs of one check.
struct Checker<'a> {
    ledger: &'a Ledger,
    baseline: &'a Baseline,
    observed: &'a [Observation],
    now: &'a Baseline,
}

/// Checks the running server against the ledger and returns the baseline for the next check.
///
/// # Errors
/// The violated rule, or a failure to read from the server.
pub fn check(
    endpoints: &Endpoints,
    ledger: &Ledger,
    baseline: &Baseline,
    fence: Fence,
    times: CutTimes,
) -> Result<(Baseline, Findings), String> {
    let observed = ledger.take_observed();
    let now = read_all(endpoints)?;
    let highest = ledger.highest();
    if now.revision < highest {
        return Err(format!("D1: the revision is {}, {highest} was seen", now.revision));
    }
    let checker = Checker { ledger, baseline, observed: &observed, now: &now };
    let (changes, compacted) = changes(endpoints, baseline.revision + 1, now.revision)?;
    let fenced = compacted == now.revision && now.revision > highest;
    let found = match fence {
        Fence::Must if !fenced => {
            let revision = now.revision;
            return Err(format!(
                "D3: not fenced: revision {revision}, compacted {compacted}, seen {highest}"
            ));
        }
        Fence::May | Fence::Must if fenced => checker.check_lost_tail(times)?,
        Fence::MayWithoutLoss if fenced => {
            checker.check_state_at(now.revision)?;
            Findings { compared: observed.len(), ..Findings::default() }
        }
        _ => checker.check_lossless(&changes, compacted)?,
    };
    ledger.observe(0, now.revision);
    ledger.settle();
    Ok((now, found))
}

fn read_all(endpoints: &Endpoints) -> Result<Baseline, String> {
    let request = RangeRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        ..RangeRequest::default()
    };
    let mut client = endpoints.connect(true)?;
    let response = range(&mut client, &request, READ_TIMEOUT)?;
    let revision = response.header.ok_or("no header")?.revision;
    let mut keys = BTreeMap::new();
    for pair in &response.kvs {
        let change = change_of(pair, false)?;
        keys.insert(change.key, (change.revision, change.tag.unwrap_or_default()));
    }
    Ok(Baseline { revision, keys })
}

/// Returns the uncompacted changes in `from..=to` and the compacted revision, or 0 if the range is
/// not compacted.
fn changes(endpoints: &Endpoints, from: i64, to: i64) -> Result<(Vec<Change>, i64), String> {
    let mut compacted = 0;
    let mut from = from;
    while from <= to {
        match history(endpoints, from, to, READ_TIMEOUT)? {
            WatchedRange::Whole(changes) => return Ok((changes, compacted)),
            WatchedRange::Compacted(at) if at >= from => (compacted, from) = (at, at + 1),
            WatchedRange::Compacted(at) => {
                return Err(format!("{from} is refused, {at} is compacted"));
            }
        }
    }
    Ok((Vec::new(), compacted))
}

impl Checker<'_> {
    /// Checks a restart that may lose nothing: the history has no gap and every observed change
    /// (D2), and only changes that clients sent (D4).
    fn check_lossless(&self, changes: &[Change], compacted: i64) -> Result<Findings, String> {
        if compacted > self.ledger.compacted() {
            let requested = self.ledger.compacted();
            return Err(format!("D2: compacted up to {compacted}, but {requested} was requested"));
        }
        let mut last = self.baseline.revision.max(compacted);
        let mut at: BTreeMap<(i64, &str), &Change> = BTreeMap::new();
        for change in changes {
            if change.revision != last && change.revision != last + 1 {
                return Err(format!("D2: the history goes from {last} to {}", change.revision));
            }
            last = change.revision;
            at.insert((last, &change.key), change);
            self.check_requested(change)?;
        }
        if last != self.now.revision {
            return Err(format!("D2: the history ends at {last} of {}", self.now.revision));
        }
        for observed in self.observed {
            let change = &observed.change;
            if change.revision <= compacted.max(self.baseline.revision) {
                continue;
            }
            let is = at.get(&(change.revision, &change.key[..])).copied();
            if is != Some(change) {
                return Err(format!(
                    "D2: {} showed {change:?}; the history has {is:?}",
                    observed.by
                ));
            }
        }
        self.check_state_at(self.now.revision)?;
        if compacted <= self.baseline.revision {
            self.check_replay(changes)?;
        }
        let compared = self.observed.len() + changes.len();
        Ok(Findings { compared, ..Findings::default() })
    }

    /// Checks that the baseline plus all later changes gives exactly the current keys.
    fn check_replay(&self, changes: &[Change]) -> Result<(), String> {
        let mut keys = self.baseline.keys.clone();
        for change in changes {
            match &change.tag {
                Some(tag) => {
                    keys.insert(change.key.clone(), (change.revision, tag.clone()));
                }
                None => {
                    keys.remove(&change.key);
                }
            }
        }
        if keys == self.now.keys {
            return Ok(());
        }
        let differs = |key: &&String| keys.get(*key) != self.now.keys.get(*key);
        let key = keys.keys().chain(self.now.keys.keys()).find(differs);
        let key = key.cloned().unwrap_or_default();
        let (of, is) = (keys.get(&key), self.now.keys.get(&key));
        Err(format!("D2: {key} is {is:?}, the history makes it {of:?}"))
    }

    /// Checks a restart that may have lost the newest writes: the keys must be the state at one
    /// revision that includes everything due for a flush (D3), and hold only values that clients
    /// sent (D4).
    fn check_lost_tail(&self, times: CutTimes) -> Result<Findings, String> {
        let CutTimes { flushed, cut } = times;
        // A flush of the device does not cover what is still in the page cache. So a change must
        // have survived only if it was seen more than `TAIL_AGE_MAX` before the last flush began.
        let was_due = |seen: Instant| flushed.is_some_and(|at| seen + TAIL_AGE_MAX < at);
        let durable = self.observed.iter().filter(|observed| was_due(observed.at));
        let durable = durable.map(|observed| observed.change.revision).max().unwrap_or(0);
        let shown = self.now.keys.values().map(|(revision, _)| *revision).max().unwrap_or(0);
        let mut end = self.baseline.revision.max(durable).max(shown);
        // A missing key can prove that a later revision survived: the one that deleted it.
        while let Some(later) = self.deleted_later(end) {
            end = later;
        }
        self.check_state_at(end)?;
        let lost = self.observed.iter().filter(|observed| observed.change.revision > end);
        let ages = lost.clone().map(|observed| cut.saturating_duration_since(observed.at));
        let compared = self.observed.len();
        let lost_age = ages.max().unwrap_or_default();
        Ok(Findings { lost: lost.count(), lost_age, compared })
    }

    fn deleted_later(&self, end: i64) -> Option<i64> {
        let gone = |key: &str| !self.now.keys.contains_key(key);
        let was_put = self.latest_versions(end);
        let was_put = |key: &str| was_put.get(key).is_some_and(|(_, tag)| tag.is_some());
        let deletes = self.observed.iter().map(|observed| &observed.change).filter(|change| {
            change.tag.is_none()
                && change.revision > end
                && gone(&change.key)
                && was_put(&change.key)
        });
        deletes.map(|change| change.revision).min()
    }

    /// The last known revision and tag (the unique id in each value) of each key, as of revision
    /// `end`.
    fn latest_versions(&self, end: i64) -> BTreeMap<&str, (i64, Option<&str>)> {
        let mut versions: BTreeMap<&str, (i64, Option<&str>)> = BTreeMap::new();
        for (key, (revision, tag)) in &self.baseline.keys {
            versions.insert(key, (*revision, Some(tag)));
        }
        for Observation { change, .. } in
            self.observed.iter().filter(|observed| observed.change.revision <= end)
        {
            let version = versions.entry(&change.key).or_insert((0, None));
            if change.revision >= version.0 {
                *version = (change.revision, change.tag.as_deref());
            }
        }
        versions
    }

    /// Checks that the keys form the state at one revision: no change observed up to `end` is
    /// missing, and every other value was sent by a client.
    fn check_state_at(&self, end: i64) -> Result<(), String> {
        let versions = self.latest_versions(end);
        for (key, (revision, tag)) in &versions {
            let is = self.now.keys.get(*key);
            let holds = match (is, tag) {
                (Some((at, is)), Some(tag)) if at == revision => is == tag,
                (Some((at, _)), _) => at > revision,
                (None, Some(_)) => self.ledger.may_be_deleted(key),
                (None, None) => true,
            };
            if !holds {
                return Err(format!(
                    "D3: at revision {end} {key} is {is:?}; clients observed {tag:?} at {revision}"
                ));
            }
        }
        for (key, (revision, tag)) in &self.now.keys {
            let old = self.baseline.keys.get(key) == Some(&(*revision, tag.clone()));
            if !old && !self.ledger.was_sent(key, tag) {
                return Err(format!("D4: {key} is {tag:?}, which no client wrote"));
            }
        }
        Ok(())
    }

    fn check_requested(&self, change: &Change) -> Result<(), String> {
        let requested = match &change.tag {
            Some(tag) => self.ledger.was_sent(&change.key, tag),
            None => self.ledger.was_deleted(&change.key),
        };
        if requested { Ok(()) } else { Err(format!("D4: no client requested {change:?}")) }
    }
}
