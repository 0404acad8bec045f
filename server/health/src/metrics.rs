//! Reads values from Prometheus' text format.

use prometheus_parse::{Labels, Sample, Scrape, Value};

/// The series of one member's `/metrics`; empty if it could not be read.
#[derive(Default)]
pub struct Metrics(pub Vec<Sample>);

/// Where a histogram's 99th percentile lies.
#[derive(Debug, PartialEq)]
pub struct Percentile {
    /// The lower bound of its bucket, in seconds.
    pub above_s: f64,
    /// The upper bound of its bucket, which may be infinite.
    pub at_most_s: f64,
    /// The number of samples in the histogram.
    pub samples: f64,
}

/// The latency of the calls between two scrapes.
#[derive(Debug, PartialEq)]
pub struct Latency {
    /// The mean, in seconds.
    pub mean_s: f64,
    /// The 99th percentile.
    pub p99: Percentile,
}

impl Metrics {
    /// Parses a scrape, and skips its invalid lines.
    pub fn parse(text: &str) -> Metrics {
        Metrics::parse_lines(text.lines())
    }

    pub(crate) fn parse_lines<'a>(lines: impl Iterator<Item = &'a str>) -> Metrics {
        // Without the `# TYPE` lines, every series is a plain number, even a histogram's bucket.
        let lines = lines.filter(|line| !line.starts_with('#'));
        let scrape = Scrape::parse(lines.map(|line| Ok(line.to_owned())));
        Metrics(scrape.map(|scrape| scrape.samples).unwrap_or_default())
    }

    /// The labels and value of each series with this name.
    pub fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Labels, f64)> {
        self.0.iter().filter_map(move |sample| match sample.value {
            Value::Untyped(value) if sample.metric == name => Some((&sample.labels, value)),
            _ => None,
        })
    }

    /// The value of the first series with this name.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.series(name).next().map(|(_, value)| value)
    }

    /// The value of a label of the first series with this name that is not zero.
    pub fn info<'a>(&'a self, name: &'a str, key: &str) -> Option<&'a str> {
        self.series(name).find(|(_, value)| *value != 0.0)?.0.get(key)
    }

    /// The member ID that each series with this name has in the label `key`, and its value.
    pub fn by_member<'a>(
        &'a self,
        name: &'a str,
        key: &'a str,
    ) -> impl Iterator<Item = (u64, f64)> {
        self.series(name).filter_map(move |(labels, value)| Some((id_label(labels, key)?, value)))
    }

    /// The value of the series that has the ID `member` in the label `key`.
    pub fn of_member(&self, name: &str, key: &str, member: u64) -> Option<f64> {
        self.by_member(name, key).find(|(id, _)| *id == member).map(|(_, value)| value)
    }

    /// The ID of the member that has served these metrics.
    pub fn member_id(&self) -> Option<u64> {
        self.by_member("etcd_server_id", "server_id").next().map(|(id, _)| id)
    }

    /// The p99 of a histogram, with all its series added up. `None` without samples.
    pub fn p99(&self, name: &str) -> Option<Percentile> {
        p99(&self.buckets(name, |_| true))
    }

    /// The latency of Ringbolt's calls of one `kind`, which is `read` or `write`, since the scrape
    /// `earlier`. `None` if there was no such call, or if the member has restarted in between.
    pub fn latency_since(&self, earlier: &Metrics, kind: &str) -> Option<Latency> {
        const NAME: &str = "ringbolt_request_stage_duration_seconds";
        const START: &str = "process_start_time_seconds";
        if self.value(START)? != earlier.value(START)? {
            return None;
        }
        let is_wanted = |labels: &Labels| {
            labels.get("kind") == Some(kind) && labels.get("stage") == Some("total")
        };
        let mut buckets = self.buckets(NAME, is_wanted);
        for (bucket, before) in buckets.iter_mut().zip(earlier.buckets(NAME, is_wanted)) {
            bucket.1 -= before.1;
        }
        let sum_s = |metrics: &Metrics| {
            let name = format!("{NAME}_sum");
            metrics.series(&name).find(|it| is_wanted(it.0)).map_or(0.0, |(_, value)| value)
        };
        let p99 = p99(&buckets)?;
        Some(Latency { mean_s: (sum_s(self) - sum_s(earlier)) / p99.samples, p99 })
    }

    /// The bounds and cumulative counts of a histogram, with the wanted series added up.
    fn buckets(&self, name: &str, is_wanted: impl Fn(&Labels) -> bool) -> Vec<(f64, f64)> {
        let name = format!("{name}_bucket");
        let bound = |labels: &Labels| labels.get("le")?.parse::<f64>().ok();
        let mut all: Vec<(f64, f64)> = self
            .series(&name)
            .filter(|(labels, _)| is_wanted(labels))
            .filter_map(|(labels, count)| Some((bound(labels)?, count)))
            .collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        let equal = all.chunk_by(|a, b| a.0 == b.0);
        equal.map(|run| (run[0].0, run.iter().map(|(_, count)| count).sum())).collect()
    }
}

