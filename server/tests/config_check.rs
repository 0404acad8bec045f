//! `ringbolt config check`, on the built binary.

use std::fs;

use crate::support::Harness;

/// The exit code, and the standard output and error with each run of spaces as one.
fn check(harness: &Harness, flags: &str, variables: &[(&str, &str)]) -> (i32, String, String) {
    let mut command = harness.program();
    command.args(["config", "check"]).args(flags.split_whitespace()).envs(variables.to_vec());
    let output = command.output().expect("the program starts");
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| {
        let text = String::from_utf8(bytes).expect("text");
        text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    });
    (output.status.code().expect("an exit code"), stdout, stderr)
}

/// Writes `NAME.crt` and `NAME.key`, valid until the start of `year`.
fn write_pair(harness: &Harness, name: &str, year: i32) {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).expect("a name");
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let certificate = params.self_signed(&key).expect("a certificate");
    for (suffix, text) in [("crt", certificate.pem()), ("key", key.serialize_pem())] {
        fs::write(harness.path.join(format!("{name}.{suffix}")), text).expect("a file");
    }
}

/// The report has each setting's source, the certificates and the warnings, but no secret and no
/// control character. Nothing is written, not even the log or the files of auto-TLS.
#[test]
fn a_valid_configuration_is_reported() {
    let harness = Harness::new("check-valid");
    write_pair(&harness, "old", 2001);
    let before = harness.tree();
    let flags = "--name=m --listen-client-http-urls=unixs://h --cert-file=old.crt \
        --key-file=old.key --listen-peer-urls=unixs://p --peer-auto-tls --log-outputs=log \
        --max-wals=9 --discovery-user=u:hunter2 --initial-cluster-token=\x1b[2J";
    let variables = [("ETCD_MAX_TXN_OPS", "5"), ("ETCD_DISCOVERY_PASSWORD", "hunter2")];
    let (code, report, errors) = check(&harness, flags, &variables);
    assert_eq!((code, errors.as_str()), (0, ""), "{report}");
    for text in [
        " data-dir m.ringbolt\n",
        " name flag m\n",
        " max-txn-ops variable 5\n",
        " max-wals flag 9 (no effect)\n",
        " discovery-user flag u:<hidden>",
        " cert-file expires 2001-01-01T00:00:00Z old.crt CN=",
        " certificate has expired (flag: --cert-file; ",
        " flag has no effect in this server (flag: --max-wals; ",
        "\nThe configuration is valid.\n",
    ] {
        assert!(report.contains(text), "{text}: {report}");
    }
    assert!(!report.contains("hunter2") && !report.contains('\x1b'), "{report}");
    assert_eq!(harness.tree(), before);
}

/// The file of a running server can be checked. With data, a wrong initial cluster is no error.
#[test]
fn a_running_server_is_not_disturbed() {
    let harness = Harness::new("check-running");
    let file = "data-dir: data\nlisten-client-urls: unix://c.sock\ninitial-cluster: x=unix://p\n";
    fs::write(harness.path.join("f.yml"), file).unwrap();
    let (code, _, error) = check(&harness, "--config-file=f.yml", &[]);
    assert!(code == 1 && error.contains("couldn't find local name"), "{error}");
    let server = harness.start(&[]);
    let (code, report, error) = check(&harness, "", &[("ETCD_CONFIG_FILE", "f.yml")]);
    assert!(code == 0 && report.contains(" data-dir file data\n"), "{report}{error}");
    server.put("still", "serving");
}

/// What a start could not bind here is only a warning, because the file may be for another machine.
#[test]
fn listeners_that_cannot_be_bound_here_get_a_warning() {
    let harness = Harness::new("check-listeners");
    fs::write(harness.path.join("taken"), "").unwrap();
    let binds_anything = fs::read_to_string("/proc/sys/net/ipv4/ip_nonlocal_bind");
    let binds_anything = binds_anything.is_ok_and(|it| it.trim() == "1");
    for (url, warning) in [
        ("http://192.0.2.77:2381", (!binds_anything).then_some("cannot listen on the address")),
        ("unix://taken", Some("taken by another kind of file")),
        ("unix://none/m.sock", Some("directory of a socket does not exist")),
        ("http://127.0.0.2:2381", None),
        ("http://0.0.0.0:2381", None),
    ] {
        let (code, report, error) = check(&harness, &format!("--listen-metrics-urls={url}"), &[]);
        let line = report.lines().find(|line| line.ends_with(&format!("(url: {url})")));
        assert_eq!((code, line.is_some()), (0, warning.is_some()), "{report}{error}");
        assert!(line.zip(warning).is_none_or(|(line, text)| line.contains(text)), "{report}");
    }
}

/// Clients can notice the lack of this gate, so it is not listed among the harmless ones.
#[test]
fn lease_checkpoints_get_a_warning_of_their_own() {
    let harness = Harness::new("check-gates");
    let flags = "--feature-gates=LeaseCheckpoint=true,InitialCorruptCheck=true";
    let (_, report, _) = check(&harness, flags, &[]);
    assert!(report.contains("leases can expire later than in etcd"), "{report}");
    assert!(report.contains("gates: InitialCorruptCheck; "), "{report}");
}

