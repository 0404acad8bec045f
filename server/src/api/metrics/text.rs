//! The Prometheus text format, as etcd's library writes it.
//!
//! Families and labels are sorted by name, and numbers use Go's shortest float notation. A family
//! without a series is omitted.

use std::borrow::Cow;
use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::counter::Buckets;

/// Numbers of at least 10 to this power are written with an exponent.
const EXPONENT_FROM: i32 = 6;

/// The type of a family in its `# TYPE` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that never decreases.
    Counter,
    /// Any number. Some names that end in `_total` have this type in etcd.
    Gauge,
    /// Buckets, sum and count.
    Histogram,
}

impl Kind {
    fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// Collects the families of one scrape.
#[derive(Default)]
pub struct Exposition {
    families: BTreeMap<&'static str, Family>,
}

struct Family {
    kind: Kind,
    help: &'static str,
    lines: String,
}

/// Labels of a series, in alphabetical order.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

impl Exposition {
    /// Adds one series of a counter or gauge.
    pub fn value(
        &mut self,
        kind: Kind,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: f64,
    ) {
        let lines = self.family(kind, name, help);
        series(lines, name, labels, None, value);
    }

    /// Adds one histogram. Its buckets are written as cumulative counts.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        buckets: Buckets<'_>,
    ) {
        let Buckets { bounds, counts, sum } = buckets;
        assert_eq!(bounds.len() + 1, counts.len(), "the last bucket has no bound");
        let lines = self.family(Kind::Histogram, name, help);
        let (bucket, total) = (format!("{name}_bucket"), counts.iter().sum::<u64>());
        let mut below = 0;
        for (bound, count) in bounds.iter().zip(counts) {
            below += count;
            series(lines, &bucket, labels, Some(&number(*bound)), float(below));
        }
        series(lines, &bucket, labels, Some("+Inf"), float(total));
        series(lines, &format!("{name}_sum"), labels, None, sum);
        series(lines, &format!("{name}_count"), labels, None, float(total));
    }

    fn family(&mut self, kind: Kind, name: &'static str, help: &'static str) -> &mut String {
        let fresh = || Family { kind, help, lines: String::new() };
        &mut self.families.entry(name).or_insert_with(fresh).lines
    }

    /// Renders the families, sorted by name.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::with_capacity(64 * 1024);
        for (name, family) in &self.families {
            let (help, kind) = (family.help, family.kind.as_str());
            text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
            text.push_str(&family.lines);
        }
        text
    }
}

/// Writes one line. A scrape has about two thousand and runs on the thread that serves the
/// keyspace. Most have plain labels and the value 0, and those allocate nothing.
fn series(lines: &mut String, name: &str, labels: Labels<'_>, bound: Option<&str>, value: f64) {
    lines.push_str(name);
    let bound = bound.map(|bound| ("le", bound));
    let mut all: SmallVec<(&str, &str), 8> = labels.iter().copied().chain(bound).collect();
    all.sort_unstable();
    for (index, (label, text)) in all.iter().enumerate() {
        lines.push(if index == 0 { '{' } else { ',' });
        lines.extend([label, "=\"", &escaped(text), "\""]);
    }
    lines.push_str(if all.is_empty() { " " } else { "} " });
    lines.extend([&number(value), "\n"]);
}

fn escaped(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        return text.into();
    }
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").into()
}

/// Converts a count to a float. Counts above 2^53 lose precision, as always in Prometheus.
#[must_use]
pub fn float(count: u64) -> f64 {
    const HALF: u64 = 1 << 32;
    let high = u32::try_from(count / HALF).expect("the upper half of 64 bits");
    let low = u32::try_from(count % HALF).expect("the lower half of 64 bits");
    f64::from(high) * 4_294_967_296.0 + f64::from(low)
}

/// Converts a revision or a Unix time to a float.
#[must_use]
pub fn signed(value: i64) -> f64 {
    let size = float(value.unsigned_abs());
    if value < 0 { -size } else { size }
}

/// Go's `%g` with the shortest digits: an exponent of two digits below 1e-4 and from 1e6 on.
/// Source: Go `strconv.FormatFloat(v, 'g', -1, 64)`.
#[must_use]
pub fn number(value: f64) -> Cow<'static, str> {
    if value == 0.0 {
        return "0".into();
    }
    if value.is_nan() {
        return "NaN".into();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.into();
    }
    let shortest = format!("{value:e}");
    let (digits, exponent) = shortest.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a number");
    if !(-4..EXPONENT_FROM).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.abs()).into();
    }
    format!("{value}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers are formatted as Go formats them.
    #[test]
    fn numbers() {
        let rows = [
            (0.0, "0"),
            (1.0, "1"),
            (-1.0, "-1"),
            (20480.0, "20480"),
            (999_999.0, "999999"),
            (1_000_000.0, "1e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (1_796_034_888.94, "1.79603488894e+09"),
            (0.0001, "0.0001"),
            (4.35e-06, "4.35e-06"),
            (0.007_131_861_999_999_999, "0.007131861999999999"),
            (18_446_744_073_709_551_615.0, "1.8446744073709552e+19"),
            (f64::INFINITY, "+Inf"),
        ];
        for (value, text) in rows {
            assert_eq!(number(value), text);
        }
        assert_eq!(number(float(u64::MAX)), "1.8446744073709552e+19");
        assert_eq!(number(float(4_294_967_297)), "4.294967297e+09");
    }

    /// Families and labels are sorted, buckets are cumulative, and `le` is sorted with the labels.
    #[test]
    fn families() {
        let mut exposition = Exposition::default();
        exposition.value(Kind::Gauge, "b_total", "B.", &[], 2.0);
        let labels = [("op", "x\"y"), ("a", "1")];
        let buckets = Buckets { bounds: &[0.5, 1.0], counts: vec![1, 2, 3], sum: 4.5 };
        exposition.histogram("a_seconds", "A.", &labels, buckets);
        let text = "# HELP a_seconds A.\n# TYPE a_seconds histogram\n\
             a_seconds_bucket{a=\"1\",le=\"0.5\",op=\"x\\\"y\"} 1\n\
             a_seconds_bucket{a=\"1\",le=\"1\",op=\"x\\\"y\"} 3\n\
             a_seconds_bucket{a=\"1\",le=\"+Inf\",op=\"x\\\"y\"} 6\n\
             a_seconds_sum{a=\"1\",op=\"x\\\"y\"} 4.5\n\
             a_seconds_count{a=\"1\",op=\"x\\\"y\"} 6\n\
             # HELP b_total B.\n# TYPE b_total gauge\nb_total 2\n";
        assert_eq!(exposition.text(), text);
    }
}
