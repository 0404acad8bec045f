//! Parses the wanted parts of a JSON value. Skipping the others allocates nothing, and so is
//! several times as fast.

use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// How much of a JSON value is wanted.
#[derive(Clone, Copy)]
pub enum Keep {
    All,
    Nothing,
    /// Of an object, what the function returns for the name of each member. Of an array, the same
    /// of each element. Any other value becomes `null`.
    Members(fn(&str) -> Keep),
}

#[cfg(test)]
thread_local! {
    /// How many values this thread has parsed.
    pub static PARSES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The wanted parts of `text`; `None` if it is not JSON.
pub fn parse(text: &[u8], keep: Keep) -> Option<Value> {
    #[cfg(test)]
    PARSES.set(PARSES.get() + 1);
    // One check of the whole text is faster than one for each string, and covers the skipped parts.
    let mut parser = serde_json::Deserializer::from_str(str::from_utf8(text).ok()?);
    let value = keep.deserialize(&mut parser).ok()?;
    parser.end().ok().map(|()| value)
}

impl<'de> DeserializeSeed<'de> for Keep {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        match self {
            Keep::All => Value::deserialize(parser),
            Keep::Nothing => IgnoredAny::deserialize(parser).map(|_| Value::Null),
            Keep::Members(keep) => parser.deserialize_any(Members(keep)),
        }
    }
}

struct Members(fn(&str) -> Keep);

impl<'de> Visitor<'de> for Members {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("any value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = members.next_key::<String>()? {
            let keep = self.0(&name);
            let value = members.next_value_seed(keep)?;
            if !matches!(keep, Keep::Nothing) {
                kept.insert(name, value);
            }
        }
        Ok(kept.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let next = || elements.next_element_seed(Keep::Members(self.0)).transpose();
        std::iter::from_fn(next).collect()
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ONLY_A: Keep = Keep::Members(|name| if name == "a" { Keep::All } else { Keep::Nothing });

    #[test]
    fn only_the_wanted_members_are_kept() {
        let text = br#"[{"\u0061": {"b": 1}, "b": {"a": 2}}, null, true, -1, 1, 0.5, "a"]"#;
        let expected = json!([{"a": {"b": 1}}, null, null, null, null, null, null]);
        assert_eq!(parse(text, ONLY_A), Some(expected));
    }

    #[test]
    fn an_error_counts_in_a_skipped_part_too() {
        for text in [&br#"{"a": 1, "b": [}"#[..], br#"{"a": 1} x"#, b"{\"b\": \"\xff\"}"] {
            assert_eq!(parse(text, ONLY_A), None);
        }
        assert_eq!(parse(&[b'['; 100_000], ONLY_A), None);
    }
}
