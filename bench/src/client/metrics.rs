//! The values in a server's `/metrics`.

use prometheus_parse::{HistogramCount, Labels, Sample, Scrape, Value};

/// The samples of one or more servers.
#[derive(Default)]
pub struct Metrics(Vec<Sample>);

impl Metrics {
    /// Skips malformed lines, so that an odd series does not hide the others from the guard.
    pub fn parse(text: &str) -> Metrics {
        let lines = text.lines().map(|line| Ok(line.to_owned()));
        Metrics(Scrape::parse(lines).map_or(Vec::new(), |scrape| scrape.samples))
    }

    /// Returns the value of a series such as `name` or `name{a="1",b="2"}`, with sorted labels.
    pub fn number(&self, series: &str) -> Option<f64> {
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
        self.numbers(name).find(|it| it.0.to_string() == labels).map(|it| it.1)
    }

    /// Returns all series of a counter, of a gauge, or of a histogram's `_sum` or `_count`.
    pub fn numbers(&self, name: &str) -> impl Iterator<Item = (&Labels, f64)> {
        self.named(name).filter_map(|sample| match sample.value {
            Value::Counter(it) | Value::Gauge(it) | Value::Untyped(it) => {
                Some((&sample.labels, it))
            }
            Value::Histogram(_) | Value::Summary(_) => None,
        })
    }

    /// Returns the cumulative buckets of all series of a histogram.
    pub fn buckets(&self, name: &str) -> impl Iterator<Item = (&Labels, &HistogramCount)> {
        self.named(name).flat_map(|sample| {
            let buckets = if let Value::Histogram(all) = &sample.value { &all[..] } else { &[] };
            buckets.iter().map(|bucket| (&sample.labels, bucket))
        })
    }

    /// Returns true if the name of any metric begins in this way.
    pub fn has_prefix(&self, prefix: &str) -> bool {
        self.0.iter().any(|sample| sample.metric.starts_with(prefix))
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| sample.metric == name)
    }
}

impl FromIterator<Metrics> for Metrics {
    fn from_iter<T: IntoIterator<Item = Metrics>>(servers: T) -> Metrics {
        Metrics(servers.into_iter().flat_map(|server| server.0).collect())
    }
}
