//! The log format for people: a summary of the start, one line for each event, and a last error
//! with its cause and its next step.
//!
//! ```text
//! 19:03:07  m2 is the leader
//! 19:03:09  warning: peer became inactive (peer: m1): connection reset by peer
//! ```
//! All text is escaped as in the console format, and the colours are added afterwards.

use jiff::tz::TimeZone;
use ringbolt_connect::text::printable;
use serde_json::Value;

use super::line::{Line, utc};
use super::names;
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::notice::Level;
use crate::config::secret;

/// The fields that hold a next step. They end a line.
const ADVICE_FIELDS: [&str; 3] = ["advice", "next-step", "warning"];
/// The fields that only scripts need.
const HIDDEN_FIELDS: [&str; 2] = ["etcd-msg", "local-member-id"];

/// How text is shown on an output.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// A terminal gets the time without the date.
    pub(super) is_terminal: bool,
    has_colour: bool,
}

/// An ANSI code for the appearance of text.
#[derive(Clone, Copy)]
enum Colour {
    Bold = 1,
    Faint = 2,
    Red = 31,
    Yellow = 33,
}

/// What a server prints when it is ready.
#[derive(Debug, Default)]
pub struct Summary {
    /// The first line.
    pub headline: String,
    /// A label and a value for each further line. An empty label continues the row above.
    pub rows: Vec<(&'static str, String)>,
}

impl Summary {
    /// Adds one row for each of `values`, and labels the first.
    pub fn add(&mut self, label: &'static str, values: impl IntoIterator<Item = String>) {
        let labels = std::iter::once(label).chain(std::iter::repeat(""));
        self.rows.extend(labels.zip(values));
    }
}

impl Style {
    /// The style of an output. Source: no-color.org.
    #[must_use]
    pub fn new(is_terminal: bool) -> Style {
        let variable = |name| std::env::var_os(name).unwrap_or_default();
        let has_colour =
            is_terminal && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb";
        Style { is_terminal, has_colour }
    }

    /// Formats a summary, with an empty line after it.
    #[must_use]
    pub fn summary(self, summary: &Summary) -> String {
        let width = summary.rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
        let mut text = format!("{}\n", self.paint(Colour::Bold, &summary.headline));
        for (label, value) in &summary.rows {
            let label = self.paint(Colour::Faint, &format!("{label:width$}"));
            text += &format!("  {label}  {}\n", printable(&secret::hide_in_urls(value)));
        }
        text + "\n"
    }

    /// Formats a line, including the newline.
    #[must_use]
    pub fn line(self, line: &Line<'_>) -> String {
        let parts = Parts::of(line);
        let label = match line.level {
            Level::Debug | Level::Info => String::new(),
            Level::Warn => self.paint(Colour::Yellow, "warning: "),
            Level::Error | Level::Panic => self.paint(Colour::Red, "error: "),
            Level::Fatal => return self.last_error(parts),
        };
        let pattern = if self.is_terminal { "%H:%M:%S" } else { "%Y-%m-%d %H:%M:%S" };
        let time = TimeZone::system().to_datetime(utc(line.time)).strftime(pattern).to_string();
        let mut text = parts.head;
        text.extend(parts.error.map(|error| format!(": {error}")));
        text.extend(parts.advice.iter().map(|advice| format!("; {advice}")));
        format!("{}  {label}{}\n", self.paint(Colour::Faint, &time), printable(&text))
    }

    /// Formats the error that ends the process. Its text has the form `cause; next step`.
    fn last_error(self, Parts { head, error, advice }: Parts) -> String {
        let mut text = format!("{}{}\n", self.paint(Colour::Red, "error: "), printable(&head));
        let error = error.unwrap_or_default();
        let (cause, next) = error.split_once("; ").unwrap_or((&error, ""));
        let (first, other) = next.find("; or ").map_or((next, ""), |at| next.split_at(at));
        let steps = [first, other.trim_start_matches("; ")].into_iter();
        let steps = steps.chain(advice.iter().map(String::as_str));
        for (label, values) in [("Cause", vec![cause]), ("Next", steps.collect())] {
            let values = values.into_iter().filter(|value| !value.is_empty());
            for (index, value) in values.enumerate() {
                let label = format!("{:5}", if index == 0 { label } else { "" });
                text += &format!("  {}  {}\n", self.paint(Colour::Faint, &label), printable(value));
            }
        }
        text
    }

