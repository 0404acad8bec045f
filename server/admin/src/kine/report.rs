//! What a move prints when it is done: a table of figures, and notes on what differs.

use comfy_table::Table;
use comfy_table::presets::NOTHING;

/// The width of the names, which is that in the report of a restored directory.
const NAME_WIDTH: usize = 18;

/// The report of one move.
#[derive(Debug, Default)]
pub struct Report {
    figures: Vec<[String; 2]>,
    /// One line each.
    pub notes: Vec<String>,
}

impl Report {
    /// Adds a row to the table.
    pub fn figure(&mut self, name: &str, value: impl ToString) {
        self.figures.push([format!("{name:<NAME_WIDTH$}"), value.to_string()]);
    }

    /// The figures, without a final line end.
    pub fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(NOTHING).add_rows(&self.figures);
        table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
        table.trim_fmt()
    }

    /// The notes, each after an empty line.
    pub fn notes(&self) -> String {
        self.notes.iter().map(|note| format!("\nnote: {note}.\n")).collect()
    }
}
