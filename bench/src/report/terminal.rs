//! The report as text of at most 100 columns, for a terminal or a log.

use comfy_table::presets::{ASCII_FULL_CONDENSED, UTF8_FULL_CONDENSED};
use comfy_table::{CellAlignment, ColumnConstraint, Width};

use super::histogram::{ASCII, BLOCKS};
use super::page::{Page, VERSION};
use super::tables::Table;
use super::text::{self, WIDTH};

/// A column is wrapped to less than this only if the table would not fit otherwise.
const WRAPPED_WIDTH_MIN: usize = 10;
/// What precedes a command that a warning asks the reader to run.
const BEFORE_COMMAND: &str = "with: ";
const INDENT: &str = "    ";

/// How a page is printed.
#[derive(Clone, Copy, Default)]
pub struct Screen<'a> {
    /// Unless the text is for a terminal, its symbols and frames are ASCII.
    pub is_terminal: bool,
    pub has_details: bool,
    /// Whether the verdict begins the text. It usually ends it.
    pub is_verdict_first: bool,
    /// Lines that scripts read. They are printed as they are, before the warnings.
    pub script_lines: &'a str,
}

impl Screen<'_> {
    /// Returns the text of a page, which ends with the warnings and usually the verdict.
    pub fn render(self, page: &Page) -> String {
        let has_more = !self.has_details && !page.details.is_empty();
        let title = page.title.clone() + if has_more { "; --details shows more" } else { "" };
        let mut head = self.lines(&title, "") + &self.all_lines(&page.intro, "");
        for (label, value) in page.facts.iter().filter(|fact| self.has_details || fact.0 == VERSION)
        {
            head += &self.lines(&format!("{label}: {value}"), INDENT);
        }
        let mut blocks = vec![head];
        blocks.extend(page.results.iter().map(|table| self.table(table)));
        if let Some(chart) = &page.histogram {
            let lines = chart.lines(if self.is_terminal { BLOCKS } else { ASCII }, WIDTH);
            let lines: String = lines.iter().map(|line| self.escape(line) + "\n").collect();
            blocks.push(self.lines(&chart.title, "") + &lines);
        }
        blocks.extend(page.details.iter().filter(|_| self.has_details).map(|it| self.table(it)));
        blocks.push(
            self.all_lines(&page.notes, "")
                + self.script_lines
                + &self.all_lines(&page.warnings, "warning: ")
                + &self.all_lines(&page.failures, "incomplete: "),
        );
        let place = if self.is_verdict_first { 0 } else { blocks.len() };
        blocks.insert(place, self.lines(&page.verdict, ""));
        blocks.retain(|block| !block.is_empty());
        blocks.join("\n")
    }

    /// Returns each text after the label, with its further lines indented.
    fn all_lines(self, texts: &[String], label: &str) -> String {
        let mut out = String::new();
        for (index, line) in texts.iter().flat_map(|text| text.lines().enumerate()) {
            let start = if index == 0 { label } else { INDENT };
            // A command is not wrapped, since a part of it would do something else.
            let (prose, command) = match line.split_once(BEFORE_COMMAND) {
                Some((prose, command)) => (format!("{prose}{BEFORE_COMMAND}"), Some(command)),
                None => (line.to_owned(), None),
            };
            out += &self.lines(&format!("{start}{}", prose.trim_end()), INDENT);
            out.extend(command.map(|command| format!("{INDENT}{}\n", self.escape(command))));
        }
        out
    }

    fn lines(self, text: &str, indent: &str) -> String {
        text::wrap(&self.escape(text), indent)
    }

    /// Returns a table below its title.
    pub fn table(self, table: &Table) -> String {
        let mut frame = comfy_table::Table::new();
        frame.load_style(if self.is_terminal { UTF8_FULL_CONDENSED } else { ASCII_FULL_CONDENSED });
        frame.set_header(table.header.iter().map(|name| self.escape(name)));
        for row in &table.rows {
            frame.add_row(row.iter().map(|cell| self.escape(cell)));
        }
        let widths = fit(table, frame.column_max_content_widths());
        for (index, (column, width)) in frame.column_iter_mut().zip(widths).enumerate() {
            column.set_constraint(ColumnConstraint::Absolute(Width::Fixed(width + 2)));
            if table.numeric.contains(&index) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        format!("{}{frame}\n", self.lines(&table.title, ""))
    }

    fn escape(self, text: &str) -> String {
        let text = text::printable(text);
        if self.is_terminal { text } else { text::ascii_symbols(&text) }
    }
}

/// Narrows the widest columns until the table fits. Texts and headings wrap before numbers do.
fn fit(table: &Table, mut widths: Vec<u16>) -> Vec<u16> {
    let least = |column: usize| match table.numeric.contains(&column) {
        true => table.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0),
        false => 0,
    };
    let least: Vec<usize> = (0..widths.len()).map(|it| least(it).max(WRAPPED_WIDTH_MIN)).collect();
    // Each column has a space on both sides and a line to its left, and a line ends the table.
    let total: usize = widths.iter().map(|width| usize::from(*width) + 3).sum::<usize>() + 1;
    for _ in WIDTH..total {
        let columns = widths.iter_mut().zip(&least);
        let widest = columns.max_by_key(|(width, least)| (usize::from(**width) > **least, **width));
        if let Some((width, _)) = widest {
            *width -= 1;
        }
    }
    widths
}
