//! The syntax of `--unix-allow`: comma-separated rules such as `uid=1000` or `group=ops:reader`.
//!
//! The part after the colon is the etcd user as whom the caller acts. Names are not looked up here.
//! `--peer-unix-allow` has the same syntax without that part.

use super::limits::UNIX_RULES_MAX;

const FORMS: &str = "write uid=NUMBER, gid=NUMBER, user=NAME or group=NAME";

/// One rule of `--unix-allow`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixRule {
    /// The rule as it was typed, for messages.
    pub text: String,
    /// Whom it admits.
    pub account: Account,
    /// The etcd user as whom they act.
    pub etcd_user: Option<String>,
}

/// A user or a group of the operating system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Account {
    /// `uid=`.
    Uid(u32),
    /// `gid=`.
    Gid(u32),
    /// `user=`.
    User(String),
    /// `group=`.
    Group(String),
}

/// Parses all values of `--unix-allow`.
pub(super) fn parse(values: &[String]) -> Result<Vec<UnixRule>, String> {
    parse_rules("--unix-allow", values, ", each optionally followed by :ETCD_USER")
}

/// Parses all values of `--peer-unix-allow`.
pub(super) fn parse_for_peers(values: &[String]) -> Result<Vec<UnixRule>, String> {
    let rules = parse_rules("--peer-unix-allow", values, "")?;
    match rules.iter().find(|rule| rule.etcd_user.is_some()) {
        Some(UnixRule { text, .. }) => Err(format!(
            "--peer-unix-allow: {text:?} names an etcd user, but a peer has full access; remove \
             the part from the colon on"
        )),
        None => Ok(rules),
    }
}

/// Parses the comma-separated rules in `values`. Empty values, which templates produce, add no
/// rule.
fn parse_rules(flag: &str, values: &[String], more_forms: &str) -> Result<Vec<UnixRule>, String> {
    let parts = values.iter().flat_map(|value| value.split(',')).map(str::trim);
    let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    if parts.len() > UNIX_RULES_MAX {
        return Err(format!("{flag}: more than {UNIX_RULES_MAX} rules; name a group"));
    }
    let error = |text| format!("{flag}: {text:?} is not a rule; {FORMS}{more_forms}");
    parts.into_iter().map(|text| parse_rule(text).ok_or_else(|| error(text))).collect()
}

fn parse_rule(text: &str) -> Option<UnixRule> {
    let (key, rest) = text.split_once('=')?;
    // An account's name has no colon, but an etcd user's may.
    let (name, etcd_user) = match rest.split_once(':') {
        Some((name, etcd_user)) => (name.trim(), Some(etcd_user.trim().to_owned())),
        None => (rest.trim(), None),
    };
    // A `=` in the etcd user is a second rule without its comma.
    if name.is_empty() || rest.contains('=') || etcd_user.as_deref() == Some("") {
        return None;
    }
    let account = match key.trim() {
        "uid" => Account::Uid(name.parse().ok()?),
        "gid" => Account::Gid(name.parse().ok()?),
        "user" => Account::User(name.to_owned()),
        "group" => Account::Group(name.to_owned()),
        _ => return None,
    };
    Some(UnixRule { text: text.to_owned(), account, etcd_user })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{expect_run, load_with, verify_error};

    /// The flag, both variables and both forms of the key give the same rules, and make the socket
    /// file's mode 0666.
    #[test]
    fn every_source_gives_the_same_rules() {
        let all = "uid=7, group=ops:system:reader,";
        let (none, file) = (Err("no file"), ["ringbolt", "--config-file=f"]);
        let repeated =
            ["ringbolt", "--unix-allow=uid=7", "--unix-allow", "group=ops:system:reader"];
        for outcome in [
            load_with(&repeated, &[], none),
            load_with(&["ringbolt"], &[("RINGBOLT_UNIX_ALLOW", all)], none),
            load_with(&["etcd"], &[("ETCD_UNIX_ALLOW", all)], none),
            load_with(&file, &[], Ok("unix-allow: [uid=7, group=ops:system:reader]")),
            load_with(&file, &[], Ok("unix-allow: uid=7,group=ops:system:reader")),
        ] {
            let sockets = expect_run(outcome).0.sockets;
            let rules = sockets.unix_allow.into_iter().map(|rule| (rule.account, rule.etcd_user));
            let group = (Account::Group("ops".to_owned()), Some("system:reader".to_owned()));
            assert_eq!(rules.collect::<Vec<_>>(), [(Account::Uid(7), None), group]);
            assert_eq!(sockets.unix_mode, 0o666);
        }
    }

    /// The socket file is opened to all users only if there is a rule, and never if
    /// `--unix-socket-mode` says otherwise.
    #[test]
    fn the_mode_follows_the_rules_unless_it_is_given() {
        let mode = |line: &[&str]| expect_run(load_with(line, &[], Err(""))).0.sockets.unix_mode;
        assert_eq!(mode(&["ringbolt", "--unix-allow="]), 0o600);
        assert_eq!(mode(&["ringbolt", "--unix-allow=uid=7", "--unix-socket-mode=0600"]), 0o600);
    }

    /// A rule that cannot be read, or that a configuration file would hide, stops the start.
    #[test]
    fn no_rule_is_ignored() {
        let wrong =
            ["7", "uid=", "uid=-1", "uid=kube", "pid=7", "user=:a", "gid=1:", "uid=1:a uid=2"];
        for text in wrong {
            let error = parse(&[text.to_owned()]).expect_err(text);
            assert!(error.starts_with(&format!("--unix-allow: {text:?} is not a rule")), "{error}");
        }
        assert!(parse_for_peers(&["uid=7:reader".into()]).unwrap_err().contains("full access"));
        for outcome in [
            load_with(&["ringbolt", "--config-file=f", "--unix-allow=uid=7"], &[], Ok("")),
            load_with(&["etcd", "--config-file=f"], &[("RINGBOLT_UNIX_ALLOW", "uid=7")], Ok("")),
        ] {
            assert!(verify_error(outcome).contains("move it into the file, as unix-allow"));
        }
    }
}
