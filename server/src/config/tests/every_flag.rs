//! Walks the flag table. Each flag gets another value than its default, as a flag, a variable and
//! a YAML key. It must then change the `Config` silently, or cause exactly one warning.

use std::collections::BTreeMap;

use super::{expect_run, load_with};
use crate::config::effect::NO_EFFECT;
use crate::config::notice::{Level, Notice};
use crate::config::table::{self, Flag, IGNORED, Kind, flags};
use crate::config::value::{Settings, Source};

type Line = BTreeMap<&'static str, String>;

const PLAIN: &str = "name=m listen-client-http-urls=http://127.0.0.1:1";

/// Settings under which each flag has an effect that can have one.
const COMPLETE: &str = "name=m listen-client-http-urls=unixs://h listen-peer-urls=unixs://p \
    listen-client-urls=https://127.0.0.1:1 advertise-client-urls=https://a:1 \
    discovery-endpoints=a:1 discovery-token=t auto-compaction-retention=1 \
    enable-log-rotation=true log-outputs=log peer-auto-tls=true enable-distributed-tracing=true \
    keyspace=k,listen-client-urls=unixs://k,fsync=unsafe-no-fsync";

/// The flags that have no effect, or are not enforced on a listener, under `PLAIN`.
const IDLE_WHEN_PLAIN: &str = "discovery-dial-timeout discovery-request-timeout \
    discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert discovery-key \
    discovery-cacert discovery-user discovery-password discovery-srv-name cert-file key-file \
    client-cert-auth trusted-ca-file client-crl-file client-cert-allowed-hostname \
    client-cert-allowed-cn auto-tls peer-cert-file peer-key-file peer-client-cert-file \
    peer-client-key-file peer-client-cert-auth peer-trusted-ca-file peer-auto-tls peer-crl-file \
    peer-cert-allowed-cn peer-cert-allowed-hostname peer-skip-client-san-verification \
    self-signed-cert-validity cipher-suites tls-min-version tls-max-version auto-compaction-mode \
    log-rotation-config-json flush-interval unix-socket-mode unix-socket-owner unix-allow \
    peer-unix-allow distributed-tracing-address distributed-tracing-service-name \
    distributed-tracing-instance-id distributed-tracing-sampling-rate";

/// Flags that are no settings, or allow only their default. `tests.rs` has their cases.
const WITHOUT_VALUES: [&str; 4] = ["config-file", "version", "logger", "discovery-fallback"];

fn line(text: &'static str) -> Line {
    let pairs = text.split(' ').map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(name, value)| (name, value.to_owned())).collect()
}

/// A valid value that differs from the default.
fn other_value(flag: &Flag) -> &'static str {
    match (flag.name, flag.kind) {
        ("election-timeout", _) => "2000",
        ("memory-budget", _) => "100000000",
        ("tls-min-version", _) => "TLS1.3",
        ("tls-max-version", _) => "TLS1.2",
        ("auto-compaction-mode", _) => "revision",
        ("metrics", _) => "extensive",
        ("log-level", _) => "debug",
        ("log-format", _) => "console",
        ("unix-socket-mode", _) => "0660",
        ("unix-allow" | "peer-unix-allow", _) => "uid=7",
        ("limit", _) => "/a/,keys=7",
        ("keyspace", _) => "other,listen-client-urls=unix://other",
        (_, Kind::Bool) if flag.default == "true" => "false",
        (_, Kind::Bool) => "true",
        (_, Kind::Duration) => "7s",
        (_, Kind::Urls | Kind::Origins) => "http://127.0.0.1:7",
        (_, Kind::Word(words) | Kind::QuotedWord(words)) => words[words.len() - 1],
        (_, Kind::Gates) => "FollowerCommit=false",
        _ => "7",
    }
}

fn yaml(line: &Line) -> String {
    let mut root = serde_json::json!({});
    for (name, text) in line {
        let flag = table::find(name).unwrap();
        let slot = flag.yaml.split('.').fold(&mut root, |node, key| &mut node[key]);
        *slot = match flag.kind {
            Kind::Bool | Kind::Uint | Kind::Uint32 | Kind::Int => text.parse().unwrap(),
            Kind::List | Kind::Set | Kind::Repeated => serde_json::json!([text]),
            _ => text.as_str().into(),
        };
    }
    root.to_string()
}

