//! The names of the cluster's members, which the log shows beside or in place of their ids.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Map, Value};

use super::line::Line;
use crate::limits::LOG_MEMBER_NAMES_MAX;

/// By the members' ids, as the log writes them.
static NAMES: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Lets later lines show `name` for the member's `id`.
pub fn name_member(id: String, name: &str) {
    let mut names = names();
    if names.len() >= LOG_MEMBER_NAMES_MAX {
        // Clearing the full map is safe: the current members are named again at the next change of
        // the member list.
        names.clear();
    }
    names.insert(id, name.to_owned());
}

/// The names for a comma-separated list of member ids, if all of them are known.
pub(super) fn of_list(ids: &str) -> Option<Vec<String>> {
    let names = names();
    ids.split(',').map(|id| names.get(id.trim()).cloned()).collect()
}

/// The fields of a line in etcd's formats, whose messages and fields must stay as they are.
///
/// A field that holds member ids is followed by one with their names, as `leader-id` is by
/// `leader-name`. The ids within other texts are explained by a last field, `member-names`.
pub(super) fn fields_with_names(line: &Line<'_>) -> Vec<(String, Value)> {
    let (mut fields, mut mentioned) = (Vec::new(), Map::new());
    find_ids(line.message, &mut mentioned);
    for (key, value) in line.fields {
        fields.push(((*key).to_owned(), value.clone()));
        let Value::String(text) = value else { continue };
        match of_list(text) {
            Some(names) => {
                let key = format!("{}-name", key.trim_end_matches("-id"));
                if !line.fields.iter().any(|(other, _)| *other == key) {
                    fields.push((key, names.join(",").into()));
                }
            }
            None => find_ids(text, &mut mentioned),
        }
    }
    if !mentioned.is_empty() {
        fields.push(("member-names".to_owned(), mentioned.into()));
    }
    fields
}

/// Adds each word of `text` that is a member's id to `found`, with the member's name.
fn find_ids(text: &str, found: &mut Map<String, Value>) {
    let names = names();
    for word in text.split(|character: char| !character.is_ascii_alphanumeric()) {
        if let Some(name) = names.get(word) {
            found.insert(word.to_owned(), name.as_str().into());
        }
    }
}

fn names() -> MutexGuard<'static, BTreeMap<String, String>> {
    // Poisoning is harmless, because the map only ever holds complete names.
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use ringbolt_io::WallTime;

    use super::*;
    use crate::config::notice::{Fields, Level};

    /// The JSON of a line, from its message on.
    fn json(message: &str, fields: &Fields) -> String {
        name_member("a11ce".into(), "m1");
        name_member("b0b".into(), "m\"2");
        let (level, time) = (Level::Info, WallTime(0));
        let json = Line { level, time, logger: "", caller: "", module: "", message, fields }.json();
        json[json.find("\"msg\"").unwrap()..].trim_end().to_owned()
    }

    #[test]
    fn a_field_with_ids_is_followed_by_their_names() {
        let fields = vec![("leader-id", "a11ce".into()), ("missing", "a11ce,b0b".into())];
        let expected = concat!(
            r#""msg":"x","leader-id":"a11ce","leader-name":"m1","#,
            r#""missing":"a11ce,b0b","missing-name":"m1,m\"2"}"#
        );
        assert_eq!(json("x", &fields), expected);
    }

    #[test]
    fn a_name_that_the_line_has_is_not_repeated() {
        let fields = vec![("peer-id", "a11ce".into()), ("peer-name", "m1".into())];
        assert_eq!(json("x", &fields), r#""msg":"x","peer-id":"a11ce","peer-name":"m1"}"#);
    }

    #[test]
    fn ids_within_texts_are_explained_at_the_end() {
        let expected = concat!(
            r#""msg":"a11ce became leader","voters":"b0b,f00d","#,
            r#""member-names":{"a11ce":"m1","b0b":"m\"2"}}"#
        );
        assert_eq!(json("a11ce became leader", &vec![("voters", "b0b,f00d".into())]), expected);
    }
}
