//! Replaces values that may differ between two servers with placeholders.

/// A pattern with one wildcard, and the replacement for the wildcard's match. `#` matches a number,
/// `%` a number with a unit (a duration or size), `*` anything up to the rest of the pattern.
struct Rule(&'static str, &'static str);

/// Rules applied to the output of every command.
const RULES: &[Rule] = &[
    Rule("\"raft_term\":#", "<term>"),
    Rule("raft_term: #", "<term>"),
    Rule("\"RaftTerm\" : #", "<term>"),
    Rule("\"raftTerm\":#", "<term>"),
    Rule("\"raftIndex\":#", "<index>"),
    Rule("\"raftAppliedIndex\":#", "<index>"),
    Rule("\"RaftIndex\" : #", "<index>"),
    Rule("\"RaftAppliedIndex\" : #", "<index>"),
    Rule("raft_index: #", "<index>"),
    Rule("raft_term: #", "<term>"),
    Rule("raft_applied_index: #", "<index>"),
    Rule("\"dbSize\":#", "<size>"),
    Rule("\"dbSizeInUse\":#", "<size>"),
    Rule("\"DBSize\" : #", "<size>"),
    Rule("\"DBSizeInUse\" : #", "<size>"),
    Rule("db_size: #", "<size>"),
    Rule("db_size_in_use: #", "<size>"),
    Rule("\"version\":\"3.*\"", "<version>"),
    Rule("\"Version\" : \"3.*\"", "<version>"),
    Rule("version: \"3.*\"", "<version>"),
    Rule("\"etcdserver\":\"3.7.#\"", "<patch>"),
    Rule("took = %", "<time>"),
    Rule("took %", "<time>"),
    Rule("\"took\":\"*\"", "<time>"),
    Rule("\"ts\":\"*\"", "<time>"),
    Rule("\"target\":\"*\"", "<target>"),
    Rule("\"peer\":\"*\"", "<peer>"),
    Rule("remaining(%)", "<time>"),
    Rule("token: \"*\"", "<token>"),
    Rule("\"caller\":\"*\"", "<line>"),
];

/// Normalizes output, using the ids and addresses of one server.
#[derive(Clone, Debug, Default)]
pub struct Normalizer {
    /// Pairs of text and placeholder, longest text first.
    pairs: Vec<(String, String)>,
}

impl Normalizer {
    /// Registers `<name>` as the placeholder for `text`. An empty text is ignored.
    pub fn add(&mut self, text: &str, name: &str) {
        if !text.is_empty() && !self.pairs.iter().any(|(known, _)| known == text) {
            self.pairs.push((text.to_owned(), format!("<{name}>")));
            self.pairs.sort_by_key(|(text, _)| std::cmp::Reverse(text.len()));
        }
    }

    /// Registers the decimal and hexadecimal forms of an id.
    pub fn add_id(&mut self, id: u64, name: &str) {
        self.add(&id.to_string(), name);
        self.add(&id.cast_signed().to_string(), name);
        self.add(&format!("{id:x}"), name);
        self.add(&format!("{id:016x}"), name);
    }

    /// Applies all placeholders and rules to the output of the command `line`.
    #[must_use]
    pub fn apply(&self, line: &str, text: &str) -> String {
        // Go's protobuf picks a regular or a non-breaking space for its messages, per binary.
        let mut text = text.replace("proto:%C2%A0", "proto: ").replace("proto:\u{a0}", "proto: ");
        text = text.replace("  alarm:", " alarm:");
        for (known, name) in &self.pairs {
            text = text.replace(known, name);
        }
        for Rule(pattern, name) in RULES {
            text = replace(&text, pattern, name);
        }
        text = lease_ids(&text);
        if line.contains("-w protobuf") {
            text = first_term(&text);
        }
        if line.contains("endpoint status") {
            text = text.lines().map(status_line).collect::<Vec<_>>().join("\n");
        }
        if line.contains("check perf") || line.contains("check datascale") {
            text = text.split(['\n', '\r']).filter_map(check_line).collect::<Vec<_>>().join("\n");
        }
        text.lines()
            .map(normalize_table)
            .map(|line| sorted_keys(&line))
            .collect::<Vec<_>>()
            .join("\n")
    }
}

/// Replaces the wildcard's match in every occurrence of the pattern.
fn replace(text: &str, pattern: &str, name: &str) -> String {
    let placeholder = pattern.find(['#', '%', '*']).expect("each rule has a placeholder");
    let (before, after) = (&pattern[..placeholder], &pattern[placeholder + 1..]);
    let kind = pattern.as_bytes()[placeholder];
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(found) = rest.find(before) {
        let (head, tail) = rest.split_at(found + before.len());
        out.push_str(head);
        let size = match kind {
            b'#' => span(tail, |c| c.is_ascii_digit() || c == '-'),
            b'%' => span(tail, |c| c.is_ascii_alphanumeric() || ".µ-".contains(c)),
            _ => tail.find(after).unwrap_or(0),
        };
        let fits = size > 0 && tail[size..].starts_with(after);
        out.push_str(if fits { name } else { &tail[..size] });
        rest = &tail[size..];
    }
    out.push_str(rest);
    out
}

/// Replaces server-chosen lease ids: runs of 15 or 16 hexadecimal, or 18 or 19 decimal, digits.
fn lease_ids(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        let size = span(rest, |c| c.is_ascii_hexdigit());
        let (word, tail) = rest.split_at(size);
        let is_decimal = matches!(size, 18 | 19) && word.bytes().all(|byte| byte.is_ascii_digit());
        out.push_str(if is_decimal || matches!(size, 15 | 16) { "<id>" } else { word });
        let other = tail.chars().next().map_or(0, char::len_utf8);
        out.push_str(&tail[..other]);
        rest = &tail[other..];
    }
    out
}

