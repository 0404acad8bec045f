//! Reads values from Prometheus' text format.

/// The text of one member's `/metrics`; empty if it could not be read.
#[derive(Default)]
pub struct Metrics(pub String);

/// Where a histogram's 99th percentile lies.
#[derive(Debug, PartialEq)]
pub struct Percentile {
    /// The bounds of its bucket, in seconds.
    pub above_s: f64,
    pub at_most_s: f64,
    pub samples: f64,
}

impl Metrics {
    /// The labels and value of each series with this name.
    pub fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.0.lines().filter_map(move |line| {
            let rest = line.strip_prefix(name)?;
            let (labels, rest) = match rest.strip_prefix('{') {
                Some(rest) => rest.rsplit_once('}')?,
                None => ("", rest),
            };
            Some((labels, rest.strip_prefix(' ')?.split(' ').next()?.parse().ok()?))
        })
    }

    /// The value of the first series with this name.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.series(name).next().map(|(_, value)| value)
    }

    /// The value of a label of the first series with this name that is not zero.
    pub fn info<'a>(&'a self, name: &'a str, key: &str) -> Option<&'a str> {
        label(self.series(name).find(|(_, value)| *value != 0.0)?.0, key)
    }

    /// The p99 of a histogram, with all its series added up. `None` without samples.
    pub fn p99(&self, name: &str) -> Option<Percentile> {
        let name = format!("{name}_bucket");
        let bound = |labels| label(labels, "le")?.parse::<f64>().ok();
        let mut all: Vec<(f64, f64)> = self
            .series(&name)
            .filter_map(|(labels, count)| Some((bound(labels)?, count)))
            .collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        let equal = all.chunk_by(|a, b| a.0 == b.0);
        let buckets: Vec<(f64, f64)> =
            equal.map(|run| (run[0].0, run.iter().map(|(_, count)| count).sum())).collect();
        let samples = buckets.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
        let index = buckets.iter().position(|(_, count)| *count >= 0.99 * samples)?;
        let above_s = index.checked_sub(1).map_or(0.0, |before| buckets[before].0);
        Some(Percentile { above_s, at_most_s: buckets[index].0, samples })
    }
}

/// The value of a label that holds no comma or quote.
pub fn label<'a>(labels: &'a str, key: &str) -> Option<&'a str> {
    labels
        .split(',')
        .find_map(|pair| pair.strip_prefix(key)?.strip_prefix("=\"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_whole_and_histograms_add_up() {
        let metrics = Metrics(
            "# HELP a x\na_total 1\na 2.5e+09 17\ni{k=\"v\",s=\"} x\"} 1\n\
             h_bucket{to=\"1\",le=\"0.001\"} 90\nh_bucket{to=\"1\",le=\"0.002\"} 90\n\
             h_bucket{to=\"1\",le=\"+Inf\"} 90\nh_bucket{to=\"2\",le=\"0.001\"} 0\n\
             h_bucket{to=\"2\",le=\"0.002\"} 10\nh_bucket{to=\"2\",le=\"+Inf\"} 10\n"
                .to_owned(),
        );
        assert_eq!((metrics.value("a"), metrics.info("i", "k")), (Some(2.5e9), Some("v")));
        let expected = Percentile { above_s: 0.001, at_most_s: 0.002, samples: 100.0 };
        assert_eq!((metrics.p99("h"), metrics.p99("a")), (Some(expected), None));
    }
}
