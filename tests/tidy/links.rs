//! Checks that links lead to a file and a heading that exist: the links in Markdown, and the
//! addresses of pages in messages, comments, scripts, alerts and the chart.
//!
//! Links to other sites are not followed, because the result would depend on the network.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::assert_none;
use crate::source::root;

/// The addresses that release 0.5.0 prints or ships, each with a place that names it. Installed
/// copies of that release cannot be changed. So if one of these texts moves, its page and its
/// heading must stay, with a link to the new place.
const RELEASED: &[(&str, &str)] = &[
    ("docs/manual/accidents.md#two-histories", "the health verdict and the status page"),
    ("docs/manual/cluster.md#loss-of-the-quorum", "the health verdict"),
    ("docs/manual/helm.md", "the chart's values"),
    ("docs/manual/install.md", "the release notes"),
    ("docs/manual/moving-from-debian-etcd.md", "the example units"),
    ("docs/manual/moving-from-etcd.md", "the static pod"),
    ("docs/manual/moving-from-etcd.md#if-members-differ", "the health verdict and the status page"),
    ("docs/manual/security.md", "the advice of ringbolt-tuning"),
    ("docs/manual/sizing.md", "the sample configuration and the chart's values"),
    ("docs/manual/troubleshooting.md", "the message about a deleted data directory"),
];

const MANUAL: &str = "docs/manual";

/// The folders that an address outside Markdown may be relative to, besides that of its own file.
/// The packages install `docs` as their documentation folder, the suites name the manual's pages
/// without a folder, and some strings in the code become links in the reference.
const BASES: [&str; 4] = ["", "docs", MANUAL, "docs/reference"];

/// The files that a link can lead to.
struct Tree {
    /// The text of each file, by its path from the root. It is empty for a binary file.
    texts: BTreeMap<String, String>,
    /// The anchors of the headings in each Markdown file.
    anchors: BTreeMap<String, BTreeSet<String>>,
}

impl Tree {
    fn new(texts: BTreeMap<String, String>) -> Self {
        let pages = texts.iter().filter(|(path, _)| is_page(path));
        let anchors = pages.map(|(path, text)| (path.clone(), anchors(text))).collect();
        Self { texts, anchors }
    }

    /// Asks git for the files, because a link to an ignored file works only on one machine, and
    /// because downloaded packages bring Markdown of their own.
    fn of_the_checkout() -> Self {
        let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let output = Command::new("git").args(arguments).current_dir(root()).output().expect("git");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let paths = String::from_utf8(output.stdout).expect("paths are UTF-8");
        // Git still lists a deleted file until the deletion is staged.
        let texts = paths.split_terminator('\0').filter_map(|path| {
            let bytes = std::fs::read(root().join(path)).ok()?;
            Some((path.to_owned(), String::from_utf8(bytes).unwrap_or_default()))
        });
        let tree = Self::new(texts.collect());
        assert!(tree.anchors.len() > 20, "only {} pages were found", tree.anchors.len());
        tree
    }

    /// Follows `address`, which is a path relative to `folder` with an optional `#anchor`.
    fn follow(&self, folder: &str, address: &str) -> Result<(), &'static str> {
        let (path, anchor) = address.split_once('#').unwrap_or((address, ""));
        let path = join(folder, path).ok_or("outside the repository")?;
        let is_inside = |file: &String| file.starts_with(&format!("{path}/"));
        if !self.texts.contains_key(&path) && !self.texts.keys().any(is_inside) {
            return Err("no such file");
        }
        let has_anchor = self.anchors.get(&path).is_some_and(|all| all.contains(anchor));
        if anchor.is_empty() || has_anchor { Ok(()) } else { Err("no such heading") }
    }

    fn broken_links(&self) -> Vec<String> {
        let mut out = Vec::new();
        for (path, text) in self.texts.iter().filter(|(path, _)| is_page(path)) {
            let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
            for (line, link) in relative_links(text) {
                let page = if link.starts_with('#') { name } else { "" };
                if let Err(why) = self.follow(folder, &format!("{page}{link}")) {
                    out.push(format!("{path}:{line}: {link}: {why}"));
                }
            }
        }
        out
    }

    fn broken_addresses(&self) -> Vec<String> {
        let mut out = Vec::new();
        // This file has broken addresses on purpose, in its tests.
        let is_checked = |path: &str| !is_page(path) && path != file!();
        for (path, text) in self.texts.iter().filter(|(path, _)| is_checked(path)) {
            // The test is built without optimization, and most files name no page.
            if !text.contains(".md") && !text.contains("manual") {
                continue;
            }
            let (folder, _) = path.rsplit_once('/').unwrap_or_default();
            let text = as_one_line(text);
            for address in paths_of_pages(&text) {
                if BASES.iter().chain([&folder]).all(|base| self.follow(base, address).is_err()) {
                    out.push(format!("{path}: {address}: no such page or heading"));
                }
            }
            for (page, heading) in mentions_of_the_manual(&text) {
                let anchor = anchor(heading);
                let is_named = |it: &&String| page.as_ref().is_none_or(|page| *it == page);
                let pages = self.anchors.keys().filter(|it| it.starts_with(MANUAL));
                if !pages.filter(is_named).any(|it| self.follow(it, &format!("#{anchor}")).is_ok())
                {
                    let page = page.as_deref().unwrap_or(MANUAL);
                    out.push(format!("{path}: {page}#{anchor}: not in the manual"));
                }
            }
        }
        out
    }
}

