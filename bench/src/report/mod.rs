//! The results of the workloads, and the tables, files and plots that present them.
//!
//! The workloads fill the `model`. A `document` is its summary, with the `context` of the command,
//! the medians and ratios over the `rounds`, and a `verdict`; it is also the format of `--json`. A
//! `page` of `tables` is made from the document, and is shown by `terminal`, by `markdown` and,
//! with the `plot`s, by `html`. `jobs` has the tables of the workload `tail`, `diff` compares two
//! `saved` documents, and the `gate` judges the servers of one document.

mod context;
mod csv;
pub mod diff;
mod document;
mod files;
pub mod gate;
mod hgrm;
mod histogram;
mod html;
pub mod jobs;
mod markdown;
pub mod model;
mod names;
mod noise;
mod notices;
mod page;
pub mod plot;
pub mod rounds;
pub mod saved;
mod setting;
mod tables;
mod terminal;
#[cfg(test)]
mod tests;
pub mod text;
mod verdict;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use context::Context;
pub use context::{message as without_url_passwords, without_passwords};
use document::Document;
use model::Report;
use page::Page;
use terminal::Screen;

/// A file to write: its flag, its path and its content.
type Output = (&'static str, PathBuf, io::Result<String>);

/// The files to write a report to.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "report")]
#[command(about = None, long_about = None)]
pub struct Options {
    #[command(flatten)]
    pages: PageOptions,
    /// Writes all results as JSON, for the commands report and diff. Without FILE, or with - as the
    /// FILE of any report, it goes to stdout and the tables go to stderr.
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
    /// Writes an SVG bar chart of the headline result of each server.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    plot: Option<PathBuf>,
    /// The time at which the command line was parsed.
    #[arg(skip = Timestamp::now())]
    started: Timestamp,
}

/// The forms in which a page is shown.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "pages")]
#[command(about = None, long_about = None)]
struct PageOptions {
    /// Shows all tables in the text and in Markdown, instead of a summary of one screen.
    #[arg(long, global = true, help_heading = "Reports")]
    details: bool,
    /// Writes the report as Markdown, to paste into a message. Without FILE, it goes to stdout.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    #[arg(num_args = 0..=1, default_missing_value = "-")]
    markdown: Option<PathBuf>,
    /// Writes one self-contained page with the tables and plots. Without FILE, it goes to stdout.
    #[arg(long, global = true, value_name = "FILE", help_heading = "Reports")]
    #[arg(num_args = 0..=1, default_missing_value = "-")]
    html: Option<PathBuf>,
    #[arg(skip)]
    is_verdict_first: bool,
}

impl Options {
    /// Returns true if a file goes to stdout, so that other output must go to stderr.
    pub fn takes_stdout(&self) -> bool {
        self.paths().any(|(_, path)| files::is_stdout(path))
    }

    /// Fails if a file cannot be written, so that no run is wasted. Changes no file.
    pub fn check(&self) -> io::Result<()> {
        self.plot.as_deref().into_iter().for_each(plot::warn_unless_svg);
        check_outputs(self.paths())
    }

    /// Chooses whether the text begins with the verdict, or ends with it.
    pub fn with_verdict_first(mut self, is_first: bool) -> Options {
        self.pages.is_verdict_first = is_first;
        self
    }

    /// Prints the summary and the verdict, and writes the files. A failure does not stop the
    /// remaining files, and the error names all that failed.
    pub fn publish(&self, report: &Report) -> io::Result<()> {
        self.publish_with(report, "")
    }

    /// Like [`Options::publish`], and prints lines for scripts before the verdict.
    pub fn publish_with(&self, report: &Report, script_lines: &str) -> io::Result<()> {
        let document = Document::new(report, Context::capture(self.started));
        let page = Page::of(&document);
        let printed = self.pages.print(&page, script_lines, self.takes_stdout());
        write_all(printed, self.outputs(&page, &document))
    }

    /// Shows a saved report. If one format goes to stdout, that format replaces the text.
    pub fn show(&self, document: &Document) -> io::Result<()> {
        let page = Page::of(document);
        let printed = if self.takes_stdout() { Ok(()) } else { self.pages.print(&page, "", false) };
        write_all(printed, self.outputs(&page, document))
    }

    /// Returns each file with its flag.
    pub fn paths(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [
            ("--json", &self.json),
            ("--csv", &self.csv),
            ("--hgrm", &self.hgrm),
            ("--plot", &self.plot),
        ];
        let own = all.into_iter().filter_map(|(flag, path)| Some((flag, path.as_deref()?)));
        own.chain(self.pages.paths())
    }

    fn outputs(&self, page: &Page, document: &Document) -> Vec<Output> {
        let mut all = Vec::new();
        all.extend(self.json.clone().map(|path| ("--json", path, document.to_json())));
        all.extend(self.csv.clone().map(|path| ("--csv", path, csv::render(document))));
        let histograms = self.hgrm.iter().flat_map(|path| hgrm::render(document, path));
        all.extend(histograms.map(|(path, content)| ("--hgrm", path, Ok(content))));
        all.extend(self.pages.outputs(page, Some(document)));
        let chart = |path| ("--plot", path, Ok(plot::bars::headline(document).draw(plot::WIDTH)));
        all.extend(self.plot.clone().map(chart));
        all
    }
}

impl PageOptions {
    fn paths(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [("--markdown", &self.markdown), ("--html", &self.html)];
        all.into_iter().filter_map(|(flag, path)| Some((flag, path.as_deref()?)))
    }

    fn print(&self, page: &Page, script_lines: &str, is_stdout_taken: bool) -> io::Result<()> {
        let text = |is_terminal| {
            let PageOptions { details: has_details, is_verdict_first, .. } = *self;
            Screen { is_terminal, has_details, is_verdict_first, script_lines }.render(page)
        };
        if is_stdout_taken {
            io::stderr().write_all(text(io::stderr().is_terminal()).as_bytes())
        } else {
            io::stdout().write_all(text(io::stdout().is_terminal()).as_bytes())
        }
    }

    /// The HTML page has plots if there is a document.
    fn outputs(&self, page: &Page, document: Option<&Document>) -> Vec<Output> {
        let markdown = |path| ("--markdown", path, Ok(markdown::render(page, self.details)));
        let html = |path| ("--html", path, Ok(html::render(page, document)));
        self.markdown.clone().map(markdown).into_iter().chain(self.html.clone().map(html)).collect()
    }
}

/// Like [`Options::check`], for a command whose only file is a plot.
pub fn check_plot(path: &Path) -> io::Result<()> {
    Options { plot: Some(path.to_owned()), ..Options::default() }.check()
}

/// Writes the plot of such a command.
pub fn write_plot(path: &Path, svg: String) -> io::Result<()> {
    write_all(Ok(()), vec![("--plot", path.to_owned(), Ok(svg))])
}

/// Fails if a file cannot be written, or if two flags name the same file.
fn check_outputs<'a>(paths: impl Iterator<Item = (&'static str, &'a Path)>) -> io::Result<()> {
    let mut seen: Vec<(&str, PathBuf)> = Vec::new();
    for (flag, path) in paths {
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

/// Fails if one of the files to write is the saved report that the command reads.
pub fn check_input<'a>(
    input: &Path,
    mut paths: impl Iterator<Item = (&'static str, &'a Path)>,
) -> io::Result<()> {
    let Ok(input) = input.canonicalize() else { return Ok(()) };
    match paths.find(|(_, path)| path.canonicalize().is_ok_and(|path| path == input)) {
        Some((flag, _)) => Err(io::Error::other(format!(
            "{flag} would replace the saved report; give it another file"
        ))),
        None => Ok(()),
    }
}

/// Writes every file. The error names each that failed, and the text if it was not `printed`.
fn write_all(printed: io::Result<()>, outputs: Vec<Output>) -> io::Result<()> {
    let printed = printed.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
    let mut failures = Vec::from_iter(printed.map(|it| format!("cannot print the tables: {it}")));
    for (flag, path, content) in outputs {
        if let Err(error) = content.and_then(|text| files::write(&path, text.as_bytes())) {
            failures.push(cannot_write(flag, &path, &error).to_string());
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(io::Error::other(failures.join("; "))) }
}

/// Formats results that are text as a table for stdout, without a line feed at its end.
pub fn notes_table(notes: &[(String, String)]) -> String {
    let screen = Screen { is_terminal: io::stdout().is_terminal(), ..Screen::default() };
    screen.table(&tables::notes("Results", notes)).trim_end().to_owned()
}

/// Returns the medians and ratios of the runs, as a report has them.
pub fn summarize(runs: &[model::Run]) -> Vec<rounds::Row> {
    rounds::summarize(&runs.iter().map(document::Run::new).collect::<Vec<_>>())
}

/// Returns the result of the report's gate, if it has one.
pub fn decide(report: &Report) -> Option<gate::Decision> {
    report.gate?;
    Some(Document::new(report, Context::default()).gate?.result)
}

fn cannot_write(flag: &str, path: &Path, error: &io::Error) -> io::Error {
    let path = text::printable(&path.to_string_lossy());
    io::Error::new(error.kind(), format!("{flag}: cannot write {path}: {error}"))
}
