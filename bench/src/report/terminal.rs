//! The report as text, for a terminal or a log.

use comfy_table::presets::{ASCII_FULL_CONDENSED, UTF8_FULL_CONDENSED};
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Width};

use super::document::{Document, Run};
use super::rounds::{Series, distinct, has_headline};
use super::tables::{self, Table};
use super::{jobs, text};
use crate::values::PARAMETER;

/// A column of messages is not wrapped to less than this.
const WRAPPED_WIDTH_MIN: Width = Width::Fixed(20);

/// A buffer of lines and tables. It escapes all text that it is given.
pub struct Screen {
    is_terminal: bool,
    text: String,
}

/// Returns the tables of a report, followed by its warnings and early ends.
pub fn render(document: &Document, is_terminal: bool) -> String {
    let mut screen = Screen::new(is_terminal);
    if let Some(table) = jobs::table(document) {
        screen.table(&table);
    } else if let Some(run) = document.only_run() {
        screen.line(&title(run));
        tables::of_run(run).iter().for_each(|table| screen.table(table));
    } else {
        for all in Series::by_workload(&document.runs) {
            let workload = all.first().map_or("", |series| series.workload);
            let rows = tables::shown_rows(document, workload);
            if has_headline(&all) {
                screen.table(&tables::headline(&all, &rows));
            }
            let medians = tables::medians(&format!("{workload}: all medians"), &rows);
            medians.iter().chain(&tables::ratios(&rows)).for_each(|table| screen.table(table));
            tables::search_note(&all).into_iter().for_each(|note| screen.line(note));
        }
    }
    for kind in distinct(document.runs.iter().filter_map(|run| run.parameters.get(PARAMETER))) {
        screen.line(&format!("{PARAMETER}: {kind}"));
    }
    Series::all(&document.runs).iter().for_each(|series| screen.table(&tables::stages(series)));
    screen.table(&tables::probes(document));
    screen.table(&tables::errors(document));
    for warning in tables::warnings(document) {
        screen.line(&format!("warning: {warning}"));
    }
    for early_end in tables::early_ends(document) {
        for (index, line) in early_end.lines().enumerate() {
            screen.line(&format!("{}{line}", if index == 0 { "incomplete: " } else { "    " }));
        }
    }
    screen.finish()
}

fn title(run: &Run) -> String {
    let version = run.version.as_ref().map_or_else(String::new, |it| format!(" (version {it})"));
    let title = format!("{} on {}{version}", run.workload, run.server);
    let is_timed = run.steps.is_empty() && run.seconds > 0.0;
    if is_timed { format!("{title}, {}", text::duration(run.seconds)) } else { title }
}

impl Screen {
    /// Returns an empty screen. Unless it is for a terminal, its symbols and frames are ASCII.
    pub fn new(is_terminal: bool) -> Screen {
        Screen { is_terminal, text: String::new() }
    }

    /// Appends a line.
    pub fn line(&mut self, line: &str) {
        self.text += &self.escape(line);
        self.text.push('\n');
    }

    /// Appends a table, unless it has no rows.
    pub fn table(&mut self, table: &Table) {
        if table.rows.is_empty() {
            return;
        }
        let mut frame = comfy_table::Table::new();
        frame.load_style(if self.is_terminal { UTF8_FULL_CONDENSED } else { ASCII_FULL_CONDENSED });
        // The two names in the heading of a ratio get a line each.
        let heading = |name: &String| {
            let lines: Vec<String> =
                name.split_inclusive(" ÷ ").map(|it| self.escape(it.trim_end())).collect();
            lines.join("\n")
        };
        frame.set_header(table.header.iter().map(heading));
        for row in &table.rows {
            frame.add_row(row.iter().map(|cell| self.escape(cell)));
        }
        for (index, column) in frame.column_iter_mut().enumerate() {
            if table.numeric.contains(&index) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        // A message at the end of a row wraps at the edge of the terminal.
        if self.is_terminal && table.numeric.end < table.header.len() {
            frame.set_content_arrangement(ContentArrangement::Dynamic);
            frame.set_constraints(table.header[1..].iter().map(|_| ColumnConstraint::ContentWidth));
            if let Some(last) = frame.column_iter_mut().last() {
                last.set_constraint(ColumnConstraint::LowerBoundary(WRAPPED_WIDTH_MIN));
            }
        }
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        self.line(&table.title);
        self.text += &format!("{frame}\n");
    }

    /// Returns the text.
    pub fn finish(self) -> String {
        self.text
    }

    fn escape(&self, text: &str) -> String {
        let text = text::printable(text);
        if self.is_terminal { text } else { text::ascii_symbols(&text) }
    }
}