fn is_page(path: &str) -> bool {
    path.ends_with(".md")
}

/// The path from the root for `path` in `folder`, unless it leads above the root.
fn join(folder: &str, path: &str) -> Option<String> {
    let folder = if path.starts_with('/') { "" } else { folder };
    let mut parts = Vec::new();
    for part in folder.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

fn parse(markdown: &str) -> Parser<'_> {
    Parser::new_ext(markdown, Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES)
}

/// The targets of the links and images that stay in the repository, each with its line number.
fn relative_links(markdown: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (event, range) in parse(markdown).into_offset_iter() {
        if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event
            && !dest_url.contains([':', '@'])
        {
            let line = markdown[..range.start].matches('\n').count() + 1;
            links.push((line, dest_url.into_string()));
        }
    }
    links
}

/// The anchors that GitHub gives to the headings. It appends `-1`, `-2` and so on to an anchor
/// that is already taken.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let (mut all, mut heading) = (BTreeSet::new(), String::new());
    for event in parse(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading += &text,
            Event::End(TagEnd::Heading(_)) => {
                let plain = anchor(&heading);
                let (mut candidate, mut number) = (plain.clone(), 0);
                while !all.insert(candidate) {
                    number += 1;
                    candidate = format!("{plain}-{number}");
                }
            }
            _ => {}
        }
    }
    all
}

fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|it| it.is_alphanumeric() || "-_".contains(it));
    anchor
}

/// Joins the lines of source text, because a message or a comment can be wrapped at any word.
/// Also gives escaped and curly quotes their plain form.
fn as_one_line(source: &str) -> String {
    let lines = source.lines().map(|line| {
        line.trim_start_matches([' ', '\t', '/', '!', '#']).trim_end_matches([' ', '\\'])
    });
    Vec::from_iter(lines).join(" ").replace("\\\"", "\"").replace(['“', '”'], "\"")
}

/// The words of `text` that are the path of a Markdown file, with an optional `#anchor`.
fn paths_of_pages(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_./#$".contains(it));
    words.filter_map(|word| {
        let word = word.trim_end_matches('.');
        // An installed path, or one that begins with a shell variable, is followed from there on.
        let word = word.split_once("share/doc/ringbolt/").map_or(word, |(_, rest)| rest);
        let word = if word.starts_with('$') { word.split_once('/')?.1 } else { word };
        let stem = word.split('#').next()?.strip_suffix(".md")?;
        // What remains of a pattern such as `*.md` has no name.
        stem.ends_with(char::is_alphanumeric).then_some(word)
    })
}

/// The places where a sentence sends its reader to the manual, each as the path of the page, if it
/// names one, and a heading, which may be empty. Messages use these forms:
///
/// - `"Two histories" in the manual`
/// - `"Two histories" in the manual's accidents.md`
/// - `the manual's security page`
/// - `the manual's page on troubleshooting`
fn mentions_of_the_manual(text: &str) -> impl Iterator<Item = (Option<String>, &str)> {
    text.match_indices("the manual").filter_map(|(start, phrase)| {
        let quoted = text[..start].strip_suffix("\" in ").and_then(|it| it.rsplit_once('"'));
        let rest = text[start + phrase.len()..].strip_prefix("'s ").unwrap_or_default();
        let words = rest.split(' ').map(|word| word.trim_end_matches(|it| "\".,;:)".contains(it)));
        let name = match Vec::from_iter(words.take(3))[..] {
            ["page", "on", name] | [name, "page", ..] => Some(name),
            [word, ..] => word.strip_suffix(".md"),
            [] => None,
        };
        let page = name.map(|name| format!("{MANUAL}/{name}.md"));
        (page.is_some() || quoted.is_some()).then(|| (page, quoted.unwrap_or_default().1))
    })
}

