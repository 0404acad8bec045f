//! The metric families of a program, from the text of its `/metrics`.

use std::collections::{BTreeMap, BTreeSet};

use super::{code, prose, table};

/// A table of the families in `scrape` whose names are `selected`, sorted by name.
#[must_use]
pub fn metrics(scrape: &str, selected: impl Fn(&str) -> bool) -> String {
    let mut rows = BTreeMap::new();
    for family in scrape.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().and_then(|line| line.split_once(' ')).expect("a help");
        let (_, kind) = lines.next().and_then(|line| line.rsplit_once(' ')).expect("a type");
        let labels = BTreeSet::from_iter(lines.flat_map(labels).filter(|label| *label != "le"));
        let labels = Vec::from_iter(labels.into_iter().map(code)).join(", ");
        if selected(name) {
            rows.insert(name, [code(name), kind.to_owned(), labels, prose(help)]);
        }
    }
    table(["name", "type", "labels", "meaning"], &Vec::from_iter(rows.into_values()))
}

/// The names in `family{name="value",name="value"} 1`.
fn labels(series: &str) -> impl Iterator<Item = &str> {
    let (_, pairs) = series.split_once('{').unwrap_or_default();
    pairs.split("\",").filter_map(|pair| Some(pair.split_once('=')?.0))
}
