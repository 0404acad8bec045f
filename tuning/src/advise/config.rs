//! Renders the advice as the server's YAML configuration file.

use super::Advice;
use crate::text::{printable, wrap};

/// The text of the file. Everything but the settings is a comment.
pub fn render(advice: &Advice) -> String {
    let comment = |text: &str| wrap(text, "# ", "# ");
    let mut paragraphs: Vec<String> = advice.introduction.iter().map(|it| comment(it)).collect();
    paragraphs.push(comment(&format!("WHAT CAN BE LOST: {}", advice.loss)));
    paragraphs.extend(advice.warnings.iter().map(|text| comment(&format!("WARNING: {text}"))));
    let mut out = paragraphs.join("#\n");
    for line in &advice.settings {
        if !line.reason.is_empty() {
            out += &format!("\n{}", comment(&line.reason));
        }
        out += &match &line.value {
            Some(value) => format!("{}: {}\n", line.key, scalar(value)),
            None => format!("#{}:\n", line.key),
        };
    }
    out += "\n# The matching flags of kube-apiserver:\n";
    for line in &advice.apiserver_flags {
        let value = printable(line.value.as_deref().unwrap_or_default());
        out += &format!("#   --{}={value}\n", line.key);
        out += &wrap(&line.reason, "#       ", "#       ");
    }
    out
}

/// Quotes a value unless YAML reads it as it is. A JSON string is a valid YAML scalar.
fn scalar(value: &str) -> String {
    let is_plain = value.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '/')
        && value.chars().all(|it| it.is_ascii_alphanumeric() || "/:.,_=-".contains(it))
        && !value.ends_with(':')
        && !value.eq_ignore_ascii_case("null");
    if is_plain { value.to_owned() } else { serde_json::Value::from(value).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_values_are_unquoted() {
        assert_eq!(scalar("http://127.0.0.1:2379"), "http://127.0.0.1:2379");
        for value in ["/a #b", "/a: b", "a:", "null", "~", "", "*a", "[a]"] {
            assert_eq!(scalar(value), format!("\"{value}\""));
        }
        assert_eq!(scalar(r#"/a"\"#), r#""/a\"\\""#);
    }
}