/// Each failure is one plain line on standard error, with the exit code of the start.
#[test]
fn errors_are_one_line() {
    let harness = Harness::new("check-invalid");
    write_pair(&harness, "a", 2100);
    write_pair(&harness, "b", 2100);
    harness.shell("mkdir -p etcd/member && touch etcd/member/db");
    let long = format!("--listen-metrics-urls=unix://{}", "x".repeat(108));
    let mismatch = "--listen-metrics-urls=unixs://m --cert-file=a.crt --key-file=b.key";
    for (flags, code, text) in [
        ("--nane=a", 2, "not defined: -nane; did you mean --name?"),
        ("--log-level=loud", 2, "check: unrecognized level"),
        ("--heartbeat-interval=0", 1, "check: --heartbeat-interval must be >0"),
        ("--config-file=none", 1, "open none: no such file"),
        ("--auth-token=magic", 1, "invalid auth options"),
        (mismatch, 1, "b.key"),
        ("--unix-allow=user=no.such.user", 1, "there is no such name"),
        ("--listen-metrics-urls=http://0.0.0.0:2379", 1, "listen on the same address"),
        ("--listen-metrics-urls=http://0.0.0.0:70000", 1, "invalid port"),
        (&long, 1, "at most 107 bytes"),
        ("--log-outputs=none/log", 1, "no such file or directory"),
        ("--data-dir=etcd", 1, "belongs to etcd"),
        ("--wal-dir=a.crt/wal", 1, "not a directory"),
    ] {
        let (found, report, error) = check(&harness, flags, &[]);
        assert!(found == code && error.contains(text), "{flags}: {found} {error}");
        assert!(error.lines().count() == 1 && !report.contains("is valid"), "{error}");
    }
    let (code, _, error) = check(&harness, "--name=a", &[("ETCD_NAME", "b")]);
    assert!(code == 1 && error.contains("environment-variable: ETCD_NAME"), "{error}");
}

/// v2 discovery is refused only while the member has no data, by the check and by the start.
#[test]
fn a_start_line_of_an_older_etcd_is_taken() {
    let harness = Harness::new("check-removed");
    let line = "--discovery=https://d.invalid/1 --experimental-max-learners=2 --enable-v2=false";
    let (flags, checked) = (line.split(' ').collect::<Vec<_>>(), format!("--data-dir=data {line}"));
    let (code, _, errors) = check(&harness, &checked, &[]);
    assert!(code == 1 && errors.contains("v2 discovery"), "{errors}");
    assert!(harness.fail(&flags).to_string().contains("v2 discovery"));
    harness.start(&[]).put("key", "value");
    let (code, report, _) = check(&harness, &checked, &[]);
    assert!(code == 0 && report.contains(" max-learners flag 2\n"), "{report}");
    assert!(harness.start(&flags).holds("key", "value"));
}

/// A password in a URL is in no line of a start, a check or a refusal, and on no open route.
#[test]
fn no_output_has_the_password_of_a_url() {
    use std::io::{Read, Write};
    const PEER: &str = "http://u:hunter2@127.0.0.1:1";
    let harness = Harness::new("url-password");
    let urls = [
        "--advertise-client-urls=http://u:hunter2@127.0.0.1:2".to_owned(),
        format!("--initial-advertise-peer-urls={PEER}"),
        format!("--initial-cluster=default={PEER}"),
        "--listen-metrics-urls=http://u:hunter2@127.0.0.1:0".to_owned(),
        "--log-outputs=stderr,log".to_owned(),
    ];
    let mut server = harness.start(&urls.each_ref().map(String::as_str));
    let mut outputs = Vec::new();
    for (socket, path) in [("c.sock", "/debug/vars"), ("p.sock", "/members")] {
        server.select_socket(socket);
        let (mut socket, mut text) = (server.connect(), String::new());
        socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
        socket.read_to_string(&mut text).unwrap();
        outputs.push(text);
    }
    server.terminate();
    outputs.push(harness.read("log"));
    let check = format!("config check {}", urls.join(" "));
    let mismatch = format!("--data-dir=other --initial-cluster=default={PEER}");
    for line in [&check, &mismatch, PEER, &format!("snapshot {PEER}"), &format!("convert {PEER}")] {
        let output = harness.program().args(line.split(' ')).output().unwrap();
        outputs.push(String::from_utf8([output.stdout, output.stderr].concat()).unwrap());
    }
    for text in outputs {
        assert!(!text.contains("hunter2") && text.contains("u:<hidden>@"), "{text}");
    }
}

#[test]
fn only_our_own_flags_take_the_durations_of_the_tools() {
    let harness = Harness::new("check-durations");
    let (_, report, _) = check(&harness, "--flush-interval=2sec --spin-us=1ms", &[]);
    assert!(report.contains("interval flag 2s") && report.contains("us flag 1000"), "{report}");
    assert_eq!(check(&harness, "--grpc-keepalive-interval=2sec", &[]).0, 2);
}

#[test]
fn a_file_needs_no_flag() {
    let harness = Harness::new("check-bare-file");
    fs::write(harness.path.join("a.yaml"), "flush-interval: 2 seconds").expect("a file");
    let (code, report, _) = check(&harness, "a.yaml", &[]);
    assert!(code == 0 && report.contains(" flush-interval file 2s"), "{report}");
    assert_eq!(["b.yaml", "a.yaml b.yaml"].map(|line| check(&harness, line, &[]).0), [1, 1]);
    assert_eq!(check(&harness, "b.yaml --config-file a.yaml", &[]).0, 2);
}
