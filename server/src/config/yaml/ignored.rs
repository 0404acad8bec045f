//! Searches the parts of a file that set nothing for keys that would restrict access: unknown keys
//! with all below them, sections that are repeated, and the documents after the first.

use std::collections::BTreeSet;

use super::document::{Content, Document, Node, NodeId};
use super::type_error::truncated;
use crate::config::limits::YAML_DOCUMENTS_SEARCHED_MAX;
use crate::config::restriction::{Guard, Place, advice};
use crate::config::value::Settings;

/// Refuses the first ignored key that would restrict access. `used` has the nodes of `document`
/// whose values went into `settings`.
pub(super) fn check(
    text: &str,
    document: &Document,
    used: &[&Node],
    settings: &Settings,
) -> Result<(), String> {
    let guard = Guard::new(settings);
    search(&guard, document, used, 0)?;
    let (mut lines_before, mut ignored_line) = (0, document.ignored_line);
    for _ in 1..YAML_DOCUMENTS_SEARCHED_MAX {
        let Some(line) = ignored_line else { break };
        lines_before += line.saturating_sub(1);
        let rest: String = text.split_inclusive('\n').skip(lines_before).collect();
        let Ok(later) = Document::parse(&rest) else { break };
        search(&guard, &later, &[], lines_before)?;
        ignored_line = later.ignored_line;
    }
    Ok(())
}

fn search(
    guard: &Guard<'_>,
    document: &Document,
    used: &[&Node],
    lines_before: usize,
) -> Result<(), String> {
    let replaced = document.replaced.iter().map(|(name, id)| (*id, Place::File.below(name)));
    let mut waiting: Vec<(NodeId, Place)> =
        document.root.map(|root| (root, Place::File)).into_iter().chain(replaced).collect();
    // Visit each node only once, because aliases can repeat it any number of times.
    let mut seen = BTreeSet::new();
    while let Some((id, place)) = waiting.pop() {
        let entries = match &document.node(id).content {
            _ if !seen.insert((id, place)) => continue,
            Content::Map(entries) => entries,
            Content::List(entries) => {
                waiting.extend(entries.iter().map(|entry| (*entry, place)));
                continue;
            }
            _ => continue,
        };
        for (name, id) in entries {
            let node = document.node(*id);
            if used.iter().any(|used| std::ptr::eq(*used, node)) {
                continue;
            }
            waiting.push((*id, place.below(name)));
            let (name, value) = name_and_value(document, name, node);
            if let Some(flag) = guard.missing(name, value, place) {
                return Err(format!(
                    "line {}: `{}` would restrict access, but is not read there or in that \
                     spelling; {}, once and in the first document, or remove the line",
                    lines_before + node.line,
                    truncated(name),
                    advice(&flag)
                ));
            }
        }
    }
    Ok(())
}

/// The name and value that an entry was meant to have. A list stands for its first element. If the
/// space after the colon is missing, YAML makes the value part of the key, so it is split off.
fn name_and_value<'a>(document: &'a Document, name: &'a str, node: &'a Node) -> (&'a str, &'a str) {
    match &node.content {
        Content::Null(_) => name.split_once([':', '=']).unwrap_or((name, "")),
        Content::List(entries) => {
            (name, entries.first().and_then(|id| super::string(document.node(*id))).unwrap_or(""))
        }
        _ => (name, super::string(node).unwrap_or("")),
    }
}
