//! Hides passwords in the settings that are logged or printed.

/// What is shown in place of a secret.
pub const HIDDEN: &str = "<hidden>";

/// Parts of names under which images and charts pass credentials, as in `ETCD_ROOT_PASSWORD`.
const SUSPECT_WORDS: [&str; 8] = ["pas", "pw", "secret", "token", "key", "cred", "user", "auth"];

/// Returns the value of the flag `name` as it may be shown.
#[must_use]
pub fn of_flag(name: &str, value: &str) -> String {
    match (name, value.split_once(':')) {
        ("discovery-password", _) if !value.is_empty() => HIDDEN.to_owned(),
        ("discovery-user", Some((user, _))) => format!("{user}:{HIDDEN}"),
        _ => value.to_owned(),
    }
}

/// Returns the value of a variable that is no setting as it may be shown. It is hidden if the name
/// suggests a secret, or if it may be a URL with a password.
#[must_use]
pub fn of_unknown<'a>(name: &str, value: &'a str) -> &'a str {
    if is_suspect(name) || value.contains('@') { HIDDEN } else { value }
}

/// Returns true if `text` has a word that suggests a secret.
#[must_use]
pub fn is_suspect(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SUSPECT_WORDS.iter().any(|word| text.contains(word))
}

/// Returns true if `argument` is a flag whose value may hold a password.
#[must_use]
pub fn is_flag(argument: &str) -> bool {
    let name = argument.trim_start_matches('-').split('=').next();
    matches!(name, Some("discovery-password" | "discovery-user"))
}

/// Returns one argument as it may be shown, if it has the form `--name=value`.
#[must_use]
pub fn of_argument(argument: &str) -> String {
    match argument.split_once('=') {
        Some((flag, value)) => format!("{flag}={}", of_flag(flag.trim_start_matches('-'), value)),
        None => argument.to_owned(),
    }
}

/// Returns a command line as it may be shown.
#[must_use]
pub fn of_arguments(arguments: &[String]) -> Vec<String> {
    let previous = std::iter::once("").chain(arguments.iter().map(String::as_str));
    let hide = |(argument, previous): (&String, &str)| match previous.strip_prefix('-') {
        Some(name) => of_argument(&of_flag(name.trim_start_matches('-'), argument)),
        None => of_argument(argument),
    };
    arguments.iter().zip(previous).map(hide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Outcome;
    use crate::config::tests::load_with;

    fn output(line: &str, environment: &[(&str, &str)], file: &'static str) -> String {
        match load_with(&line.split(' ').collect::<Vec<_>>(), environment, Ok(file)) {
            Outcome::Run(_, notices) => format!("{notices:?}"),
            Outcome::Exit(exit) => format!("{exit:?}"),
        }
    }

    /// No line of a start or of a refusal has a password, wherever it was given.
    #[test]
    fn no_output_has_a_password() {
        let with_file = "etcd --config-file=f";
        let both = [("ETCD_DISCOVERY_USER", "u:hunter2"), ("RINGBOLT_DISCOVERY_USER", "u:hunter2")];
        for text in [
            output("etcd --discovery-password=hunter2 -discovery-user=u:hunter2", &[], ""),
            output("etcd -discovery-password hunter2 --discovery-user u:hunter2 stray", &[], ""),
            output("etcd ---discovery-password=hunter2", &[], ""),
            output("etcd discovery-password=hunter2", &[], ""),
            output("etcd", &[("ETCD_DISCOVERY_PASSWORD", "hunter2"), both[0]], ""),
            output("etcd", &both, ""),
            output("etcd", &[("ETCD_ROOT_PASSWORD", "hunter2")], ""),
            output("etcd", &[("ETCD_URL", "https://u:hunter2@a:1")], ""),
            output(with_file, &[], "discovery-config: {client: {auth: 'u:hunter2'}}"),
            output(with_file, &[], "discovery-config: {client: {auth: {password:hunter2}}}"),
            output(with_file, &[], "ETCD_NAME=a\nETCD_ROOT_PASSWORD=hunter2"),
        ] {
            assert!(!text.contains("hunter2") && text.contains(HIDDEN), "{text}");
        }
    }

    /// Everything else stays as it was typed.
    #[test]
    fn other_arguments_are_kept() {
        let line = ["etcd", "--name", "a:b", "--discovery-user=u", "--discovery-password=", "-"];
        assert_eq!(of_arguments(&line.map(str::to_owned)), line);
    }
}
