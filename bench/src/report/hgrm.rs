//! Latencies in the percentile distribution format of HdrHistogram, in milliseconds.

use std::path::{Path, PathBuf};

use hdrhistogram::Histogram;

use super::document::Document;
use super::files;
use super::rounds::{Series, distinct};

const HEADER: &str = "       Value     Percentile TotalCount 1/(1-Percentile)\n\n";
/// Lines per halving of the distance to 100 %, as in HdrHistogram's own output.
const TICKS_PER_HALF: u32 = 5;
/// The longest part that is added to the name of a file.
const SUFFIX_BYTES_MAX: usize = 80;

/// Returns the files to write, with the rounds merged. The first operation of the first server
/// goes to `path`. The others go beside it, unless `path` is a stream.
pub fn render(document: &Document, path: &Path) -> Vec<(PathBuf, String)> {
    let all = Series::all(&document.runs);
    let has_workloads = distinct(all.iter().map(|series| series.workload)).len() > 1;
    let mut out: Vec<(PathBuf, String)> = Vec::new();
    for (index, series) in all.iter().enumerate() {
        for (position, operation) in series.operation_names().into_iter().enumerate() {
            let mut parts = vec![operation];
            if has_workloads {
                parts.insert(0, series.workload);
            }
            if all.len() > 1 {
                parts.insert(0, series.server);
            }
            let is_free =
                |name: &PathBuf| out.iter().all(|(taken, _)| taken != name) && !is_foreign(name);
            let name = match (index, position) {
                (0, 0) => Some(path.to_owned()),
                _ => (1..).map(|copy| sibling(path, &parts.join(" "), copy)).find(is_free),
            };
            out.extend(name.map(|name| (name, distribution(series.histogram(operation).as_ref()))));
        }
    }
    if out.first().is_none_or(|(first, _)| first != path) {
        out.insert(0, (path.to_owned(), distribution(None)));
    }
    if !files::is_regular(path) {
        out.truncate(1);
    }
    out
}

/// Whether a file exists that is no earlier distribution. The user has not named the files beside
/// `path`, so such a file must stay.
fn is_foreign(file: &Path) -> bool {
    file.symlink_metadata().is_ok() && !files::head(file).starts_with(HEADER.as_bytes())
}

/// Inserts the letters and digits of `name` before the extension, and `copy` unless it is 1.
fn sibling(path: &Path, name: &str, copy: usize) -> PathBuf {
    let words = name.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let mut suffix = words.collect::<Vec<_>>().join("-");
    suffix.truncate(SUFFIX_BYTES_MAX);
    let mut file = path.file_stem().unwrap_or_default().to_owned();
    file.push(if copy == 1 { format!(".{suffix}.") } else { format!(".{suffix}.{copy}.") });
    file.push(path.extension().unwrap_or("hgrm".as_ref()));
    path.with_file_name(file)
}

/// Without a success there is only the header.
fn distribution(histogram: Option<&Histogram<u64>>) -> String {
    let mut out = HEADER.to_owned();
    let Some(histogram) = histogram.filter(|histogram| !histogram.is_empty()) else { return out };
    let mut total = 0;
    for step in histogram.iter_quantiles(TICKS_PER_HALF) {
        total += step.count_since_last_iteration();
        let (ms, quantile) = (step.value_iterated_to() as f64 / 1e3, step.quantile_iterated_to());
        out += &format!("{ms:12.3} {quantile:2.12} {total:10}");
        if quantile < 1.0 {
            out += &format!(" {:14.2}", 1.0 / (1.0 - quantile));
        }
        out.push('\n');
    }
    let [mean, deviation, max] =
        [histogram.mean(), histogram.stdev(), histogram.max() as f64].map(|us| us / 1e3);
    let buckets = histogram.buckets();
    let sub_buckets = (2 * 10_u32.pow(histogram.sigfig().into())).next_power_of_two();
    out += &format!("#[Mean    = {mean:12.3}, StdDeviation   = {deviation:12.3}]\n");
    out += &format!("#[Max     = {max:12.3}, Total count    = {total:12}]\n");
    out + &format!("#[Buckets = {buckets:12}, SubBuckets     = {sub_buckets:12}]\n")
}
