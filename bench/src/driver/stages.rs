//! Reads Ringbolt's stage histograms from `/metrics` before and after a run.

use std::collections::HashMap;

use prometheus_parse::Labels;

use super::{float, whole};
use crate::client::{Identity, Metrics, Target};
use crate::limits::METRICS_TIME_MAX;
use crate::report::model::Stage;

const METRIC: &str = "ringbolt_request_stage_duration_seconds";
/// The stages of each kind of request, in the order of its path.
const PATHS: [(&str, &[&str]); 2] = [
    ("write", &["queue", "wal", "replication", "apply", "send"]),
    ("read", &["queue", "read_index", "execute", "send"]),
];

/// The histograms of all endpoints together, by kind of request and stage.
#[derive(Default)]
pub struct Stages(HashMap<(String, String), Totals>);

#[derive(Clone, Default)]
struct Totals {
    seconds: f64,
    /// Upper bounds in seconds, ascending, with cumulative counts. The last bound is infinite.
    buckets: Vec<(f64, u64)>,
}

/// Returns the first endpoint's version. A server may lack the call, or refuse it to this user.
pub fn version(target: &Target) -> Option<String> {
    let api = target.status(0).ok()?.version;
    Some(match Identity::of(target) {
        Identity::Ringbolt(Some(release)) => format!("Ringbolt {release}, API {api}"),
        Identity::Ringbolt(None) => format!("Ringbolt, API {api}"),
        Identity::Other | Identity::Unknown => api,
    })
}

impl Stages {
    /// Returns `None` unless every endpoint has the histograms.
    pub fn scrape(target: &Target) -> Option<Stages> {
        let mut stages = Stages::default();
        for endpoint in &target.endpoints {
            let metrics = target.metrics(endpoint, METRICS_TIME_MAX).ok()?;
            metrics.buckets(METRIC).next()?;
            stages.add(&metrics)?;
        }
        Some(stages)
    }

    fn add(&mut self, metrics: &Metrics) -> Option<()> {
        for (labels, seconds) in metrics.numbers(&format!("{METRIC}_sum")) {
            self.totals(labels)?.seconds += seconds;
        }
        for (labels, bucket) in metrics.buckets(METRIC) {
            let buckets = &mut self.totals(labels)?.buckets;
            let (bound, count) = (bucket.less_than, whole(bucket.count));
            match buckets.iter_mut().find(|bucket| bucket.0 == bound) {
                Some(bucket) => bucket.1 = bucket.1.saturating_add(count),
                None => buckets.push((bound, count)),
            }
        }
        Some(())
    }

    fn totals(&mut self, labels: &Labels) -> Option<&mut Totals> {
        let key = (labels.get("kind")?.to_owned(), labels.get("stage")?.to_owned());
        Some(self.0.entry(key).or_default())
    }

    /// Returns the stages of the writes since `earlier`, or of the reads if there was no write.
    pub fn since(&self, earlier: &Stages) -> Vec<Stage> {
        let stage = |kind: &str, name: &str| {
            let key = (kind.to_owned(), name.to_owned());
            let (now, then) = (self.0.get(&key)?, earlier.0.get(&key)?);
            let count = now.buckets.last()?.1.checked_sub(then.buckets.last()?.1);
            let count = count.filter(|count| *count > 0)?;
            let mean_us = (now.seconds - then.seconds) * 1e6 / float(count);
            let buckets = now.buckets.iter().zip(&then.buckets);
            let buckets = buckets.map(|(now, then)| (now.0, now.1.saturating_sub(then.1)));
            Some(Stage { name: name.to_owned(), count, mean_us, p99_us: p99(buckets, count) * 1e6 })
        };
        let path = |(kind, names): &(&str, &[&str])| {
            names.iter().map(|name| stage(kind, name)).collect::<Option<Vec<_>>>()
        };
        PATHS.iter().find_map(path).unwrap_or_default()
    }
}

/// Interpolates linearly within a bucket, as Prometheus does.
fn p99(buckets: impl Iterator<Item = (f64, u64)>, count: u64) -> f64 {
    let (rank, mut lower, mut below) = (float(count) * 0.99, 0.0, 0.0);
    for (bound, count) in buckets.filter(|bucket| bucket.0.is_finite()) {
        let count = float(count);
        if count >= rank {
            return lower + (bound - lower) * (rank - below) / (count - below);
        }
        (lower, below) = (bound, count);
    }
    lower
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scraped(fast: u64, slow: u64, seconds: f64) -> Stages {
        let (mut stages, all) = (Stages::default(), fast + slow);
        for stage in PATHS[1].1 {
            let labels = format!("kind=\"read\",stage=\"{stage}\"");
            let text = format!(
                "# TYPE {METRIC} histogram\n\
                 {METRIC}_bucket{{{labels},le=\"0.001\"}} {fast}\n\
                 {METRIC}_bucket{{{labels},le=\"0.002\"}} {all}\n\
                 {METRIC}_bucket{{{labels},le=\"+Inf\"}} {all:e}\n\
                 {METRIC}_sum{{{labels}}} {seconds}\n{METRIC}_count{{{labels}}} {all:e}"
            );
            stages.add(&Metrics::parse(&text)).expect("has the labels");
        }
        stages
    }

    #[test]
    fn only_the_requests_between_two_scrapes_count() {
        let stages = scraped(1098, 502, 9.05).since(&scraped(1000, 500, 9.0));
        assert_eq!(stages.iter().map(|stage| &stage.name).collect::<Vec<_>>(), PATHS[1].1);
        let Stage { count, mean_us, p99_us, .. } = stages[0];
        assert_eq!((count, mean_us.round(), p99_us.round()), (100, 500.0, 1500.0));
        assert!(scraped(1, 1, 1.0).since(&scraped(5, 5, 2.0)).is_empty(), "a restarted server");
    }
}
