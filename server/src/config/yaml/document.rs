//! The first document of a YAML file as a tree that keeps each scalar's text and line.
//!
//! The parser's events are used directly because a deserializer turns `3.10` into a number before
//! the key's type is known. Nodes live in one vector and aliases are indexes into it, so neither
//! building nor dropping the tree recurses, and an alias copies nothing.

use std::collections::BTreeMap;

use base64::Engine;
use granit_parser::{ErrorKind, Event, Options, Parser, ScalarStyle, ScanError, Tag};

use crate::config::limits::{YAML_KEY_BYTES_MAX, YAML_TIGHT_COMMENTS_MAX};

/// The position of a node in its [`Document`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(usize);

/// A YAML value with its position in the file.
#[derive(Debug)]
pub struct Node {
    /// The line on which the value starts, counted from 1.
    pub line: usize,
    /// The value.
    pub content: Content,
}

/// The content of a [`Node`].
#[derive(Debug)]
pub enum Content {
    /// No value: `~`, `null`, or nothing (then the text is empty).
    Null(String),
    /// An unquoted scalar. The key's type decides whether it is a number, a boolean or a string.
    Plain(String),
    /// A scalar that is always a string: quoted, a block scalar, or tagged `!!str`.
    Quoted(String),
    /// A sequence.
    List(Vec<NodeId>),
    /// A mapping, with its merge keys resolved.
    Map(BTreeMap<String, NodeId>),
}

/// A parsed file.
#[derive(Debug, Default)]
pub struct Document {
    nodes: Vec<Node>,
    /// The top-level value, or `None` if the file is empty.
    pub root: Option<NodeId>,
    /// Keys that are repeated within a mapping, each with the line of the repetition.
    pub duplicates: Vec<(String, usize)>,
    /// The values that those repetitions have replaced, with their keys.
    pub replaced: Vec<(String, NodeId)>,
    /// The line of the first content after the first document. Like etcd, we ignore that content.
    pub ignored_line: Option<usize>,
}

/// A sequence or mapping whose end has not been read yet.
struct OpenCollection {
    line: usize,
    anchor: usize,
    is_map: bool,
    /// For a mapping, alternating keys and values.
    children: Vec<NodeId>,
}

impl Document {
    /// Parses `text`.
    ///
    /// # Errors
    /// `line N: cause`, for a file that is not YAML.
    pub fn parse(text: &str) -> Result<Document, String> {
        if let Some((before, _)) = text.split_once('\0') {
            return Err(format!(
                "line {}: control characters are not allowed: found a NUL byte; save the file as \
                 UTF-8, or as UTF-16 with a byte order mark",
                before.matches('\n').count() + 1
            ));
        }
        let text = &separate_comments(text);
        let mut events = Parser::new_from_str_with_options(text, options());
        let mut document = Document::default();
        let mut anchors = BTreeMap::new();
        let mut open: Vec<OpenCollection> = Vec::new();
        let mut key_budget = YAML_KEY_BYTES_MAX;
        for event in events.by_ref() {
            let (event, span) = event.map_err(|error| syntax_error(&error))?;
            let line = span.start.line();
            let (id, anchor) = match event {
                Event::SequenceStart { anchor_id: anchor, .. }
                | Event::MappingStart { anchor_id: anchor, .. } => {
                    let is_map = matches!(event, Event::MappingStart { .. });
                    open.push(OpenCollection { line, anchor, is_map, children: Vec::new() });
                    continue;
                }
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                    let done = open.pop().expect("the parser ends only what it has started");
                    let content = if done.is_map {
                        Content::Map(document.mapping(&done.children, &mut key_budget)?)
                    } else {
                        Content::List(done.children)
                    };
                    (document.add(done.line, content), Some(done.anchor))
                }
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    // The parser reports a missing value as `~`.
                    let value = if style.is_omitted() { "" } else { &value };
                    let content = scalar(value, style, tag.as_deref())
                        .map_err(|reason| format!("line {line}: {reason}"))?;
                    (document.add(line, content), Some(anchor_id))
                }
                Event::Alias { anchor_id, .. } => match anchors.get(&anchor_id) {
                    Some(id) => (*id, None),
                    None => return Err(format!("line {line}: an anchor's value contains itself")),
                },
                Event::DocumentEnd { .. } => break,
                _ => continue,
            };
            anchors.extend(anchor.map(|anchor| (anchor, id)));
            match open.last_mut() {
                Some(parent) => parent.children.push(id),
                None => document.root = Some(id),
            }
        }
        document.ignored_line = events.find_map(|event| match event {
            Ok((Event::Scalar { value, .. }, span)) if value != "~" => Some(span.start.line()),
            Ok(_) => None,
            Err(error) => Some(error.marker().line()),
        });
        Ok(document)
    }

    /// Returns the node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }

    fn add(&mut self, line: usize, content: Content) -> NodeId {
        self.nodes.push(Node { line, content });
        NodeId(self.nodes.len() - 1)
    }

    /// Builds a mapping. The last of duplicate keys wins, as in etcd. A merge key (`<<`) adds only
    /// the keys that the mapping lacks. Source: yaml.org/type/merge.
    fn mapping(
        &mut self,
        children: &[NodeId],
        key_budget: &mut usize,
    ) -> Result<BTreeMap<String, NodeId>, String> {
        let mut map = BTreeMap::new();
        let mut merged = Vec::new();
        for &[key, value] in children.as_chunks::<2>().0 {
            let Node { line, content } = &self.nodes[key.0];
            match (content, &self.nodes[value.0].content) {
                (Content::Plain(name), Content::List(sources)) if name == "<<" => {
                    spend(key_budget, sources.len(), *line)?;
                    merged.extend(sources.iter().map(|source| (*source, *line)));
                }
                (Content::Plain(name), _) if name == "<<" => merged.push((value, *line)),
                (Content::Plain(name) | Content::Quoted(name) | Content::Null(name), _) => {
                    spend(key_budget, name.len(), *line)?;
                    if let Some(earlier) = map.insert(name.clone(), value) {
                        self.replaced.push((name.clone(), earlier));
                        self.duplicates.push((name.clone(), *line));
                    }
                }
                _ => {
                    return Err(format!(
                        "line {line}: invalid map key: found a list or a mapping; if this is a \
                         template's {{{{ placeholder }}}}, fill it in or put it in quotes"
                    ));
                }
            }
        }
        for (source, line) in merged {
            let entries = match &self.node(source).content {
                Content::Map(entries) => entries,
                Content::Null(_) => continue,
                _ => return Err(format!("line {line}: << takes a mapping or a list of mappings")),
            };
            for (name, value) in entries {
                spend(key_budget, name.len() + 1, line)?;
                map.entry(name.clone()).or_insert(*value);
            }
        }
        Ok(map)
    }
}