/// Loads `line` from `source`. Returns the `Config` without its record of the input, as text, and
/// the warnings.
fn load(line: &Line, source: Source) -> (String, Vec<Notice>) {
    let arguments: Vec<String> =
        line.iter().map(|(name, text)| format!("--{name}={text}")).collect();
    let variables: Vec<String> =
        line.keys().map(|name| table::find(name).unwrap().env("RINGBOLT")).collect();
    let (mut config, mut notices) = expect_run(match source {
        Source::File => load_with(&["etcd", "--config-file=f"], &[], Ok(yaml(line).leak())),
        Source::Environment => {
            let pairs = variables.iter().zip(line.values()).map(|(a, b)| (a.as_str(), b.as_str()));
            load_with(&["etcd"], &pairs.collect::<Vec<_>>(), Err(""))
        }
        _ => {
            let words = ["etcd"].into_iter().chain(arguments.iter().map(String::as_str));
            load_with(&words.collect::<Vec<_>>(), &[], Err(""))
        }
    });
    config.settings = Settings::default();
    notices.retain(|notice| notice.level == Level::Warn);
    (format!("{config:?}"), notices)
}

/// Adds `flag` to `base` in each source, and expects one more warning, or else another `Config`.
fn check(base: &Line, flag: &Flag, warns: bool) {
    let mut changed = base.clone();
    changed.insert(flag.name, other_value(flag).to_owned());
    let file = (!flag.yaml.is_empty()).then_some(Source::File);
    for source in [Source::CommandLine, Source::Environment].into_iter().chain(file) {
        let ((before, known), (after, mut warnings)) = (load(base, source), load(&changed, source));
        warnings.retain(|warning| !known.contains(warning));
        assert_eq!(warnings.len(), usize::from(warns), "{}, {source:?}: {warnings:?}", flag.name);
        assert!(warns || before != after, "{}, {source:?}: nothing has changed", flag.name);
    }
}

fn is_idle_when_plain(flag: &Flag) -> bool {
    IDLE_WHEN_PLAIN.split(' ').any(|name| name == flag.name)
}

/// Without TLS, discovery and Unix sockets, their flags warn like those that never have an effect.
#[test]
fn each_flag_is_honoured_or_warns_once() {
    let mut base = line(PLAIN);
    base.insert("advertise-client-urls", "http://a:1".to_owned());
    // Each of these flags needs a second flag, so it is skipped here. `COMPLETE` includes them.
    let pairs = ["discovery-endpoints", "discovery-token", "enable-log-rotation"];
    for flag in flags().filter(|flag| !WITHOUT_VALUES.contains(&flag.name)) {
        let is_risky = ["fsync", "unsafe-no-fsync"].contains(&flag.name);
        let never = NO_EFFECT.iter().any(|(name, _)| *name == flag.name);
        let warns = never || flag.name == "v2-deprecation" || is_idle_when_plain(&flag) || is_risky;
        if !pairs.contains(&flag.name) {
            check(&base, &flag, warns);
        }
    }
    assert!(NO_EFFECT.iter().all(|(name, _)| table::find(name).is_some()));
}

/// With TLS, discovery and Unix sockets configured, the flags that depend on them take effect.
#[test]
fn dependent_flags_are_honoured_when_they_apply() {
    assert_eq!(load(&line(COMPLETE), Source::CommandLine).1.len(), 1, "only that of fsync");
    for flag in flags().filter(is_idle_when_plain) {
        let base = match flag.name {
            "discovery-srv-name" => line("discovery-srv=a.test"),
            "peer-cert-file" | "peer-key-file" | "peer-auto-tls" => {
                line("listen-peer-urls=unixs://p")
            }
            _ => line(COMPLETE),
        };
        check(&base, &flag, false);
    }
}

/// Flags that another setting replaces, and obsolete ones, warn once too.
#[test]
fn replaced_flags_warn_once() {
    for (base, name) in [
        (COMPLETE, "initial-cluster-token"),
        ("auth-token=jwt", "auth-token-ttl"),
        ("listen-peer-urls=unixs://p peer-cert-file=c", "peer-auto-tls"),
    ] {
        check(&line(base), &table::find(name).unwrap(), true);
    }
    let warnings = |arguments: &[&str], variables: &[(&str, &str)]| {
        let notices = expect_run(load_with(arguments, variables, Ok(""))).1.into_iter();
        notices.filter(|notice| notice.level == Level::Warn).collect::<Vec<_>>()
    };
    let usual = warnings(&["etcd"], &[]).len();
    for argument in IGNORED.iter().chain(&["bcrypt-cost=3"]).map(|name| format!("--{name}")) {
        assert_eq!(warnings(&["etcd", &argument, &argument], &[]).len(), usual + 1, "{argument}");
    }
    let beside_file = warnings(&["etcd", "--config-file=f", "--auto-tls"], &[("ETCD_NAME", "a")]);
    assert_eq!(beside_file.len(), usual + 1);
    assert_eq!(beside_file[0].fields[0].1, serde_json::json!(["ETCD_NAME", "--auto-tls"]));
}
