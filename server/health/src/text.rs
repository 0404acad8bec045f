//! The verdict and the table of the members as text. All text from a server is escaped.

use ringbolt_connect::quantity::size_text;
use ringbolt_connect::text::printable;
use textwrap::WordSplitter::NoHyphenation;
use textwrap::core::Word;
use textwrap::{Options, WordSeparator};

use crate::{Member, Verdict, View};

/// The width at which paragraphs are wrapped.
pub const COLUMNS: usize = 100;
/// The columns that every table of the members begins with.
pub const MEMBER_HEADER: [&str; 7] = ["MEMBER", "ID", "ROLE", "STATE", "LAG", "MEMORY", "DB SIZE"];
/// The number of leading columns of [`MEMBER_HEADER`] that hold text rather than numbers.
pub const MEMBER_TEXT_COLUMNS: usize = 4;
/// Stands for a figure that is not known.
pub const NONE: &str = "-";
const GAP: &str = "  ";

/// The summary, and each cause with its next step.
pub fn verdict(verdict: &Verdict) -> String {
    verdict_within(verdict, COLUMNS)
}

/// Formats the verdict's summary and each cause with its next step, wrapped at `columns`.
pub fn verdict_within(verdict: &Verdict, columns: usize) -> String {
    let wrap = |paragraph, first, rest| wrap_within(paragraph, first, rest, columns);
    let mut out = wrap(&verdict.summary, "", "");
    for (cause, next_step) in advice(verdict) {
        out += &wrap(cause, "- ", "  ");
        if !next_step.is_empty() {
            out += &wrap(next_step, "  Next: ", "  ");
        }
    }
    out
}

/// Each cause and its next step. Of several causes in a row with the same next step, only the last
/// one has it.
pub(crate) fn advice(verdict: &Verdict) -> impl Iterator<Item = (&str, &str)> {
    verdict.causes.iter().enumerate().map(|(index, cause)| {
        let is_shared =
            verdict.causes.get(index + 1).is_some_and(|it| it.next_step == cause.next_step);
        (cause.cause.as_str(), if is_shared { "" } else { cause.next_step.as_str() })
    })
}

/// The cells of a member under [`MEMBER_HEADER`].
pub fn member_cells(member: &Member, verdict: &Verdict) -> [String; MEMBER_HEADER.len()] {
    let cells = [
        Some(printable(&member.name)).filter(|name| !name.is_empty()),
        Some(format!("{:x}", member.id)),
        Some(member.role().to_owned()),
        Some(verdict.state_of(member).to_owned()),
        member.lag.map(|lag| lag.to_string()),
        member.resident_bytes().map(size_text),
        member.db_size_bytes().map(size_text),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| NONE.to_owned()))
}

/// A header and one line for each member, within [`COLUMNS`]. Empty if no member is known.
/// During a move from etcd, a further column tells which server each member runs.
pub fn members(view: &View, verdict: &Verdict) -> String {
    if view.members.is_empty() {
        return String::new();
    }
    let mut rows = vec![Vec::from(MEMBER_HEADER.map(str::to_owned))];
    rows.extend(view.members.iter().map(|member| member_cells(member, verdict).into()));
    if view.is_moving() {
        let servers = view.members.iter().map(|member| member.server().unwrap_or(NONE));
        let cells = ["SERVER"].into_iter().chain(servers);
        rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell.to_owned()));
    }
    let widest = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let mut widths = Vec::from_iter((0..rows[0].len()).map(|column| widest(column).unwrap_or(0)));
    let others: usize = widths[1..].iter().map(|width| width + GAP.len()).sum();
    widths[0] = widths[0].min(COLUMNS.saturating_sub(others));
    let mut out = String::new();
    for row in rows {
        let cells =
            row.iter().zip(widths.iter().copied()).enumerate().map(|(column, (cell, width))| {
                match column < MEMBER_TEXT_COLUMNS {
                    true => format!("{:width$}", shortened(cell, width)),
                    false => format!("{cell:>width$}"),
                }
            });
        out += &(Vec::from_iter(cells).join(GAP) + "\n");
    }
    out
}

/// Leaves out the middle of a name that is too wide, because names differ at either end.
pub(crate) fn shortened(name: &str, width: usize) -> String {
    let letters = Vec::from_iter(name.chars());
    if letters.len() <= width {
        return name.to_owned();
    }
    let (start, end) = (width / 2, width.saturating_sub(1) / 2);
    let parts = [&letters[..start], &['…'], &letters[letters.len() - end..]];
    String::from_iter(parts.concat())
}

/// Escapes and wraps a paragraph. Its first line starts with `first`, the others with `rest`.
pub fn wrap(paragraph: &str, first: &str, rest: &str) -> String {
    wrap_within(paragraph, first, rest, COLUMNS)
}

fn wrap_within(paragraph: &str, first: &str, rest: &str, columns: usize) -> String {
    let words = Vec::from_iter(paragraph.split_ascii_whitespace().map(printable));
    // Break only between words, so that a flag or a URL can be copied.
    let options = Options::new(columns).break_words(false).word_splitter(NoHyphenation);
    let options = options.word_separator(WordSeparator::Custom(words_and_commands));
    textwrap::fill(&words.join(" "), options.initial_indent(first).subsequent_indent(rest)) + "\n"
}

/// Splits at spaces, except between backticks. A command that is pasted with a line break runs as
/// two, and the second would lack the variable that names its endpoint.
fn words_and_commands(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_in_command = false;
    let ends_word = move |letter| {
        is_in_command ^= letter == '`';
        letter == ' ' && !is_in_command
    };
    Box::new(line.split_inclusive(ends_word).map(Word::from))
}

/// Splits an error of the form "cause; next step", and makes a sentence of the next step.
pub fn cause_and_next_step(error: &str) -> (&str, String) {
    let fallback = (error, "ask again, and read the member's log");
    let (cause, next_step) = error.rsplit_once("; ").unwrap_or(fallback);
    let mut letters = next_step.chars();
    let first = letters.next().map(|letter| letter.to_ascii_uppercase());
    (cause, first.into_iter().chain(letters).chain(['.']).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_never_broken_across_lines() {
        let command = "`ETCDCTL_ENDPOINTS=192.0.2.1:3379 etcdctl compaction --physical 84`";
        for columns in 1..COLUMNS {
            let text = wrap_within(&format!("First run {command}, and go on."), "", "  ", columns);
            assert!(text.contains(command), "{text}");
            assert!(columns > 80 || text.lines().count() > 1, "{text}");
        }
    }
}