fn p99(buckets: &[(f64, f64)]) -> Option<Percentile> {
    let samples = buckets.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
    let index = buckets.iter().position(|(_, count)| *count >= 0.99 * samples)?;
    let above_s = index.checked_sub(1).map_or(0.0, |before| buckets[before].0);
    Some(Percentile { above_s, at_most_s: buckets[index].0, samples })
}

/// The value of a label that holds a member ID.
pub(crate) fn id_label(labels: &Labels, key: &str) -> Option<u64> {
    u64::from_str_radix(labels.get(key)?, 16).ok()
}

/// Rounds to the nearest whole number in the range of `u64`.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub fn whole(number: f64) -> u64 {
    number.round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_whole_and_histograms_add_up() {
        let metrics = Metrics::parse(
            "# HELP a x\na_total 1\na 2.5e+09 17\ni{k=\"v,\\\"w\",s=\"} x\"} 1\n\
             # TYPE h histogram\n\
             h_bucket{to=\"1\",le=\"0.001\"} 90\nh_bucket{to=\"1\",le=\"0.002\"} 90\n\
             h_bucket{to=\"1\",le=\"+Inf\"} 90\nh_bucket{to=\"2\",le=\"0.001\"} 0\n\
             h_bucket{to=\"2\",le=\"0.002\"} 10\nh_bucket{to=\"2\",le=\"+Inf\"} 10\n",
        );
        assert_eq!((metrics.value("a"), metrics.info("i", "k")), (Some(2.5e9), Some("v,\"w")));
        let expected = Percentile { above_s: 0.001, at_most_s: 0.002, samples: 100.0 };
        assert_eq!((metrics.p99("h"), metrics.p99("a")), (Some(expected), None));
    }

    #[test]
    fn the_latency_of_an_interval_leaves_out_earlier_calls() {
        let scrape = |start_s: u32, fast: u32, slow: u32| {
            let name = "ringbolt_request_stage_duration_seconds";
            let labels = r#"kind="write",stage="total""#;
            let (all, sum_s) = (fast + slow, f64::from(fast) * 0.25 + f64::from(slow) * 2.0);
            Metrics::parse(&format!(
                "process_start_time_seconds {start_s}\n{name}_sum{{{labels}}} {sum_s}\n\
                 {name}_bucket{{{labels},le=\"0.5\"}} {fast}\n\
                 {name}_bucket{{{labels},le=\"+Inf\"}} {all}\n\
                 {name}_bucket{{kind=\"write\",stage=\"wal\",le=\"+Inf\"}} {all}\n"
            ))
        };
        let since = |later: Metrics, kind| later.latency_since(&scrape(1, 10, 90), kind);
        let p99 = Percentile { above_s: 0.0, at_most_s: 0.5, samples: 4.0 };
        assert_eq!(since(scrape(1, 14, 90), "write"), Some(Latency { mean_s: 0.25, p99 }));
        assert_eq!(since(scrape(1, 14, 90), "read"), None);
        assert_eq!(since(scrape(1, 10, 90), "write"), None);
        assert_eq!(since(scrape(2, 500, 0), "write"), None);
    }
}
