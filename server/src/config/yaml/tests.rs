//! Tests of realistic configuration files and the exact values that they produce.

use std::path::Path;
use std::time::Duration;

use serde_json::json;

use crate::config::notice::Level;
use crate::config::tests::{expect_run, load_args, load_with, verify_error};
use crate::config::{Config, Input, Outcome, load};

/// Loads `text` as if the data directories in `stores` held existing stores.
fn load_with_stores(text: &str, stores: &[&str]) -> Outcome {
    let read_file = |path: &Path| match path.to_str() {
        Some("f") => Ok(text.to_owned()),
        _ if stores.iter().any(|store| path.starts_with(store)) => Ok(String::new()),
        _ => Err("no such file or directory".to_owned()),
    };
    let arguments = ["etcd".to_owned(), "--config-file=f".to_owned()];
    load(&Input {
        arguments: &arguments,
        environment: &[],
        read_file: &read_file,
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    })
}

fn config(text: &str) -> Config {
    expect_run(load_with_stores(text, &[])).0
}

fn error(text: &str) -> String {
    verify_error(load_with_stores(text, &[]))
}

/// Returns the first field of each warning whose message contains `part`.
fn warned(outcome: Outcome, part: &str) -> Vec<serde_json::Value> {
    let warnings = expect_run(outcome).1.into_iter().filter(|notice| notice.level == Level::Warn);
    let matching = warnings.filter(|notice| notice.message.contains(part));
    matching.map(|notice| notice.fields[0].1.clone()).collect()
}

/// A string that looks like a number, a boolean or a date is preserved, also in lists and sections.
#[test]
fn strings_are_taken_as_typed() {
    let numbers = ["3.10", "0x10", "1e3", "007", "0o17", "1_000", "+5", "1.0", ".5", ".inf", "-0"];
    let others = ["no", "on", "Y", "True", ".NaN", "2026-01-02", "1:30", "99999999999999999999999"];
    for typed in numbers.into_iter().chain(others) {
        let config = config(&format!(
            "name: &n {typed}\ndata-dir: {typed}\ninitial-cluster-token: *n\n\
             log-outputs: [{typed}]\ncipher-suites:\n- {typed}\n"
        ));
        assert_eq!((config.name.as_str(), config.data_dir.to_str()), (typed, Some(typed)));
        assert_eq!(config.cluster.initial_cluster_token, typed);
        assert_eq!([config.log.outputs, config.security.cipher_suites], [[typed], [typed]]);
        let nested = format!("discovery-config:\n  client:\n    auth:\n      password: {typed}\n");
        let settings = super::parse(&nested, &|_| false, &mut Vec::new()).expect("a good file");
        assert_eq!(settings.text("discovery-password"), typed);
    }
    let float = config("auto-compaction-mode: revision\nauto-compaction-retention: 1e+03");
    assert_eq!(float.default_keyspace().auto_compaction.parse().map(|it| it.amount()), Ok(1000));
}

/// Null selects the default, as in etcd. It produces a warning where it may have been meant as
/// text.
#[test]
fn null_leaves_the_default() {
    for (value, warnings) in [("", 0), (" # none", 0), (" ~", 1), (" null", 1)] {
        let text = format!("data-dir:{value}\nsocket-options:\nheartbeat-interval: ~\n");
        assert_eq!(config(&text).data_dir, Path::new("default.etcd"));
        assert_eq!(warned(load_with_stores(&text, &[]), "null"), vec![json!("data-dir"); warnings]);
    }
    assert_eq!(config("data-dir: '~'").data_dir, Path::new("~"));
    assert!(error("log-outputs: [~]").contains("log-outputs has an entry without a value"));
}

/// A store that an earlier release created under a normalized name is not silently abandoned.
#[test]
fn a_store_under_the_normalized_name_is_not_abandoned() {
    let message = verify_error(load_with_stores("data-dir: 3.10", &["3.1"]));
    assert!(message.contains("write `data-dir: \"3.1\"` to keep that data"), "{message}");
    let message = verify_error(load_with_stores("name: 007", &["7.etcd"]));
    assert!(message.contains("write `name: \"7\"` to keep that data"), "{message}");
    for (typed, read) in [("1234e56", "1.234e+59"), ("1e17", "1e+17"), ("1e3", "1000")] {
        let message = verify_error(load_with_stores(&format!("data-dir: {typed}"), &[read]));
        assert!(message.contains(&format!("write `data-dir: \"{read}\"`")), "{message}");
    }
    for key in ["Data-Dir", "Name"] {
        let message = verify_error(load_with_stores(&format!("{key}: d"), &["default.etcd"]));
        assert!(message.contains(&format!("an earlier release ignored `{key}`")), "{message}");
    }
    for (text, stores) in [("data-dir: '3.10'", &["3.1"][..]), ("data-dir: 3.10", &["3.1", "3.10"])]
    {
        assert_eq!(expect_run(load_with_stores(text, stores)).0.data_dir, Path::new("3.10"));
    }
}