#[test]
fn links_in_markdown_resolve() {
    assert_none(&Tree::of_the_checkout().broken_links());
}

#[test]
fn addresses_in_code_and_packaging_resolve() {
    assert_none(&Tree::of_the_checkout().broken_addresses());
}

#[test]
fn addresses_of_earlier_releases_resolve() {
    let tree = Tree::of_the_checkout();
    let broken = RELEASED.iter().filter_map(|(address, place)| {
        let why = tree.follow("", address).err()?;
        Some(format!("{address}, which a release names in {place}: {why}"))
    });
    assert_none(&Vec::from_iter(broken));
}

mod the_check_can_fail {
    use super::Tree;

    const PAGE: &str = "# Clusters\n## The `--force` flag, *again*?\n## Loss\n## Loss\n## Loss 1\n\
                        ```sh\n# A comment\n```\n";

    fn tree_with(path: &str, text: &str) -> Tree {
        let files = [("docs/manual/cluster.md", PAGE), ("docs/plot.svg", ""), (path, text)];
        Tree::new(files.map(|(path, text)| (path.to_owned(), text.to_owned())).into())
    }

    #[test]
    fn on_links() {
        for (markdown, why) in [
            ("[a](manual/cluster.md) [b](manual/) ![c](plot.svg) [d](/docs/plot.svg)", None),
            ("[a](#top) [b](../docs/manual/cluster.md#the---force-flag-again)", None),
            ("[a](manual/cluster.md#loss-1) [b](manual/cluster.md#loss-1-1)", None),
            ("[a](https://example.com/gone.md) `[b](gone.md)`", None),
            ("[a](gone.md)", Some("gone.md: no such file")),
            ("[a](man)", Some("man: no such file")),
            ("![a](gone.png)", Some("gone.png: no such file")),
            ("[a]\n\n[a]: gone.md", Some("gone.md: no such file")),
            ("| [a](gone.md) |\n|---|", Some("gone.md: no such file")),
            ("[a](../../plot.svg)", Some("../../plot.svg: outside the repository")),
            ("[a](#loss)", Some("#loss: no such heading")),
            ("[a](manual/cluster.md#Loss)", Some("manual/cluster.md#Loss: no such heading")),
            ("[a](manual/cluster.md#loss-2)", Some("manual/cluster.md#loss-2: no such heading")),
            (
                "[a](manual/cluster.md#a-comment)",
                Some("manual/cluster.md#a-comment: no such heading"),
            ),
        ] {
            let found = tree_with("docs/a.md", &format!("# Top\n\n{markdown}\n")).broken_links();
            let expected = Vec::from_iter(why.map(|why| format!("docs/a.md:3: {why}")));
            assert_eq!(found, expected, "{markdown}");
        }
    }

    #[test]
    fn on_addresses() {
        for source in [
            "//! See `docs/manual/cluster.md`.",
            "# See manual/cluster.md.",
            "next: \"[a](../manual/cluster.md#loss)\",",
            "runbook: /usr/share/doc/ringbolt/manual/cluster.md#loss",
            "cat \"$ROOT/docs/manual/cluster.md\" docs/*.md",
            "\"See \\\"Loss\\\" in the \\\n    manual's cluster.md.\"",
            "\"See “Loss” in the manual.\"",
            "\"as the \\\n    manual's page on cluster shows\"",
            "// See the manual's\n// cluster page.",
        ] {
            let broken = |source: &str| tree_with("server/a.rs", source).broken_addresses();
            assert_eq!(broken(source), [""; 0], "{source}");
            let moved = [("cluster", "gone"), ("loss", "gone"), ("Loss", "Gone")];
            for (from, to) in moved.into_iter().filter(|(from, _)| source.contains(from)) {
                assert_ne!(broken(&source.replace(from, to)), [""; 0], "{source} without {from}");
            }
        }
    }
}
