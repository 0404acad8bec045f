//! Standard output, standard error, the progress bar, and the `--json` option.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ringbolt_io::error_text;
use ringbolt_io::password::hide_in_urls;
use serde::Serialize;

use crate::text;

/// The `--json` option of the commands that report something.
#[derive(clap::Args)]
pub struct Report {
    /// Also writes the result as JSON to this file. With - or no file, prints only the JSON.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    json: Option<PathBuf>,
}

impl Report {
    /// Prints text for people, unless standard output takes the JSON.
    pub fn print(&self, text: &str) -> Result<(), String> {
        if self.json.as_deref().is_some_and(is_stdout) { Ok(()) } else { print(text) }
    }

    /// Fails if `--json` names the file that the command reads.
    pub fn spare(&self, input: &Path) -> Result<(), String> {
        let output = self.json.as_deref().and_then(|path| path.canonicalize().ok());
        if output.is_some() && output == input.canonicalize().ok() {
            return Err(format!("--json would replace {}; give it another file", input.display()));
        }
        Ok(())
    }

    /// Prints `text`, and writes `value` where `--json` says.
    pub fn publish(&self, text: &str, value: &impl Serialize) -> Result<(), String> {
        self.print(text)?;
        let Some(path) = &self.json else { return Ok(()) };
        let json = serde_json::to_string_pretty(value).map_err(|error| error.to_string())? + "\n";
        if is_stdout(path) {
            return print(&json);
        }
        std::fs::write(path, json).map_err(|error| file_error("cannot write", path, &error))
    }
}

/// Whether a file option names standard output.
pub fn is_stdout(path: &Path) -> bool {
    path == Path::new("-")
}

/// Writes to standard output. A reader that has gone, such as `head`, is no failure.
pub fn print(text: &str) -> Result<(), String> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {}", error_text(&error)))
        }
        _ => Ok(()),
    }
}

/// Writes one line to standard error.
pub fn log(message: &str) {
    let _ = writeln!(io::stderr(), "ringbolt-tuning: {}", text::printable(&hide_in_urls(message)));
}

/// The message for a failed operation on a file.
pub fn file_error(what: &str, path: &Path, error: &io::Error) -> String {
    format!("{what} {}: {}", path.display(), error_text(error))
}

/// A progress bar on standard error, if that is a terminal. Dropping it clears it.
pub fn progress(message: &'static str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos}/{len}");
    ProgressBar::new(length)
        .with_style(style.expect("the template is valid"))
        .with_message(message)
        .with_finish(ProgressFinish::AndClear)
}