/// A mode is octal in every spelling and source, and may grant nothing that the owner lacks.
#[test]
fn socket_modes() {
    let sources = |mode: &str| {
        [
            load_with_stores(&format!("unix-socket-mode: {mode}"), &[]),
            load_with_stores(&format!("unix-socket-mode: \"{mode}\""), &[]),
            load_args(&["ringbolt", "--unix-socket-mode", mode]),
            load_with(&["ringbolt"], &[("RINGBOLT_UNIX_SOCKET_MODE", mode)], Err("none")),
        ]
    };
    for (text, mode) in [("0660", 0o660), ("660", 0o660), ("0o660", 0o660), ("0666", 0o666)] {
        assert_eq!(sources(text).map(|outcome| expect_run(outcome).0.sockets.unix_mode), [mode; 4]);
    }
    let rows = [
        ("432", "octal 0432, which gives others a permission that the owner lacks; write 0600"),
        ("0o460", "gives the group a permission"),
        ("66", "octal 0066"),
        ("0x1b0", "is no octal mode"),
        ("6.6e2", "is no octal mode"),
    ];
    for (text, part) in rows {
        for message in sources(text).map(verify_error) {
            assert!(message.contains(part), "{message}");
        }
    }
}

/// Suffixes are converted to each key's unit. Bare numbers mean the same as in etcd.
#[test]
fn numbers_and_units() {
    let with_units = config(
        "quota-backend-bytes: 8GB\nmax-request-bytes: '1.5 MiB'\nmemory-budget: 1Gi\n\
         flush-interval: 250ms\ngrpc-keepalive-interval: \"1h30m\"\nheartbeat-interval: 0.2s\n\
         election-timeout: 2s\nauth-token-ttl: 10m\nspin-us: 1ms\n\
         keyspace: ['a,listen-client-urls=unix://a,quota-backend-bytes=8GiB']\n",
    );
    let bare = config(
        "quota-backend-bytes: 8e9\nmax-request-bytes: 0x180000\nmemory-budget: 1_073_741_824\n\
         flush-interval: 250000000\ngrpc-keepalive-interval: 5.4e+12\nheartbeat-interval: 200\n\
         election-timeout: +2000\nauth-token-ttl: 600\nspin-us: 1000\n\
         keyspace: ['a,listen-client-urls=unix://a,quota-backend-bytes=8589934592']\n",
    );
    // Leave the raw settings out of the comparison, because they keep `keyspace` as it was typed.
    let with_units = Config { settings: bare.settings.clone(), ..with_units };
    assert_eq!(format!("{with_units:?}"), format!("{bare:?}"));
    assert_eq!(bare.default_keyspace().quota_bytes, Some(8_000_000_000));
    assert_eq!(bare.flush_interval, Duration::from_millis(250));
    assert_eq!(config("max-txn-ops: 0100").limits.max_txn_ops, 64);
    assert_eq!(warned(load_with_stores("max-txn-ops: 0100", &[]), "octal"), ["max-txn-ops"]);
}

/// Equivalent YAML and JSON notations produce the same settings.
#[test]
fn layouts() {
    let plain = "name: a\nsocket-options:\n  reuse-port: true\n";
    let expected = format!("{:?}", config(plain));
    let layouts = [
        "name: a\r\nsocket-options:\r\n  reuse-port: yes\r\n",
        "\u{feff}name:\ta\t# tabs\nsocket-options: {reuse-port: On}",
        "name: 'a'#é\nsocket-options: {reuse-port: true}#tight\n",
        "Name: a\nSOCKET-OPTIONS:\n  Reuse-Port: true\n",
        "name: a\nNAME: b\nsocket-options: {reuse-port: true}\n",
        "name: b\nname: a\nsocket-options: {reuse-port: true}\n",
        "%YAML 1.1\n---\nname: a\nsocket-options: {reuse-port: true}\n...\n",
        "---\nname: a\nsocket-options: {reuse-port: true}\n---\nname: b\n",
        "x: &x {name: b, socket-options: {reuse-port: true}}\n<<: *x\nname: a\n",
        "x: &x {name: a}\ny: &y {name: b, socket-options: {reuse-port: y}}\n<<: [*x, *y]\n",
        "name: !!binary YQ==\nsocket-options: {reuse-port: !!bool 'true'}\n",
        "name: >-\n  a\nsocket-options: {reuse-port: true}\n",
        "{\n\t\"name\": \"a\",\n\t\"socket-options\": {\"reuse-port\": true}\n}\n",
    ];
    for text in layouts {
        assert_eq!(format!("{:?}", config(text)), expected, "{text}");
    }
}