/// Replaces the Raft term in a protobuf header: the first field 4 that holds a small number.
fn first_term(text: &str) -> String {
    match text.find(" \\x0") {
        Some(at) if text.len() >= at + 5 => format!("{} <term>{}", &text[..at], &text[at + 5..]),
        _ => text.to_owned(),
    }
}

fn span(text: &str, wanted: impl Fn(char) -> bool) -> usize {
    text.find(|c| !wanted(c)).unwrap_or(text.len())
}

/// Replaces the versions, sizes and Raft positions in a line of `endpoint status`, in either the
/// comma-separated or the table format.
fn status_line(line: &str) -> String {
    let (separator, first) = match line.chars().next() {
        Some('|') => ("|", 1),
        Some('│') => ("│", 1),
        _ => (",", 0),
    };
    let mut columns: Vec<String> = line.split(separator).map(|c| c.trim().to_owned()).collect();
    // The columns to hide: the version, one or more sizes, the term, the index and the applied
    // index.
    let varying: &[usize] = match columns.len() - first {
        16.. => &[2, 4, 5, 6, 10, 11, 12],
        10.. => &[2, 3, 6, 7, 8],
        _ => return line.to_owned(),
    };
    for &column in varying {
        let is_heading =
            columns[first + column].chars().all(|c| c.is_ascii_uppercase() || c == ' ');
        if !is_heading {
            columns[first + column] = "<n>".to_owned();
        }
    }
    columns.join(separator)
}

/// Reduces a line of `etcdctl check` to its verdict, without measurements. With etcdctl 3.4 the
/// first verdict can follow an unfinished progress bar on the same line.
fn check_line(line: &str) -> Option<String> {
    let start = line.find("PASS").or_else(|| line.find("FAIL"))?;
    let head = line[start..].split([':', '|']).next().unwrap_or_default();
    Some(head.chars().filter(|c| !c.is_ascii_digit()).collect())
}

/// Collapses the column padding in a table line and replaces durations.
fn normalize_table(line: &str) -> String {
    if !line.starts_with(['+', '|', '┌', '├', '└', '│']) {
        return line.to_owned();
    }
    let mut out = String::new();
    for c in line.chars() {
        let repeats = matches!(c, ' ' | '-' | '─') && out.ends_with(c);
        if !repeats {
            out.push(c);
        }
    }
    let cells = out.split_inclusive(['|', '│']);
    cells.map(|cell| if is_duration(cell) { " <time> |" } else { cell }).collect()
}

/// A cell like ` 1.25ms |`.
fn is_duration(cell: &str) -> bool {
    let cell = cell.trim_matches(['|', '│', ' ']);
    let unit = cell.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    unit.len() < cell.len() && matches!(unit, "s" | "ms" | "µs" | "ns")
}

/// Sorts the keys in `attached keys([b a])`, whose order is unspecified.
fn sorted_keys(line: &str) -> String {
    let Some((head, tail)) = line.split_once("attached keys([") else { return line.to_owned() };
    let Some((keys, end)) = tail.split_once("])") else { return line.to_owned() };
    let mut keys: Vec<&str> = keys.split(' ').collect();
    keys.sort_unstable();
    format!("{head}attached keys([{}]){end}", keys.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A verdict that follows a progress bar is treated like one on its own line.
    #[test]
    fn finds_a_result_after_an_unfinished_progress_bar() {
        assert_eq!(check_line("59 / 60  98.33%PASS: Throughput is 150").as_deref(), Some("PASS"));
        assert_eq!(check_line("FAIL: Stddev is 2s").as_deref(), Some("FAIL"));
        assert_eq!(check_line("59 / 60  98.33% 00m01s"), None);
    }

    /// Covers each wildcard. Text that does not match is left unchanged.
    #[test]
    fn placeholders() {
        assert_eq!(replace("a raft_term: 12, b", "raft_term: #", "<t>"), "a raft_term: <t>, b");
        assert_eq!(replace("took = 1.25ms.", "took = %", "<d>"), "took = <d>");
        assert_eq!(
            replace(r#"{"ts":"x","ts":"y"}"#, "\"ts\":\"*\"", "_"),
            r#"{"ts":"_","ts":"_"}"#
        );
        assert_eq!(replace("raft_term: x", "raft_term: #", "<t>"), "raft_term: x");
    }

    /// Covers ids, unordered key lists, table padding and status columns.
    #[test]
    fn names_and_shapes() {
        let mut names = Normalizer::default();
        names.add_id(0x00ff_0000_0000_0001, "member");
        assert_eq!(names.apply("", "ff000000000001 71776119061217281"), "<member> <member>");
        assert_eq!(names.apply("", "lease 694d9f23ea5c4a01 (12)"), "lease <id> (12)");
        assert_eq!(names.apply("-w protobuf", "\\x18! \\x02 \\x03"), "\\x18! <term> \\x03");
        assert_eq!(names.apply("", "x attached keys([b a])"), "x attached keys([a b])");
        assert_eq!(names.apply("", "| a    | b |\n+----+"), "| a | b |\n+-+");
        let status =
            "e, id, 3.7.3, 3.7.0, 20 kB, 16 kB, 20%, 2.1 GB, true, false, 2, 4, 4, , , false";
        let expected = "e,id,<n>,3.7.0,<n>,<n>,<n>,2.1 GB,true,false,<n>,<n>,<n>,,,false";
        assert_eq!(names.apply("ctl endpoint status", status), expected);
    }
}
