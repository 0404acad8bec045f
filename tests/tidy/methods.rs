//! Limits the number of a type's methods. They are counted across files, because spreading an
//! `impl` over more files does not make the type smaller.

use std::collections::BTreeMap;

use crate::rules::is_function;
use crate::source::Source;

const METHODS_MAX: usize = 80;

/// The types that exceed the limit, by the file that defines each, with their own limits. These
/// numbers may only go down.
const OUTLIERS: &[(&str, &str, usize)] = &[
    ("engine/src/mvcc/store.rs", "Mvcc", 90),
    ("engine/src/peer/network.rs", "Network", 84),
    ("engine/src/replica/mod.rs", "Replica", 255),
];

/// Counts the functions of each type's own `impl` blocks, without those of unit tests. In the
/// replica's folder, a function that takes `Replica` counts as its method.
pub fn few_per_type(sources: &[Source]) -> Vec<String> {
    let sources = sources.iter().filter(|it| !it.is_test() || it.path.starts_with("tests/src/"));
    let mut definitions = BTreeMap::<&str, Vec<&str>>::new();
    let mut methods = Vec::new();
    for source in sources {
        let mut current = None;
        let lines = source.code_lines();
        for (at, &(_, line)) in lines.iter().enumerate() {
            if let Some(name) = defined(line) {
                definitions.entry(name).or_default().push(&source.path);
            } else if line.starts_with("impl") || line.starts_with('}') {
                current = implemented(line);
            } else if is_function(line) && !line.starts_with("     ") {
                methods.extend(current.map(|name| (&source.path[..], name)));
                if source.path.starts_with("engine/src/replica/")
                    && current != Some("Replica")
                    && takes_replica(&lines[at..])
                {
                    methods.push((&source.path, "Replica"));
                }
            }
        }
    }
    let mut counts = BTreeMap::<(&str, &str), usize>::new();
    for (path, name) in methods {
        // If several types have this name, assume the one whose file is closest in the directory
        // tree.
        let shared =
            |it: &&str| it.split('/').zip(path.split('/')).take_while(|(a, b)| a == b).count();
        let home = definitions.get(name).into_iter().flatten().copied().max_by_key(shared);
        *counts.entry((home.unwrap_or(path), name)).or_default() += 1;
    }
    let violations = counts.into_iter().filter_map(|((home, name), count)| {
        let outlier = OUTLIERS.iter().find(|it| (it.0, it.1) == (home, name));
        let max = outlier.map_or(METHODS_MAX, |it| it.2);
        (count > max).then(|| format!("{home}: {name} has {count} methods, at most {max}"))
    });
    violations.collect()
}

/// Whether the signature that `lines` begin with names `Replica`.
fn takes_replica(lines: &[(usize, &str)]) -> bool {
    let end = lines.iter().position(|(_, line)| line.ends_with(['{', '}', ';'])).unwrap_or(0);
    let mut words =
        lines[..=end].iter().flat_map(|(_, it)| it.split(|c: char| !c.is_alphanumeric()));
    words.any(|word| word == "Replica")
}

fn defined(line: &str) -> Option<&str> {
    let (before, rest) = line.split_once("struct ").or_else(|| line.split_once("enum "))?;
    (before.is_empty() || before.starts_with("pub")).then(|| type_name(rest))
}

/// If `line` begins an inherent `impl` (not of a trait), returns the name of its type.
fn implemented(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let is_balanced = |text: &str| {
        text.matches('<').count() + text.matches("->").count() == text.matches('>').count()
    };
    let (start, _) = rest.match_indices(' ').find(|(at, _)| is_balanced(&rest[..*at]))?;
    Some(type_name(&rest[start + 1..]))
}

fn type_name(text: &str) -> &str {
    let path = text.split([' ', '<', '(', ';']).next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or_default()
}

#[test]
fn a_function_that_takes_the_replica_is_its_method() {
    for (function, count) in [
        ("fn f(replica: &Replica) {}\n", 1),
        ("async fn f(\n    replica: Rc<Replica>,\n) {\n}\n", 1),
        ("fn f(config: &ReplicaConfig) {\n    Replica::g();\n}\n", 0),
    ] {
        let (path, text) = ("engine/src/replica/a.rs".into(), function.repeat(METHODS_MAX + 1));
        assert_eq!(few_per_type(&[Source { path, text }]).len(), count, "{function}");
    }
}

#[test]
fn methods_add_up_across_files() {
    let half = "    pub fn f() {}\n".repeat(METHODS_MAX / 2 + 1);
    let source =
        |path: &str, head| Source { path: path.into(), text: format!("{head} {{\n{half}}}") };
    for (head, count) in [
        ("impl Big", 1),
        ("impl<F: Fn() -> Vec<u8>> super::Big<F>", 1),
        ("impl Trait for Big", 0),
        ("struct Big;\nimpl Big", 0),
    ] {
        let first = source("engine/src/a/mod.rs", "pub(crate) struct Big;\nimpl Big");
        assert_eq!(
            few_per_type(&[first, source("engine/src/a/b.rs", head)]).len(),
            count,
            "{head}"
        );
    }
}
