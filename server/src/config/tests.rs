//! Table-driven tests of flags, variables and files against etcd's messages and exit codes.

mod deployments;
mod every_flag;
mod removed;

use std::net::Ipv4Addr;

use super::keyspace::Fsync;
use super::*;

pub(super) fn load_with(
    line: &[&str],
    environment: &[(&str, &str)],
    file: Result<&'static str, &'static str>,
) -> Outcome {
    let arguments: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
    let environment: Vec<(String, String)> =
        environment.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect();
    let read_file = move |_: &Path| file.map(str::to_owned).map_err(str::to_owned);
    load(&Input {
        arguments: &arguments,
        environment: &environment,
        read_file: &read_file,
        default_host: &|| Some(Ipv4Addr::new(192, 0, 2, 7)),
        translate_path: |_, path| path.into(),
    })
}

pub(crate) fn load_args(line: &[&str]) -> Outcome {
    load_with(line, &[], Err("no such file or directory"))
}

fn expect_exit(outcome: Outcome) -> Exit {
    match outcome {
        Outcome::Exit(exit) => exit,
        Outcome::Run(config, _) => panic!("expected an exit, got {config:?}"),
    }
}

pub(crate) fn expect_run(outcome: Outcome) -> (Config, Vec<Notice>) {
    match outcome {
        Outcome::Run(config, notices) => (*config, notices),
        Outcome::Exit(exit) => panic!("expected a start, got {exit:?}"),
    }
}

fn bootstrap(config: &Config, resolve: initial_cluster::Resolve<'_>) -> Result<(), String> {
    initial_cluster::InitialCluster::parse(&config.cluster.initial_cluster)?.check(config, resolve)
}

pub(super) fn load_file(text: &'static str) -> Outcome {
    load_with(&["etcd", "--config-file", "f"], &[], Ok(text))
}

/// Returns the `error` field of the "failed to verify flags" log line.
pub(super) fn verify_error(outcome: Outcome) -> String {
    let exit = expect_exit(outcome);
    assert_eq!((exit.code, exit.stderr.as_str()), (1, ""), "{exit:?}");
    let line = exit.notices.iter().find(|notice| notice.message == "failed to verify flags");
    let (_, error) = &line.expect("the line is there").fields[0];
    error.as_str().expect("a text").to_owned()
}

/// A member that listens on `0.0.0.0` without an advertise URL advertises the address of the
/// default route.
#[test]
fn wildcard_listener_advertises_the_default_route_address() {
    let peer = "http://192.0.2.7:2380";
    let (config, notices) = expect_run(load_args(&[
        "etcd",
        "--name=m1",
        "--listen-peer-urls=http://0.0.0.0:2380",
        "--initial-cluster=m1=http://192.0.2.7:2380",
    ]));
    assert_eq!(url::to_strings(&config.cluster.initial_advertise_peer_urls), [peer]);
    let line = notices.iter().find(|one| one.message == "detected default host for advertise");
    assert_eq!(line.expect("the line is logged").fields, [("host", "192.0.2.7".into())]);
    let (config, _) = expect_run(load_file("listen-client-urls: http://0.0.0.0:23790"));
    let advertised = url::to_strings(&config.default_keyspace().advertise_client_urls);
    assert_eq!(advertised, ["http://192.0.2.7:23790"]);
    let (config, _) = expect_run(load_args(&["etcd", "--listen-peer-urls=http://127.0.0.1:2380"]));
    let advertised = url::to_strings(&config.cluster.initial_advertise_peer_urls);
    assert_eq!(advertised, ["http://localhost:2380"]);
}

/// Logging settings that etcd accepts are accepted.
#[test]
fn log_settings() {
    let accepted: &[&[&str]] = &[
        &["etcd", "--log-level=warning"],
        &["etcd", "--enable-log-rotation", "--log-outputs=stderr,/tmp/e.log"],
        &["etcd", "--log-outputs=default,default"],
    ];
    for line in accepted {
        expect_run(load_args(line));
    }
    assert_eq!(expect_run(load_file("log-outputs: []")).0.log.outputs, ["default"]);
    for outputs in ["--log-outputs=stderr", "--log-outputs=/tmp/e.log,/tmp/f.log"] {
        verify_error(load_args(&["etcd", "--enable-log-rotation", outputs]));
    }
}