/// Every ignored part of a file produces a warning that names it.
#[test]
fn ignored_parts_are_named() {
    let warnings = |text, part| warned(load_with_stores(text, &[]), part);
    assert_eq!(warnings("name: a\nname: b\n", "repeated"), [json!(["name (line 2 counts)"])]);
    assert_eq!(warnings("name: a\nName: b\n", "repeated"), [json!(["name (line 1 counts)"])]);
    assert_eq!(warnings("name: a\n---\nname: b\n", "first YAML document"), [3]);
    assert!(warnings("---\nname: a\n---\n", "first YAML document").is_empty());
    let hint = "(write client-cert-auth on an indented line below client-transport-security)";
    for key in ["client-cert-auth", "client-transport-security.client-cert-auth"] {
        let unknown = warned(load_with_stores(&format!("{key}: false"), &[]), "unknown keys");
        assert_eq!(unknown, [json!([format!("{key} {hint}")])]);
    }
    let restricted = config("Client-Transport-Security:\n  Client-Cert-Auth: true\n");
    assert!(restricted.security.client.client_cert_auth);
}

/// A type error starts with Go's message and adds the line, the key, the value found and advice.
#[test]
fn type_errors() {
    let head = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
    let millis = "a whole number of milliseconds, or a duration with a unit, as 5s or 1h30m";
    let nanos = &millis.replace("milli", "nano");
    let string = "one string, in quotes if it starts with [ or {";
    let list = "a list of strings, as [\"first\", \"second\"]";
    let unquoted = "the number without quotes";
    let rows = [
        ("heartbeat-interval", "x", "string", "uint", "`x`", millis),
        ("heartbeat-interval", "-1", "number -1", "uint", "`-1`", millis),
        ("heartbeat-interval", "1.5ms", "string", "uint", "`1.5ms`", millis),
        ("max-txn-ops", "'5'", "string", "uint", "the quoted string `5`", unquoted),
        ("name", "[5]", "array", "string", "a list", string),
        ("grpc-keepalive-interval", "5x", "string", "time.Duration", "`5x`", nanos),
        ("quota-backend-bytes", "8 gigs", "string", "int", "`8 gigs`", crate::config::size::FORMS),
        ("log-outputs", "x", "string", "[]string", "`x`", list),
    ];
    for (key, value, go_value, go_type, found, advice) in rows {
        let expected = format!(
            "{head} {go_value} into Go struct field .{key} of type {go_type}; \
             line 2: {key} has {found}; write {advice}"
        );
        assert_eq!(error(&format!("# comment\n{key}: {value}\n")), expected);
    }
    let rows = [
        (
            "socket-options:\n  reuse-port: 5\n",
            "number into Go struct field .socket-options.reuse-port of type bool; \
             line 2: socket-options.reuse-port has `5`; write true or false, without quotes",
        ),
        (
            "client-transport-security: 5\n",
            "number into Go struct field .client-transport-security of type \
             embed.securityConfig; line 1: client-transport-security has `5`; write its keys on \
             indented lines below it",
        ),
        (
            "name=a\n",
            "string into Go value of type embed.configYAML; line 1: the file has `name=a`; write \
             one `key: value` on each line, with a space after the colon",
        ),
    ];
    for (text, rest) in rows {
        assert_eq!(error(text), format!("{head} {rest}"));
    }
}

/// Invalid YAML and excessive alias expansion are rejected with a line number.
#[test]
fn malformed_files() {
    let keys: String = (0..1000).map(|index| format!("key{index}: 1, ")).collect();
    let merges = format!("a: &a {{{keys}}}\nb: [{}]", "{<<: *a}, ".repeat(1000));
    let rows = [
        ("name: a\n\0data-dir: b", "line 2: control characters are not allowed"),
        ("a: 1\nname: {{ name }}", "line 2: invalid map key"),
        ("a: &a [*a]", "line 1: an anchor's value contains itself"),
        ("<<: 5", "line 1: << takes a mapping"),
        ("socket-options:\n\treuse-port: true", "line 2: "),
        (&merges, "line 2: excessive aliasing"),
    ];
    for (text, start) in rows {
        let error = error(text);
        assert!(
            error.starts_with(&format!("error converting YAML to JSON: yaml: {start}")),
            "{error}"
        );
    }
}

/// Settings that etcd accepts and that are ignored or capped here produce one warning each.
#[test]
fn settings_without_effect_do_not_stop_the_start() {
    let tracing = "enable-pprof: true\ndistributed-tracing-address: 127.0.0.1:1\n";
    assert_eq!(
        warned(load_with_stores(tracing, &[]), "no effect"),
        ["--enable-pprof", "--distributed-tracing-address"]
    );
    let srv = load_with_stores("discovery-srv-name: x", &[]);
    assert_eq!(warned(srv, "no effect"), ["--discovery-srv-name"]);
    assert_eq!(
        warned(load_args(&["etcd", "--host-whitelist="]), "every host"),
        ["--host-whitelist"]
    );
    let large = "max-request-bytes: 1GiB";
    assert_eq!(warned(load_with_stores(large, &[]), "above this server's limit"), [1 << 30]);
    assert_eq!(config(large).limits.max_request_bytes, 256 << 20);
    assert_eq!(config("log-level: dpanic").log.level, Level::Panic);
}
