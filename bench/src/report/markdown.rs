//! The report as Markdown, with tables as GitHub has them.

use super::histogram::BLOCKS;
use super::page::Page;
use super::tables::Table;
use super::text::{WIDTH, printable};

/// Begins each line of a code block.
const INDENT: &str = "    ";

/// Returns the text of `--markdown`.
pub fn render(page: &Page, has_details: bool) -> String {
    let mut blocks = vec![format!("## {}", escape(&page.title))];
    blocks.extend(page.intro.iter().map(|line| escape(line)));
    let fact = |(label, value): &(String, String)| format!("{label}: {value}");
    blocks.push(list(page.facts.iter().map(fact)));
    blocks.extend(page.results.iter().map(table));
    if let Some(chart) = &page.histogram {
        // Unlike a fenced block, an indented block cannot be ended by a name inside it.
        let lines = chart.lines(BLOCKS, WIDTH - INDENT.len());
        let lines: Vec<String> = lines.iter().map(|line| format!("{INDENT}{line}")).collect();
        blocks.extend([escape(&chart.title), lines.join("\n")]);
    }
    blocks.extend(page.notes.iter().map(|note| escape(note)));
    blocks.extend(page.details.iter().filter(|_| has_details).map(table));
    let warnings = page.warnings.iter().map(|warning| format!("Warning: {warning}"));
    blocks.push(list(warnings.chain(page.failures.iter().map(|it| format!("Incomplete: {it}")))));
    blocks.push(format!("**Verdict:** {}", escape(&page.verdict)));
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

fn list(items: impl Iterator<Item = String>) -> String {
    let item = |text: String| text.lines().map(escape).collect::<Vec<_>>().join("<br>");
    items.map(|text| format!("- {}", item(text))).collect::<Vec<_>>().join("\n")
}

fn table(table: &Table) -> String {
    let row = |cells: &Vec<String>| {
        format!("| {} |", cells.iter().map(|cell| escape(cell)).collect::<Vec<_>>().join(" | "))
    };
    let alignment = |column| if table.numeric.contains(&column) { "--:|" } else { "---|" };
    let rule: String = (0..table.header.len()).map(alignment).collect();
    let rows: Vec<String> = table.rows.iter().map(row).collect();
    format!("{}\n\n{}\n|{rule}\n{}", escape(&table.title), row(&table.header), rows.join("\n"))
}

/// Keeps text from becoming markup, HTML or a link.
fn escape(text: &str) -> String {
    let mut out = String::new();
    for character in printable(text).chars() {
        if r"\`*_[]<>|&~#$@".contains(character) {
            out.push('\\');
        }
        out.push(character);
    }
    out.replace("://", r"\://")
}
