//! Says over which transport and with which data a result was measured. A summary or a plot is
//! often passed on without its command, so each of them has these words.

use super::model::{TRANSPORT, UNIX_SOCKET};
use super::names::Names;
use super::rounds::{Series, distinct};
use super::text;
use crate::values::PARAMETER;

/// Returns the end of a title, such as " over TCP; values: random, 8 B; keys: 1". It lacks what
/// the runs do not record.
pub fn of(all: &[Series], names: &Names) -> String {
    let parameter = |name| all.iter().find_map(|series| series.parameter(name));
    let mut words = transport(all, names);
    if let Some(kind) = parameter(PARAMETER) {
        words += &format!("; {PARAMETER}: {kind}");
        let bytes = parameter("val-size").and_then(|size| size.parse().ok());
        words.extend(bytes.map(|bytes| format!(", {}", text::quantity(bytes, "B"))));
    }
    words.extend(parameter("key-space-size").map(|count| format!("; keys: {count}")));
    words
}

/// Returns the first sentence below the title of a plot.
pub fn caption(all: &[Series], names: &Names) -> String {
    let caption = |first: &Series| format!("Workload: {}{}. ", first.workload, of(all, names));
    all.first().map(caption).unwrap_or_default()
}

/// Returns words such as " over TCP", or " over TCP (old) and a Unix socket (new)".
pub fn transport(all: &[Series], names: &Names) -> String {
    let kinds = distinct(all.iter().filter_map(|series| series.parameter(TRANSPORT)));
    let describe = |kind: &String| {
        let users = all.iter().filter(|series| series.parameter(TRANSPORT).as_ref() == Some(kind));
        let users: Vec<String> = users.map(|series| names.of(series.server)).collect();
        let noun = kind.replace(UNIX_SOCKET, &format!("a {UNIX_SOCKET}"));
        let is_clear = kinds.len() == 1 || users.iter().all(|name| name.contains(kind));
        if is_clear { noun } else { format!("{noun} ({})", users.join(", ")) }
    };
    let kinds: Vec<String> = kinds.iter().map(describe).collect();
    if kinds.is_empty() { String::new() } else { format!(" over {}", text::list(&kinds)) }
}