/// A syntax error prints one line and exits with 2. Only as `etcd` does the long usage text follow.
#[test]
fn parse_errors() {
    let rows: &[(&[&str], &str)] = &[
        (&["--name"], "flag needs an argument: -name"),
        (
            &["-grpc-keepalive-min-time", "5x"],
            "invalid value \"5x\" for flag -grpc-keepalive-min-time: parse error",
        ),
        (
            &["--heartbeat-interval=abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        ),
        (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        (&["--pre-vote="], "invalid boolean value \"\" for -pre-vote: parse error"),
        (
            &["--max-concurrent-streams", "-1"],
            "invalid value \"-1\" for flag -max-concurrent-streams: \
             strconv.ParseUint: parsing \"-1\": invalid syntax",
        ),
        (
            &["--listen-client-urls", "foo"],
            "invalid value \"foo\" for flag -listen-client-urls: \
             URL scheme must be http, https, unix, or unixs: foo",
        ),
        (
            &["--listen-client-urls", "http://a"],
            "invalid value \"http://a\" for flag -listen-client-urls: \
             URL address does not have the form \"host:port\": http://a",
        ),
        (
            &["--listen-peer-urls", "http://a:1/p"],
            "invalid value \"http://a:1/p\" for flag -listen-peer-urls: \
             URL must not contain a path: http://a:1/p",
        ),
        (
            &["--initial-cluster-state", "foo"],
            "invalid value \"foo\" for flag -initial-cluster-state: invalid value",
        ),
        (
            &["--discovery-fallback", "foo"],
            "invalid value \"foo\" for flag -discovery-fallback: invalid value",
        ),
        (
            &["--feature-gates", "G"],
            "invalid value \"G\" for flag -feature-gates: missing bool value for G",
        ),
        (
            &["--v2-deprecation", "soon"],
            "invalid value \"soon\" for flag -v2-deprecation: invalid value \"soon\"",
        ),
        (&["---"], "bad flag syntax: ---"),
        (&["--=x"], "bad flag syntax: --=x"),
    ];
    for (arguments, line) in rows {
        for (program, lines) in [("/usr/bin/etcd", 25), ("ringbolt", 2)] {
            let exit = expect_exit(load_args(&[&[program], *arguments].concat()));
            assert_eq!(exit.code, 2, "{arguments:?}");
            assert_eq!(exit.stderr.lines().next(), Some(*line));
            assert_eq!(exit.stderr.lines().count(), lines);
            assert_eq!((exit.stdout.as_str(), exit.notices.len()), ("", 0));
        }
    }
}

/// An unknown flag prints etcd's error line, then a suggestion or a pointer to `--help`.
#[test]
fn unknown_flags() {
    let rows = [
        ("--nane=1", "flag provided but not defined: -nane", "did you mean --name?"),
        (
            "--nope=1",
            "flag provided but not defined: -nope",
            "all flags are listed by: etcd --help",
        ),
        (
            "--zzzzzz",
            "flag provided but not defined: -zzzzzz",
            "all flags are listed by: etcd --help",
        ),
        (
            "--experimental-max-learner=1",
            "flag provided but not defined: -experimental-max-learner",
            "did you mean --max-learners?",
        ),
    ];
    for (argument, line, hint) in rows {
        let exit = expect_exit(load_args(&["etcd", argument]));
        let mut lines = exit.stderr.lines();
        assert_eq!((exit.code, lines.next()), (2, Some(line)));
        assert_eq!(lines.next(), Some(hint));
    }
}

/// A URL without a scheme gets the corrected value, wherever it was given.
#[test]
fn missing_schemes() {
    let advice = "; add the scheme, as in http://127.0.0.1:1";
    for flag in table::flags().filter(|flag| flag.kind == table::Kind::Urls) {
        let exit = expect_exit(load_args(&["ringbolt", &format!("--{}=127.0.0.1:1", flag.name)]));
        assert!(exit.code == 2 && exit.stderr.contains(advice), "{exit:?}");
    }
    for error in [
        verify_error(load_with(&["etcd"], &[("ETCD_LISTEN_PEER_URLS", "127.0.0.1:1")], Err(""))),
        expect_exit(load_file("listen-client-urls: 127.0.0.1:1")).stderr,
        verify_error(load_args(&["ringbolt", "--keyspace=a,listen-client-urls=127.0.0.1:1"])),
        initial_cluster::InitialCluster::parse("a=127.0.0.1:1").expect_err("no scheme"),
    ] {
        assert!(error.contains(advice), "{error}");
    }
}

/// Invalid settings log etcd's "failed to verify flags" message and exit with 1.
#[test]
fn verify_errors() {
    let rows: &[(&[&str], &str)] = &[
        (&["foo"], "\"foo\" is not a valid flag"),
        (&["--force", "3"], "\"3\" is not a valid flag"),
        (&["--", "x"], "\"x\" is not a valid flag"),
        (
            &["--listen-peer-urls", "http://example.com:41001"],
            "expected IP in URL for binding (http://example.com:41001)",
        ),
        (
            &["--listen-client-urls", "http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--advertise-client-urls", "http://:33"],
            "--advertise-client-urls \"http://:33\" must be in the format \"host:port\", \
             \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" \
             (unexpected empty host (http://:33))",
        ),
        (
            &["--initial-cluster", "a=http://1:1", "--discovery-srv", "x"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            &["--discovery-endpoints", "x"],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
    ];
    assert_all_rejected(rows);
    let exit = expect_exit(load_args(&["etcd", "--listen-client-urls", "http://127.0.0.1:1"]));
    let last = exit.notices.last().map(|notice| notice.message.as_str());
    assert_eq!(last, Some("advertise client URLs are not set"));
}

fn assert_all_rejected(rows: &[(&[&str], &str)]) {
    for (arguments, error) in rows {
        for program in ["etcd", "/usr/local/bin/ringbolt"] {
            let line = [&[program], *arguments].concat();
            let is_word = program != "etcd" && error.ends_with("is not a valid flag");
            let hint = if is_word { "; see: ringbolt --help" } else { "" };
            assert_eq!(verify_error(load_args(&line)), format!("{error}{hint}"));
        }
    }
}

/// Out-of-range and conflicting values produce etcd's messages too.
#[test]
fn verify_errors_of_values() {
    let rows: &[(&[&str], &str)] = &[
        (
            &["--election-timeout", "200"],
            "--election-timeout[200ms] should be at least as 5 times as \
             --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout", "60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--heartbeat-interval", "0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout", "0"], "--election-timeout must be >0 (set to 0ms)"),
        (&["--auto-compaction-mode", "foo"], "unknown auto-compaction-mode \"foo\""),
        (
            &["--feature-gates", "LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint",
        ),
        (&["--compact-hash-check-time", "0s"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            &["--tls-min-version", "TLS1.1"],
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            &["--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version", "TLS1.3", "--cipher-suites", "x"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            &["--log-outputs", "default,stdout"],
            "multi logoutput for \"default\" is not supported yet",
        ),
        (
            &["--log-outputs", "stdout,systemd/journal"],
            "running with systemd/journal but other '--log-outputs' values ([\"stdout\" \
             \"systemd/journal\"]) are configured with 'default'; override 'default' value with \
             something else",
        ),
        (&["--logger", "foo"], "unknown logger option \"foo\""),
        (&["--log-format", "foo"], "unknown log format: foo, supported values json, console"),
        (
            &["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
    ];
    assert_all_rejected(rows);
}

/// An unknown log level exits with 2, because etcd panics on it.
#[test]
fn unknown_level() {
    let exit = expect_exit(load_args(&["etcd", "--log-level", "foo"]));
    assert_eq!((exit.code, exit.stderr.as_str()), (2, "panic: unrecognized level: \"foo\"\n"));
}

/// A TLS listener needs a whole key pair or auto-TLS. Without one, the TLS flags are not checked.
#[test]
fn tls_listeners_need_certificates() {
    let start = |flags: &str| {
        let line: Vec<&str> = ["etcd"].into_iter().chain(flags.split(' ')).collect();
        validate::start(&expect_run(load_args(&line)).0)
    };
    let (http, peer) = ("--listen-client-http-urls=unixs://h", "--listen-peer-urls=unixs://p");
    let names = "--peer-cert-allowed-cn=a --peer-cert-allowed-hostname=b";
    for (flags, error) in [
        (http.to_owned(), "must be provided for client url unixs://h with HTTPS scheme; set both"),
        ("--keyspace=k,listen-client-urls=unixs://k".to_owned(), "for client url unixs://k"),
        ("--listen-metrics-urls=unixs://m".to_owned(), "provided for metrics secure url"),
        (format!("{peer} --auto-tls"), "cannot listen on TLS for p: KeyFile and CertFile are not"),
        (format!("{http} --cert-file=c"), "must both be present[key: , cert: c]"),
        (format!("{http} --auto-tls --client-key-file=k"), "must both be present or both absent"),
        (format!("{peer} --peer-auto-tls {names}"), "mutually exclusive (cns=[\"a\"], host"),
    ] {
        assert!(start(&flags).is_err_and(|text| text.contains(error)), "{flags}");
    }
    assert_eq!(start(&format!("{http} --cert-file=c --key-file=k {peer} --peer-auto-tls")), Ok(()));
    assert_eq!(start(&format!("--cert-file=c {names}")), Ok(()));
}

/// The cluster flags reach the configuration without a warning, from a file too.
#[test]
fn cluster_flags_have_an_effect() {
    let flags = "etcd --force-new-cluster --strict-reconfig-check=false --pre-vote=false \
         --max-learners=3 --auto-promote-learners --discovery-srv=a.test --discovery-srv-name=b";
    let file = "force-new-cluster: true\nstrict-reconfig-check: false\npre-vote: false\n\
         max-learners: 3\nauto-promote-learners: true\ndiscovery-srv: a.test\n";
    for outcome in [load_args(&flags.split(' ').collect::<Vec<_>>()), load_file(file)] {
        let (Config { cluster, .. }, notices) = expect_run(outcome);
        assert!(cluster.force_new_cluster && cluster.auto_promote_learners);
        assert!(!cluster.strict_reconfig_check && !cluster.pre_vote);
        assert_eq!(cluster.max_learners, 3);
        assert!(matches!(cluster.discovery, Some(Discovery::Srv { .. })));
        assert!(!notices.iter().any(|notice| notice.message.contains("no effect")), "{notices:?}");
    }
}

/// `--wal-dir` and a keyspace's `wal-dir=` are passed on as typed. An empty flag counts as unset.
#[test]
fn wal_directories() {
    let keyspace = "--keyspace=a,listen-client-urls=unix://a.sock,wal-dir=/fast/a";
    let (config, _) = expect_run(load_args(&["etcd", "--wal-dir=w", keyspace]));
    assert_eq!(config.wal_dir, Some(PathBuf::from("w")));
    assert_eq!(config.keyspaces[0].wal_dir, None);
    assert_eq!(config.keyspaces[1].wal_dir, Some(PathBuf::from("/fast/a")));
    assert_eq!(expect_run(load_args(&["etcd", "--wal-dir="])).0.wal_dir, None);
}

/// The log and the metrics report a gate's value, so a warning must say that it has no effect.
#[test]
fn setting_a_gate_warns_that_it_has_no_effect() {
    for (gates, expected) in [
        ("InitialCorruptCheck=true", Some(("gates", "InitialCorruptCheck"))),
        ("FastLeaseKeepAlive=false", Some(("gates", "FastLeaseKeepAlive"))),
        ("FastLeaseKeepAlive=true", None),
        ("NonBlockingDefrag=true", Some(("unknown-gates", "NonBlockingDefrag"))),
        ("FollowerCommit=false", None),
        ("LostMachineDetection=false", None),
        ("FollowerCommit=false,InitialCorruptCheck=true", Some(("gates", "InitialCorruptCheck"))),
        ("AllBeta=false", Some(("gates", "FastLeaseKeepAlive,TxnModeWriteWithSharedBuffer"))),
        ("FollowerComit=false", Some(("unknown-gates", "FollowerComit"))),
        ("", None),
    ] {
        let (_, notices) = expect_run(load_args(&["etcd", "--feature-gates", gates]));
        let warning = notices.iter().find(|it| it.message.contains("gates have no effect"));
        let named = warning.map(|it| it.fields[1].clone());
        assert_eq!(named, expected.map(|(field, names)| (field, names.into())), "{gates}");
    }
}

/// Defaults are applied, including those that etcd selects with a value of zero.
#[test]
fn defaults() {
    let (config, notices) = expect_run(load_args(&["etcd", "--name", "m1", "--metrics", "foo"]));
    assert_eq!(config.data_dir, Path::new("m1.etcd"));
    assert_eq!(config.cluster.initial_cluster, "m1=http://localhost:2380");
    let default = config.default_keyspace();
    assert_eq!(url::to_strings(&default.listen_client_urls), ["http://localhost:2379"]);
    assert_eq!(default.quota_bytes, Some(2 * 1024 * 1024 * 1024));
    assert_eq!(default.fsync, Fsync::Safe);
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(600));
    assert!(!config.metrics_extensive);
    let messages: Vec<&str> = notices.iter().map(|notice| notice.message.as_str()).collect();
    assert_eq!(messages, ["Running: "]);

    let (config, _) = expect_run(load_args(&["ringbolt", "--quota-backend-bytes=-1"]));
    assert_eq!(config.data_dir, Path::new("default.ringbolt"));
    let urls = url::to_strings(&config.default_keyspace().listen_client_urls);
    assert_eq!(urls, ["http://localhost:2379", "unix://default.ringbolt/client.sock"]);
    let optional = config.default_keyspace().optional_url.as_ref();
    assert_eq!(optional.map(Url::to_string).as_ref(), Some(&urls[1]));
    assert_eq!(config.default_keyspace().quota_bytes, None);
}

/// Variables set flags, a variable that conflicts with a flag is fatal, and unknown variables
/// produce warnings.
#[test]
fn environment() {
    let none = Err("no such file or directory");
    let used = [("ETCD_NAME", "e"), ("ETCD_FOO", "1"), ("RINGBOLT_FSYNC", "memory")];
    let (config, notices) = expect_run(load_with(&["etcd"], &used, none));
    assert_eq!(config.name, "e");
    assert_eq!(config.default_keyspace().fsync, Fsync::Memory);
    let words: Vec<String> = notices
        .iter()
        .filter(|notice| notice.message.contains("environment"))
        .map(|notice| format!("{} {}", notice.level.as_str(), notice.fields[0].1))
        .collect();
    let expected = ["info \"RINGBOLT_FSYNC\"", "info \"ETCD_NAME\"", "warn \"ETCD_FOO=1\""];
    assert_eq!(words, expected);

    let empty = [("ETCD_HEARTBEAT_INTERVAL", "")];
    expect_run(load_with(&["etcd", "--heartbeat-interval=50"], &empty, none));

    let bad = [("ETCD_HEARTBEAT_INTERVAL", "abc")];
    let error = "invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: parse error";
    assert_eq!(verify_error(load_with(&["etcd"], &bad, none)), error);

    let conflict = expect_exit(load_with(&["etcd", "--name", "x"], &[("ETCD_NAME", "y")], none));
    assert_eq!((conflict.code, conflict.notices.len()), (1, 1));
    assert_eq!(conflict.notices[0].level, Level::Fatal);
    assert_eq!(conflict.notices[0].fields[0].1, "ETCD_NAME");

    let wrong = [("RINGBOLT_FSYNC", "zzz")];
    let error = verify_error(load_with(&["ringbolt"], &wrong, none));
    assert!(error.ends_with("one of safe, unsafe-no-fsync, memory"), "{error}");
}

/// Kubernetes injects variables for a Service named `ringbolt` into every pod, and an image may set
/// a version variable. Neither may prevent startup. A misspelled variable gets a suggestion.
#[test]
fn unknown_variables_only_warn() {
    let rows = [
        ("RINGBOLT_SERVICE_HOST", "10.0.0.7", None),
        ("RINGBOLT_SERVICE_PORT", "2379", None),
        ("RINGBOLT_PORT", "tcp://10.0.0.7:2379", None),
        ("RINGBOLT_PORT_2379_TCP_PROTO", "tcp", None),
        ("RINGBOLT_VERSION", "1.0", None),
        ("RINGBOLT_FSNC", "safe", Some("RINGBOLT_FSYNC")),
    ];
    let environment = rows.map(|(key, text, _)| (key, text));
    let (_, notices) =
        expect_run(load_with(&["ringbolt"], &environment, Err("no such file or directory")));
    for (key, text, nearest) in rows {
        let warning = notices.iter().find(|notice| {
            let assignment = notice.fields.first().map(|(_, value)| value);
            assignment.is_some_and(|value| *value == format!("{key}={text}"))
        });
        let warning = warning.expect("each variable is reported");
        assert_eq!(warning.level, Level::Warn);
        assert_eq!(warning.message, "unrecognized environment variable");
        let hint = warning.fields.get(1).map(|(name, value)| (*name, value.as_str()));
        assert_eq!(hint, nearest.map(|nearest| ("nearest", Some(nearest))), "{key}");
    }
}

/// Setting a flag under both prefixes is fatal, also for the configuration file. The error names
/// both variables and their values.
#[test]
fn a_conflict_of_two_variables_names_both_and_their_values() {
    for (flag, one, other) in [
        ("name", "ETCD_NAME", "RINGBOLT_NAME"),
        ("config-file", "ETCD_CONFIG_FILE", "RINGBOLT_CONFIG_FILE"),
    ] {
        let ended =
            expect_exit(load_with(&["ringbolt"], &[(one, "x"), (other, "y")], Ok("name: z\n")));
        let [notice] = &ended.notices[..] else { panic!("{ended:?}") };
        assert_eq!((ended.code, notice.level), (1, Level::Fatal));
        assert_eq!(notice.message, "conflicting environment variables");
        let error = format!(
            "{one}=\"x\" and {other}=\"y\" both set --{flag}; remove one of them, for \
             example: unset {other}"
        );
        assert_eq!(notice.fields[0].1, error);
    }
}

/// A misspelled key gets a suggestion. A key that resembles no other gets a pointer to `--help`.
#[test]
fn unknown_file_keys_get_hints() {
    let (_, notices) = expect_run(load_file("dta-dir: x\nzzzzzz: 1\n"));
    let line = notices.iter().find(|notice| notice.message.starts_with("unknown keys"));
    let keys = &line.expect("the line is there").fields[0].1;
    assert_eq!(keys[0], "dta-dir (nearest: data-dir)");
    assert_eq!(keys[1], "zzzzzz (known keys are the names of the flags: ringbolt --help)");
}

/// The socket mode is octal in a file too, quoted or not.
#[test]
fn octal_modes_in_a_file() {
    for text in ["unix-socket-mode: 0660\n", "unix-socket-mode: \"0660\"\n"] {
        assert_eq!(expect_run(load_file(text)).0.sockets.unix_mode, 0o660, "{text}");
    }
    let wrong = verify_error(load_file("unix-socket-mode: 0990\n"));
    assert!(wrong.contains("is no octal mode"), "{wrong}");
}

/// Templates often leave values empty, which must select the default as it does in etcd.
#[test]
fn empty_values_are_defaults() {
    let line = ["etcd", "--auto-compaction-retention=", "--log-level="];
    let (config, _) = expect_run(load_args(&line));
    assert_eq!(validate::start(&config), Ok(()));
    let text = "cors: \"\"\ninitial-cluster-state: \"\"\nlog-level: \"\"\n\
                auto-compaction-retention: \"\"\nv2-deprecation: not-yet\n";
    let (config, _) = expect_run(load_file(text));
    assert_eq!(
        (validate::start(&config), config.cluster.initial_cluster_state),
        (Ok(()), "new".into())
    );
    assert_eq!(config.cors, [""; 0]);
}

/// The default Unix socket is omitted if its path would be too long.
#[test]
fn a_long_data_directory_has_no_socket() {
    let long = format!("--data-dir=/{}", "d".repeat(100));
    let (config, notices) = expect_run(load_args(&["ringbolt", &long]));
    assert_eq!(
        url::to_strings(&config.default_keyspace().listen_client_urls),
        ["http://localhost:2379"]
    );
    assert!(notices.iter().any(|notice| notice.message.contains("no Unix socket")));
}

/// A file overrides all flags and variables. Bare durations are nanoseconds, and a number is
/// accepted as a string.
#[test]
fn configuration_file() {
    let text = "name: 5\nheartbeat-interval: 50\ngrpc-keepalive-interval: 5000000000\n\
         listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\nlog-outputs: [stderr]\n\
         feature-gates: InitialCorruptCheck=true\nsocket-options:\n  reuse-port: true\n\
         auto-compaction-retention: 1\nfsync: memory\nnothing-such: 1\n";
    let line = ["etcd", "--config-file", "f", "--name", "ignored"];
    let (config, notices) = expect_run(load_with(&line, &[("ETCD_NAME", "too")], Ok(text)));
    assert_eq!(config.name, "5");
    assert_eq!(config.keepalive.interval, Duration::from_secs(5));
    assert_eq!(config.default_keyspace().listen_client_urls.len(), 2);
    let advertised = url::to_strings(&config.default_keyspace().advertise_client_urls);
    assert_eq!(advertised, ["http://localhost:2379"]);
    assert!(config.sockets.reuse_port);
    assert!(config.feature_gates.is_enabled("InitialCorruptCheck"));
    assert!(notices.iter().any(|notice| notice.message.starts_with("unknown keys")));
    assert!(notices.iter().any(|notice| notice.message.starts_with("loaded server")));
    expect_run(load_file(""));
}

/// Errors in a file produce etcd's messages. Type errors are tested in `yaml::tests`.
#[test]
fn configuration_file_errors() {
    let rows = [
        ("feature-gates: Foo\n", "missing bool value for Foo".to_owned()),
        ("initial-cluster-state: foo\n", "unexpected clusterState \"foo\"".to_owned()),
    ];
    for (text, error) in rows {
        assert_eq!(verify_error(load_file(text)), error);
    }
    let missing = verify_error(load_args(&["etcd", "--config-file", "/nope"]));
    assert_eq!(missing, "open /nope: no such file or directory");
    let broken = verify_error(load_file("a: b: c\n"));
    assert!(broken.starts_with("error converting YAML to JSON: yaml: "), "{broken}");
    let exit = expect_exit(load_file("listen-metrics-urls: foo\n"));
    let line = "unexpected error setting up listen-metrics-urls: \
         URL scheme must be http, https, unix, or unixs: foo\n";
    assert_eq!((exit.code, exit.stderr.as_str(), exit.notices.len()), (1, line, 0));
}

/// Errors that are detected only at startup or bootstrap produce etcd's messages.
#[test]
fn start_errors() {
    let start = |arguments: &[&str]| {
        let (config, _) = expect_run(load_args(&[&["etcd", "--name", "m1"], arguments].concat()));
        let checked = validate::start(&config).and_then(|()| bootstrap(&config, &|_| None));
        // The next step follows a semicolon.
        checked.map_err(|error| error.split("; ").next().unwrap_or_default().to_owned())
    };
    let err = |text: &str| Err(text.to_owned());
    assert_eq!(start(&[]), Ok(()));
    assert_eq!(
        start(&["--initial-cluster", "m2=http://localhost:2380"]),
        err("couldn't find local name \"m1\" in the initial cluster configuration")
    );
    assert_eq!(
        start(&["--initial-cluster", "m1"]),
        err("error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ")
    );
    assert_eq!(
        start(&["--initial-cluster", "m2=http://localhost:2380,m1=http://localhost:2380"]),
        err("initial cluster m1=http://localhost:2380,m2=http://localhost:2380 has duplicate url")
    );
    assert_eq!(
        start(&["--initial-cluster", "m1=http://a:1"]),
        err("--initial-cluster has m1=http://a:1 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380 \
             (resolved urls: \"http://localhost:2380\" != \"http://a:1\")")
    );
    assert_eq!(
        start(&["--auto-compaction-retention", "foo"]),
        err("error parsing CompactionRetention: time: invalid duration \"foo\"")
    );
    let suites = "TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256";
    assert_eq!(start(&["--cipher-suites", suites]), Ok(()));
    let unknown = err("unexpected TLS cipher suite \"foo\"");
    assert_eq!(start(&["--cipher-suites", &format!("{suites},foo")]), unknown);
    assert_eq!(start(&["--initial-cluster", "m1=http://localhost:2380,m2=http://a:2"]), Ok(()));
}

/// Covers what install guides, templates and systemd drop-ins produce: explicit defaults, numbers
/// with an exponent, repeated keys and flags, and empty values.
#[test]
fn configurations_that_etcd_accepts_are_accepted() {
    let named = ["etcd", "--name=n1", "--initial-cluster=default=http://localhost:2380"];
    let (config, _) = expect_run(load_args(&named));
    assert_eq!(config.cluster.initial_cluster, "n1=http://localhost:2380");
    let (nameless, _) = expect_run(load_args(&["etcd", "--name="]));
    let refused = bootstrap(&nameless, &|_| None).expect_err("no member has that name");
    assert!(refused.starts_with("couldn't find local name \"\""), "{refused}");

    let (config, _) = expect_run(load_file(
        "quota-backend-bytes: 1\nquota-backend-bytes: 4.294967296e+09\n\
         watch-progress-notify-interval: 5e+09\nlog-format: \"\"\n",
    ));
    assert_eq!(config.default_keyspace().quota_bytes, Some(4 << 30));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    let half = verify_error(load_file("quota-backend-bytes: 1.5\n"));
    assert!(half.contains("cannot unmarshal number 1.5"), "{half}");

    let checkpoints = ["LeaseCheckpoint", "LeaseCheckpointPersist"];
    let gates = checkpoints.map(|gate| format!("--feature-gates={gate}=true"));
    let (config, _) = expect_run(load_args(&["etcd", &gates[0], &gates[1]]));
    assert!(checkpoints.iter().all(|gate| config.feature_gates.is_enabled(gate)));

    let (config, _) =
        expect_run(load_args(&["etcd", "--warning-unary-request-duration=0s", "--log-format="]));
    assert_eq!(config.warning_unary_request_duration, Duration::from_millis(300));
    let (config, _) = expect_run(load_args(&["etcd", "--auth-token-ttl=0"]));
    assert_eq!(config.auth_token_ttl, Duration::from_secs(300));
    expect_run(load_args(&["etcd", "--enable-log-rotation", "--log-outputs=systemd/journal"]));
}

/// The peer URLs of the initial cluster are compared with the advertised ones by resolved address.
/// As in etcd, `localhost` is not resolved.
#[test]
fn peer_urls_are_compared_after_resolution() {
    let resolve = |host: &str| (host == "node-1").then_some("10.0.0.1".parse().expect("an IP"));
    let start = |listed: &str, advertised: &str| {
        let listed = format!("m1={listed}");
        let line = ["--initial-cluster", &listed, "--initial-advertise-peer-urls", advertised];
        let (config, _) = expect_run(load_args(&[&["etcd", "--name", "m1"], &line[..]].concat()));
        bootstrap(&config, &resolve)
    };
    assert_eq!(start("http://[2001:DB8:0::1]:2380", "http://[2001:db8::1]:2380"), Ok(()));
    assert_eq!(start("http://node-1:2380", "http://10.0.0.1:2380"), Ok(()));
    let error = "--initial-cluster has m1=http://node-1:2380 but missing from \
         --initial-advertise-peer-urls=http://10.0.0.2:2380 \
         (resolved urls: \"http://10.0.0.2:2380\" != \"http://10.0.0.1:2380\"); \
         list the URLs of --initial-advertise-peer-urls once each in --initial-cluster";
    assert_eq!(start("http://node-1:2380", "http://10.0.0.2:2380"), Err(error.to_owned()));
    assert!(start("http://localhost:2380", "http://127.0.0.1:2380").is_err());
}

/// `--keyspace` is parsed, and invalid or conflicting keyspaces are rejected.
#[test]
fn keyspaces() {
    let events = "events,listen-client-urls=http://127.0.0.1:1,unix://e.sock,fsync=memory";
    let leases = "leases,listen-client-urls=unix://@l,data-dir=/l,quota-backend-bytes=5";
    let (config, _) = expect_run(load_args(&[
        "ringbolt",
        "--data-dir=d",
        "--keyspace",
        events,
        "--keyspace",
        leases,
    ]));
    assert_eq!(config.keyspaces.len(), 3);
    assert_eq!(config.keyspaces[1].directory, Path::new("d/member/keyspaces/events"));
    let urls = url::to_strings(&config.keyspaces[1].listen_client_urls);
    assert_eq!(urls, ["http://127.0.0.1:1", "unix://e.sock"]);
    assert_eq!(config.keyspaces[1].fsync, Fsync::Memory);
    assert_eq!(config.keyspaces[2].directory, Path::new("/l"));
    assert_eq!(config.keyspaces[2].quota_bytes, Some(5));
    let rows = [
        ("default,listen-client-urls=unix://x", "the default keyspace is configured"),
        ("a", "listen-client-urls is required"),
        ("a,listen-client-urls=http://localhost:2379", "is used by default"),
        ("a,listen-client-urls=http://0.0.0.0:2379", "is used by default"),
        ("a,listen-client-urls=http://127.0.0.1:2380", "is used by --listen-peer-urls"),
        ("a,listen-client-urls=unix://./default.ringbolt/client.sock", "is used by default"),
        ("a,fsnc=safe", "did you mean fsync?"),
        ("a,nonsense=1", "a keyspace has listen-client-urls, advertise-client-urls, fsync, data"),
        ("a,advertise-client-urls=http://:1", "unexpected empty host"),
        ("a,fsync=safe,fsync=memory", "fsync is given twice"),
        ("../a,listen-client-urls=unix://x", "a name is"),
    ];
    for (text, part) in rows {
        let error = verify_error(load_args(&["ringbolt", "--keyspace", text]));
        assert!(error.contains(part), "{error}");
    }
    let error = verify_error(load_args(&["ringbolt", "--unsafe-no-fsync", "--fsync=memory"]));
    assert!(error.contains("contradicts"), "{error}");
}

/// A keyspace must not advertise `0.0.0.0`: clients that sync their endpoints from the member list
/// would connect to their own machine.
#[test]
fn extra_keyspace_advertises_a_reachable_address() {
    let advertised = |listens: &str| {
        let text = format!("events,listen-client-urls={listens}");
        let (config, _) = expect_run(load_args(&["ringbolt", "--keyspace", &text]));
        url::to_strings(&config.keyspaces[1].advertise_client_urls)
    };
    let both = advertised("http://0.0.0.0:2479,unix://e.sock");
    assert_eq!(both, ["http://192.0.2.7:2479", "unix://e.sock"]);
    assert_eq!(advertised("http://[::]:2479"), ["http://192.0.2.7:2479"]);
    assert_eq!(advertised("http://127.0.0.1:2479"), ["http://127.0.0.1:2479"]);
    let explicit = "http://0.0.0.0:2479,advertise-client-urls=http://a:1,http://b:2,fsync=memory";
    assert_eq!(advertised(explicit), ["http://a:1", "http://b:2"]);
}

/// `--version` prints etcd's four lines, plus one as `ringbolt`. `--help` lists every flag.
#[test]
fn versions_and_help() {
    let etcd = expect_exit(load_args(&["etcd", "--version"]));
    assert_eq!((etcd.code, etcd.stdout.lines().count()), (0, 4));
    assert!(etcd.stdout.starts_with("etcd Version: 3.7.3\nGit SHA: "));
    let ours = expect_exit(load_args(&["ringbolt", "-version"]));
    assert!(ours.stdout.starts_with("ringbolt Version: "));
    assert!(ours.stdout.ends_with(&etcd.stdout));
    let help = expect_exit(load_args(&["etcd", "-h"]));
    assert_eq!(help.code, 0);
    assert!(help.stderr.starts_with("Usage:"));
    for flag in table::flags() {
        assert!(help.stdout.contains(&format!(" --{}", flag.name)), "{}", flag.name);
    }
}

/// Symlinks and `..` must not let two keyspaces share a directory and serve each other's data.
#[test]
fn keyspaces_share_no_directory_under_another_name() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let base = directory.path();
    std::fs::create_dir_all(base.join("x")).expect("a directory");
    std::os::unix::fs::symlink("x", base.join("y")).expect("a link");
    let rejection = |data: &str, first: &str, second: &str| {
        let text = |name: &str, directory: &str| {
            let path = base.join(directory);
            format!("{name},listen-client-urls=unix://@{name},data-dir={}", path.display())
        };
        let data = base.join(data).display().to_string();
        let (one, two) = (text("one", first), text("two", second));
        let line = ["ringbolt", "--data-dir", &data, "--keyspace", &one, "--keyspace", &two];
        verify_error(load_args(&line))
    };
    for second in ["x", "y", "./x/../x", "y/../y", "x/inside", "y/inside"] {
        let error = rejection("data", "x", second);
        assert!(error.contains("--keyspace two:") && error.contains("belongs to one"), "{error}");
    }
    let error = rejection("data", "data", "y");
    assert!(error.contains("--keyspace one:") && error.contains("belongs to default"), "{error}");
}
