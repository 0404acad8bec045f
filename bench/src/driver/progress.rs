//! Progress bars on standard error. They are drawn only on a terminal.

use std::sync::LazyLock;

use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Adds a bar of `length` steps below those that are shown. Dropping it removes it.
pub fn bar(title: &str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} {bar:20} {percent:>3}% {wide_msg}");
    let bar = ProgressBar::new(length).with_finish(ProgressFinish::AndClear);
    let bar = BARS.add(bar).with_style(style.expect("a valid template"));
    bar.with_prefix(title.to_owned())
}
