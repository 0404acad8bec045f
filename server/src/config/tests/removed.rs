//! The flags, variables, keys and values of etcd 3.4 to 3.6.

use super::{expect_exit, expect_run, load_args, load_file, load_with, verify_error};
use crate::config::notice::Level;
use crate::config::table::Kind;
use crate::config::value::Source;
use crate::config::{Config, Outcome, removed};

/// The configuration, and the warnings that a start without settings does not have.
fn start(outcome: Outcome) -> (Config, Vec<String>) {
    let (_, usual) = expect_run(load_args(&["etcd"]));
    let (config, notices) = expect_run(outcome);
    let warnings = notices.iter().filter(|it| it.level == Level::Warn && !usual.contains(it));
    (config, warnings.map(|warning| format!("{warning:?}")).collect())
}

fn load_line(line: &str) -> Outcome {
    load_args(&line.split(' ').collect::<Vec<_>>())
}

/// Each is accepted from all three sources, with one warning that names it.
#[test]
fn every_removed_flag_gets_one_warning() {
    for flag in removed::flags() {
        let (text, in_file) = match flag.kind {
            Kind::Bool if flag.name.contains("persist") || flag.name.contains("-san-") => {
                ("false", "false")
            }
            Kind::Bool => ("true", "true"),
            Kind::Duration => ("7s", "7000000000"),
            Kind::Set => ("stdout", "[stdout]"),
            Kind::Word(_) => ("off", "'off'"),
            _ => ("7", "7"),
        };
        for outcome in [
            load_args(&["etcd", &format!("--{}={text}", flag.name)]),
            load_with(&["etcd"], &[(&flag.env("ETCD"), text)], Err("")),
            load_file(format!("{}: {in_file}", flag.name).leak()),
        ] {
            let (config, warnings) = start(outcome);
            let name = format!("\"--{}\"", flag.name);
            assert!(matches!(&warnings[..], [one] if one.contains(&name)), "{name}: {warnings:?}");
            let successor = flag.name.strip_prefix("experimental-");
            if let Some(successor) = successor.and_then(crate::config::table::find) {
                assert_eq!(config.settings.value(successor.name).to_string(), text);
            }
        }
    }
}

/// The successors take effect, and keep the source of the removed flag.
#[test]
fn successors_get_the_values() {
    let line = "etcd --experimental-initial-corrupt-check --experimental-max-learners 3 --debug \
        --experimental-txn-mode-write-with-shared-buffer=false --log-output=stdout \
        --experimental-peer-skip-client-san-verification --feature-gates=CompactHashCheck=true";
    let variables = [("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s")];
    let (config, _) = start(load_with(&line.split(' ').collect::<Vec<_>>(), &variables, Err("")));
    let gates = "CompactHashCheck=true,InitialCorruptCheck=true,TxnModeWriteWithSharedBuffer=false";
    assert_eq!(config.feature_gates.to_string(), gates);
    assert_eq!((config.cluster.max_learners, config.log.level), (3, Level::Debug));
    assert_eq!(config.log.outputs, ["stdout"]);
    assert!(config.settings.flag("peer-skip-client-san-verification"));
    assert_eq!(config.watch_progress_notify_interval.as_secs(), 5);
    assert_eq!(config.settings.source("watch-progress-notify-interval"), Source::Environment);
}

/// A successor that is given wins, in any order and from any source.
#[test]
fn a_given_successor_wins() {
    let line = "etcd --feature-gates=InitialCorruptCheck=false --experimental-max-learners=3 \
        --experimental-initial-corrupt-check --debug --log-level=warn";
    let variables = [("ETCD_MAX_LEARNERS", "2")];
    let (config, warnings) =
        start(load_with(&line.split(' ').collect::<Vec<_>>(), &variables, Err("")));
    assert_eq!((config.cluster.max_learners, config.log.level), (2, Level::Warn));
    assert!(!config.feature_gates.is_enabled("InitialCorruptCheck"));
    assert_eq!(warnings.len(), 3, "{warnings:?}");
}

/// Values that etcd 3.7 has removed, but that were defaults in 3.4 or 3.5, are accepted with one
/// warning.
#[test]
fn removed_values_get_one_warning() {
    for flag in [
        "--logger=capnslog",
        "--discovery-fallback=proxy",
        "--auto-compaction-mode=",
        "--v2-deprecation=not-yet",
    ] {
        let (_, warnings) = start(load_args(&["etcd", flag]));
        assert_eq!(warnings.len(), 1, "{flag}: {warnings:?}");
    }
}

/// etcd 3.7 ignores these variables and keys, so no value of theirs stops a start by its syntax or
/// range. On the command line, every etcd refuses an invalid value.
#[test]
fn invalid_values_stop_only_a_command_line() {
    for outcome in [
        load_with(&["etcd"], &[("ETCD_DEBUG", "verbose")], Err("")),
        load_with(&["etcd"], &[("ETCD_PROXY", "http://proxy:3128")], Err("")),
        load_file("experimental-max-learners: many"),
        load_file("experimental-compact-hash-check-time: 0"),
        load_file("experimental-enable-lease-checkpoint-persist: true"),
        load_with(&["etcd", "--proxy=on", "--config-file=f"], &[], Ok("")),
    ] {
        let (_, warnings) = start(outcome);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }
    assert_eq!(expect_exit(load_line("etcd --experimental-max-learners=many")).code, 2);
}

/// A v2 proxy is refused, and so is a first start with v2 discovery. Both would serve an empty
/// store.
#[test]
fn what_would_serve_other_data_is_refused() {
    for outcome in [
        load_line("etcd --proxy on"),
        load_with(&["etcd"], &[("ETCD_PROXY", "readonly")], Err("")),
        load_file("proxy: 'on'"),
    ] {
        assert!(verify_error(outcome).contains("v2 proxy"));
    }
    let first_start = |line| removed::check_first_start(&start(load_line(line)).0.settings);
    assert!(first_start("etcd --discovery=https://d/1").is_err());
    assert_eq!(first_start("etcd --discovery="), Ok(()));
    assert_eq!(first_start("etcd --discovery=https://d/1 --discovery-srv=example.com"), Ok(()));
}
