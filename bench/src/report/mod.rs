//! The results of the workloads, and the tables, files and plots that present them.
//!
//! The workloads fill the `model`. A `document` is its summary, with the `context` of the command
//! and the medians and ratios over the `rounds`; it is also the format of `--json`. The `tables`
//! are made from the document, and are shown by `terminal` and, with the `plot`s, by `html`.
//! `jobs` has the table of the workload `tail`, and `diff` compares two documents.

mod context;
mod csv;
pub mod diff;
mod document;
mod files;
mod hgrm;
mod html;
pub mod jobs;
pub mod model;
pub mod plot;
pub mod rounds;
mod tables;
mod terminal;
#[cfg(test)]
mod tests;
pub mod text;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use context::Context;
pub use context::{message as without_url_passwords, without_passwords};
use document::Document;
use model::Report;

/// The files to write a report to.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "report")]
#[command(about = None, long_about = None)]
pub struct Options {
    /// Writes all results as JSON, which diff can compare. Without FILE, or with - as the FILE of
    /// any report, it goes to stdout and the tables go to stderr.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    #[arg(num_args = 0..=1, default_missing_value = "-")]
    json: Option<PathBuf>,
    /// Writes the results as CSV, one row per server, round and measure.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    csv: Option<PathBuf>,
    /// Writes the latency distribution in HdrHistogram's text format, in milliseconds. Further
    /// servers and operations get files beside FILE.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    hgrm: Option<PathBuf>,
    /// Writes one self-contained page with the tables and plots.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    html: Option<PathBuf>,
    /// Writes an SVG bar chart of the headline result of each server.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    plot: Option<PathBuf>,
    /// The time at which the command line was parsed.
    #[arg(skip = Timestamp::now())]
    started: Timestamp,
}

impl Options {
    /// Returns true if a file goes to stdout, so that other output must go to stderr.
    pub fn takes_stdout(&self) -> bool {
        self.paths().any(|(_, path)| files::is_stdout(path))
    }

    /// Fails if a file cannot be written, so that no run is wasted. Changes no file.
    pub fn check(&self) -> io::Result<()> {
        let mut seen: Vec<(&str, PathBuf)> = Vec::new();
        for (flag, path) in self.paths() {
            let place = files::check(path).map_err(|error| cannot_write(flag, path, &error))?;
            if let Some((other, _)) = seen.iter().find(|(_, taken)| *taken == place) {
                let path = text::printable(&path.to_string_lossy());
                let text = format!("{other} and {flag} both name {path}; give each its own file");
                return Err(io::Error::other(text));
            }
            seen.push((flag, place));
        }
        Ok(())
    }

    /// Prints the tables and writes the files. A failure does not stop the remaining files, and
    /// the error names all that failed.
    pub fn publish(&self, report: &Report) -> io::Result<()> {
        let document = Document::new(report, Context::capture(self.started));
        let mut failures = Vec::new();
        match self.print(&document) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                failures.push(format!("cannot print the tables: {error}"));
            }
            _ => {}
        }
        self.write_files(&document, failures)
    }

    /// Like [`Options::publish`], for a command that prints tables of its own.
    pub fn write(&self, report: &Report) -> io::Result<()> {
        self.write_files(&Document::new(report, Context::capture(self.started)), Vec::new())
    }

    fn write_files(&self, document: &Document, mut failures: Vec<String>) -> io::Result<()> {
        let mut write = |flag: &str, path: &Path, content: io::Result<String>| {
            if let Err(error) = content.and_then(|text| files::write(path, text.as_bytes())) {
                failures.push(cannot_write(flag, path, &error).to_string());
            }
        };
        if let Some(path) = &self.json {
            write("--json", path, document.to_json());
        }
        if let Some(path) = &self.csv {
            write("--csv", path, csv::render(document));
        }
        if let Some(path) = &self.hgrm {
            for (path, content) in hgrm::render(document, path) {
                write("--hgrm", &path, Ok(content));
            }
        }
        if let Some(path) = &self.html {
            write("--html", path, html::render(document));
        }
        if let Some(path) = &self.plot {
            write("--plot", path, plot::bars::headline(document));
        }
        if failures.is_empty() { Ok(()) } else { Err(io::Error::other(failures.join("; "))) }
    }

    /// Returns each file with its flag.
    pub fn paths(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [
            ("--json", &self.json),
            ("--csv", &self.csv),
            ("--hgrm", &self.hgrm),
            ("--html", &self.html),
            ("--plot", &self.plot),
        ];
        all.into_iter().filter_map(|(flag, path)| Some((flag, path.as_deref()?)))
    }

    fn print(&self, document: &Document) -> io::Result<()> {
        if self.takes_stdout() {
            let text = terminal::render(document, io::stderr().is_terminal());
            io::stderr().write_all(text.as_bytes())
        } else {
            let text = terminal::render(document, io::stdout().is_terminal());
            io::stdout().write_all(text.as_bytes())
        }
    }
}

/// Returns the medians and ratios of the runs, as a report has them.
pub fn summarize(runs: &[model::Run]) -> Vec<rounds::Row> {
    rounds::summarize(&runs.iter().map(document::Run::new).collect::<Vec<_>>())
}

fn cannot_write(flag: &str, path: &Path, error: &io::Error) -> io::Error {
    let path = text::printable(&path.to_string_lossy());
    io::Error::new(error.kind(), format!("{flag}: cannot write {path}: {error}"))
}