/// Parser options that match the behaviour of etcd's YAML parser.
fn options() -> Options {
    granit_parser::options! {
        block_scalar_eof_without_line_feed: true,
        bom_inside_document_as_content: true,
    }
}

/// Inserts a space before comments such as `name: "a"#comment`. etcd accepts them, but our parser
/// reports an error, whose offset tells where to insert.
fn separate_comments(text: &str) -> String {
    let mut text = text.to_owned();
    for _ in 0..YAML_TIGHT_COMMENTS_MAX {
        let error = Parser::new_from_str_with_options(&text, options()).find_map(Result::err);
        let error = error.filter(|error| matches!(error.kind(), ErrorKind::CommentNotSeparated));
        let offset = error.and_then(|error| error.marker().byte_offset());
        match offset.filter(|offset| text.as_bytes().get(*offset) == Some(&b'#')) {
            Some(offset) => text.insert(offset, ' '),
            None => break,
        }
    }
    text
}

/// Deducts from the key budget, which bounds the work that alias expansion can cause.
fn spend(budget: &mut usize, bytes: usize, line: usize) -> Result<(), String> {
    let excessive = || format!("line {line}: excessive aliasing; write the keys out");
    *budget = budget.checked_sub(bytes).ok_or_else(excessive)?;
    Ok(())
}

fn scalar(value: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Content, String> {
    let text = value.to_owned();
    let name = tag.map(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:").unwrap_or_default());
    Ok(match name.as_deref() {
        None if !matches!(style, ScalarStyle::Plain { .. }) => Content::Quoted(text),
        None if matches!(value, "" | "~" | "null" | "Null" | "NULL") => Content::Null(text),
        None | Some("int" | "float" | "bool" | "merge") => Content::Plain(text),
        Some("null") => Content::Null(text),
        Some("binary") => {
            let digits: String = value.split_whitespace().collect();
            let bytes = base64::engine::general_purpose::STANDARD.decode(digits).ok();
            let decoded = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            Content::Quoted(decoded.ok_or("a !!binary value must be UTF-8 text in base64")?)
        }
        Some(_) => Content::Quoted(text),
    })
}

fn syntax_error(error: &ScanError) -> String {
    let (line, column) = (error.marker().line(), error.marker().col() + 1);
    format!(
        "line {line}: {} (column {column}); write `key: value`, indent with spaces, and put a \
         value with special characters such as * or : in quotes",
        error.info()
    )
}
