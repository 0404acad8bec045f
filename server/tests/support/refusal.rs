//! Starts that are refused, and the steps that their messages give.

use super::Harness;

/// Asserts that the start is refused with `cause`, and returns the error.
pub fn refusal(harness: &Harness, flags: &[&str], cause: &str) -> String {
    let error = harness.fail(flags)["error"].as_str().expect("a text").to_owned();
    assert!(error.contains(cause), "{cause:?} in {error}");
    error
}

/// As `refusal`, for one that changes no file.
pub fn assert_refused(harness: &Harness, flags: &[&str], cause: &str) -> String {
    let (before, error) = (harness.tree(), refusal(harness, flags, cause));
    assert_eq!(harness.tree(), before, "{error}");
    error
}

/// Runs the first command that a message quotes, or else the one at its end.
pub fn follow(harness: &Harness, message: &str) {
    let command = message.split('`').nth(1).or(message.rsplit_once("with: ").map(|it| it.1));
    harness.shell(command.unwrap_or_else(|| panic!("no command in: {message}")));
}

/// The flag or path that follows `words` in a message.
pub fn after<'a>(message: &'a str, words: &str) -> &'a str {
    let rest = message.split_once(words).unwrap_or_else(|| panic!("no {words:?} in: {message}")).1;
    rest.split_whitespace().next().expect("a word").trim_end_matches([',', ';', '.'])
}

/// Runs a subcommand, and returns its exit code and its output.
pub fn run(harness: &Harness, line: &str) -> (i32, String) {
    let output = harness.program().args(line.split_whitespace()).output();
    let output = output.expect("the program starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("an exit code"), text)
}

/// Runs a subcommand that must succeed.
pub fn succeed(harness: &Harness, line: &str) {
    let (code, text) = run(harness, line);
    assert_eq!(code, 0, "{line}: {text}");
}