    fn paint(self, colour: Colour, text: &str) -> String {
        match self.has_colour {
            true => format!("\x1b[{}m{}\x1b[0m", colour as u8, printable(text)),
            false => printable(text),
        }
    }
}

/// The text of a line, not escaped yet.
struct Parts {
    /// The message, and its plain fields in parentheses.
    head: String,
    error: Option<String>,
    advice: Vec<String>,
}

impl Parts {
    fn of(line: &Line<'_>) -> Parts {
        let mut parts = Parts { head: line.message.to_owned(), error: None, advice: Vec::new() };
        let mut details = Vec::new();
        for (key, value) in line.fields {
            match (*key, plain(value)) {
                (key, text) if text.is_empty() || HIDDEN_FIELDS.contains(&key) => {}
                ("keyspace", text) if text == DEFAULT_NAME => {}
                ("error", text) => parts.error = Some(text),
                (key, text) if ADVICE_FIELDS.contains(&key) => parts.advice.push(text),
                (key, text) => details.push(match names::of_list(&text) {
                    Some(names) => {
                        format!("{}: {}", key.trim_end_matches("-id"), names.join(" and "))
                    }
                    None => format!("{key}: {text}"),
                }),
            }
        }
        if !details.is_empty() {
            parts.head += &format!(" ({})", details.join(", "));
        }
        parts
    }
}

/// A field's value without the quotes and brackets of JSON.
#[must_use]
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(entries) => entries.iter().map(plain).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_io::WallTime;

    use super::*;
    use crate::config::notice::Fields;

    fn format(has_colour: bool, level: Level, message: &str, fields: &Fields) -> String {
        let time = WallTime(0);
        let line = Line { level, time, logger: "", caller: "a.rs:1", module: "m", message, fields };
        Style { is_terminal: true, has_colour }.line(&line)
    }

    #[test]
    fn a_warning_is_one_line_with_names_in_place_of_ids() {
        names::name_member("5eed".into(), "m2");
        let fields = vec![
            ("advice", "start it".into()),
            ("peer-id", "5eed".into()),
            ("other-id", "f00".into()),
            ("keyspace", "default".into()),
            ("error", "reset".into()),
        ];
        let line = format(false, Level::Warn, "lost", &fields);
        assert_eq!(&line[8..], "  warning: lost (peer: m2, other-id: f00): reset; start it\n");
    }

    #[test]
    fn the_last_error_has_its_cause_and_its_next_steps() {
        let fields = vec![("error", "in use; run: ss; or move".into()), ("etcd-msg", "x".into())];
        let expected = "error: failed\n  Cause  in use\n  Next   run: ss\n         or move\n";
        assert_eq!(format(false, Level::Fatal, "failed", &fields), expected);
    }

    /// Text from outside, such as a key, is escaped, so the only escape sequences and line breaks
    /// in the output are those of the format itself.
    #[test]
    fn foreign_text_cannot_drive_the_terminal() {
        let (evil, shown) = ("a\n\x1b[2J\u{202e}\0", r"a\n\u{1b}[2J\u{202e}\u{0}");
        let fields = vec![("k", evil.into()), ("error", format!("{evil}; {evil}").into())];
        for (level, lines) in [(Level::Warn, 1), (Level::Fatal, 3)] {
            let text = format(true, level, evil, &fields);
            assert_eq!((text.matches(shown).count(), text.lines().count()), (4, lines), "{text}");
        }
        let summary = Summary { headline: evil.into(), rows: vec![("Data", evil.into())] };
        let text = Style::new(false).summary(&summary);
        assert_eq!(text, format!("{shown}\n  Data  {shown}\n\n"));
    }
}
