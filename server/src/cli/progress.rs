//! Progress bars for the subcommands. They are drawn on standard error, and only on a terminal.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// A bar that counts bytes. Without a `total` it shows only the amount and the rate.
#[must_use]
pub fn bytes(label: &str, total: Option<u64>) -> ProgressBar {
    let amount = if total.is_some() { "{bytes}/{total_bytes}" } else { "{bytes}" };
    bar(label, total, &format!("{amount} {{bytes_per_sec}}"))
}

/// A bar that counts items.
#[must_use]
pub fn count(label: &str, total: Option<u64>) -> ProgressBar {
    bar(label, total, if total.is_some() { "{human_pos}/{human_len}" } else { "{human_pos}" })
}

fn bar(label: &str, total: Option<u64>, figures: &str) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => (ProgressBar::new(total), format!("{{msg}} {{wide_bar}} {figures} {{eta}}")),
        None => (ProgressBar::no_length(), format!("{{msg}} {{spinner}} {figures}")),
    };
    let style = ProgressStyle::with_template(&template).expect("the templates are valid");
    bar.with_style(style).with_message(label.to_owned()).with_finish(ProgressFinish::AndClear)
}
