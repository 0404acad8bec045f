//! Each test writes files as people save them, and checks what Ringbolt would be started with.

use super::*;

/// Reads files of these names and contents, all of which are given with `--settings`.
fn read(files: &[(&str, &str)]) -> Result<StartLine, String> {
    read_some(files, files.len())
}

/// Only the first `given` files are named on the command line. `{}` is their folder.
fn read_some(files: &[(&str, &str)], given: usize) -> Result<StartLine, String> {
    let folder = tempfile::tempdir().unwrap();
    let write = |(name, text): &(&str, &str)| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text.replace("{}", folder.path().to_str().unwrap())).unwrap();
        path
    };
    StartLine::read(&Vec::from_iter(files.iter().map(write))[..given])
}

fn as_on_windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

const POD: &str = "\
apiVersion: v1
kind: Service
---
apiVersion: apps/v1
kind: StatefulSet
spec:
  template:
    spec:
      containers:
      - {name: backup, image: x/etcd-backup, args: [--every=1h]}
      - name: store
        command: [/usr/local/bin/etcd, --name, $(POD)]
        args:
        - --max-wals
        - 7
        - --data-dir=$(ROOT)/$$(ROOT)
        env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: ROOT, value: /data}
        - {name: ETCD_WAL_DIR, value: $(ROOT)/wal}
        - {name: ETCD_QUOTA_BACKEND_BYTES, valueFrom: {configMapKeyRef: {name: a, key: b}}}
        volumeMounts:
        - {name: disk, mountPath: /data, subPath: a}
        - {name: log, mountPath: /data/wal}
        resources: {limits: {memory: 512Mi}}
        startupProbe: {failureThreshold: 24, initialDelaySeconds: 10}
      volumes: [{name: log, hostPath: {path: /fast}}, {name: disk, hostPath: {path: /mnt}}]
";

#[test]
fn a_manifest_gives_the_command_the_variables_and_the_limits() {
    for text in [POD.to_owned(), as_on_windows(POD)] {
        let line = read(&[("etcd.yaml", &text)]).unwrap();
        assert_eq!(line.flags, ["--name", UNKNOWN, "--max-wals", "7", "--data-dir=/data/$(ROOT)"]);
        assert_eq!(line.environment["ETCD_WAL_DIR"], "/data/wal");
        for (path, host) in [("/data/x", "/mnt/a/x"), ("/data/wal", "/fast"), ("/dat", "/dat")] {
            assert_eq!(line.on_host(Path::new(path)).to_str(), Some(host));
        }
        assert_eq!((line.memory_limit_bytes, line.startup_s), (Some(512 << 20), Some(250.0)));
        assert!(matches!(&line.gaps[..], [gap] if gap.starts_with("ETCD_QUOTA_BACKEND_BYTES ")));
        assert_eq!(line.review().unwrap().refusal, None);
    }
}

#[test]
fn etcd_is_found_behind_scripts_and_entry_points() {
    let flags = |container: &str| {
        let text = format!("kind: Pod\nspec:\n  containers:\n  - name: etcd\n    {container}\n");
        read(&[("pod", &text)]).map(|line| line.flags.join(" "))
    };
    assert_eq!(flags("args: [--name=a]").unwrap(), "--name=a");
    let script = "command: [sh, -ec]\n    args:\n    - |\n      chown -R etcd /var/lib/etcd\n      \
                  cd /; exec etcd --name $(hostname -s) \\\n        \
                  --max-wals=${WALS:-3} >log 2>&1";
    assert_eq!(flags(script).unwrap(), format!("--name {UNKNOWN} --max-wals=3"));
    assert!(flags("command: [/scripts/start.sh]").unwrap_err().contains("does not run etcd"));
}

const UNIT: &str = "\
[Unit]
Description=etcd
[Service]
Environment=ETCD_NAME=%H \"ETCD_DATA_DIR=/var/lib/my etcd\"
Environment=MORE=--unused
EnvironmentFile=-{}/etcd.env
MemoryMax=2G
ExecStart=-/usr/bin/etcd \\
# --debug \\
  --max-wals 7 --initial-cluster-token='50%% ${TOKEN}' $MORE $UNSET
";
const ENVIRONMENT: &str = "# a comment\nTOKEN = a b\n\
    export MORE=\"--enable-pprof \\\n  --name=x\n --pre-vote\"";

#[test]
fn a_unit_gives_the_command_with_its_environment_files() {
    let windows = [UNIT, ENVIRONMENT].map(as_on_windows);
    for (unit, environment) in [(UNIT, ENVIRONMENT), (&windows[0], &windows[1])] {
        let named = read_some(&[("etcd.service", unit), ("etcd.env", environment)], 1);
        let copied = read(&[("copy", environment), ("etcd.service", unit)]);
        for line in [named.unwrap(), copied.unwrap()] {
            let expected =
                "--max-wals|7|--initial-cluster-token=50% a b|--enable-pprof|--name=x|--pre-vote";
            assert_eq!(line.flags.join("|"), expected);
            assert_eq!(line.environment["ETCD_DATA_DIR"], "/var/lib/my etcd");
            assert_eq!((line.memory_limit_bytes, line.files.len()), (Some(2 << 30), 2));
        }
    }
    assert!(read(&[("etcd.service", UNIT)]).unwrap().gaps[0].contains("etcd.env, which cannot"));
    let required = read(&[("etcd.service", &UNIT.replace("=-{}", "={}"))]);
    assert!(required.err().unwrap().ends_with("give a copy with another --settings"));
}

#[test]
fn a_copy_replaces_only_one_of_the_environment_files() {
    let unit = "[Service]\nEnvironmentFile=-{}/no\nEnvironmentFile={}/lost\n\
                EnvironmentFile={}/last\nExecStart=etcd";
    let (copy, last) = (("copy", "A=copy\nB=copy"), ("last", "B=last\nC=last"));
    let values = |line: StartLine| Vec::from_iter(line.environment.into_values()).join(" ");
    let line = read_some(&[("unit", unit), copy, last], 2).unwrap();
    assert!(matches!(&line.gaps[..], [gap] if gap.contains("/no, which")));
    assert_eq!(values(line), "copy last last");
    let line = read_some(&[("unit", unit), ("other/last", "C=other"), copy, last], 3).unwrap();
    assert_eq!(values(line), "copy copy other");
}

#[test]
fn a_wrapper_gives_its_variables_and_mounts() {
    let run =
        |command: &str| read(&[("unit", &format!("[Service]\nExecStart={command}"))]).unwrap();
    for command in [
        "docker run -e ETCD_PROXY=on image /bin/etcd",
        "podman run --env=ETCD_PROXY=on image sh -c etcd",
        "docker run -eETCD_PROXY=on image etcd",
        "sh -c 'ETCD_PROXY=on etcd'",
    ] {
        assert_eq!(run(command).environment["ETCD_PROXY"], "on", "{command}");
    }
    let line = run("docker run --env-file /e -v /mnt:/data:z image etcd");
    assert!(matches!(&line.gaps[..], [gap] if gap.contains("copy of /e ")));
    assert_eq!(line.on_host(Path::new("/data/x")), Path::new("/mnt/x"));
    assert_eq!(run("sh -c '. /e; exec etcd'").gaps.len(), 1);
}

#[test]
fn refusals_that_need_no_file_are_found_without_the_files() {
    let review = |flags: &str| {
        let text = format!(
            "DAEMON_ARGS=--listen-peer-urls=https://127.0.0.1:2380 --peer-cert-file=/none \
             --peer-key-file=/none {flags}"
        );
        read(&[("default", &text)]).unwrap().review().unwrap()
    };
    for (flags, cause) in [
        ("--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", "--cipher-suites: none of"),
        ("--auth-token=jwt,priv-key=/none,sign-method=XX", "sign-method"),
        ("--auth-token=jwt,priv-key=/dev/null,sign-method=RS256", "--auth-token"),
        ("--enable-log-rotation --log-outputs=a --log-rotation-config-json=x", "log rotation"),
    ] {
        let refusal = review(flags).refusal.unwrap_or_default();
        assert!(refusal.contains(cause), "{flags}: {refusal}");
    }
    let Review { refusal, gaps, .. } = review("--auth-token=jwt,priv-key=/none,sign-method=RS256");
    assert_eq!((refusal, gaps.len()), (None, 2));
}

#[test]
fn a_drop_in_replaces_the_command() {
    let drop_in = "[Service]\nEnvironmentFile=\nMemoryMax=infinity\nExecStart=\n\
                   ExecStart=docker run --name etcd -v /a:/etcd x/etcd:v3 /bin/etcd --max-wals=9\n";
    let line = read_some(&[("e.service", UNIT), ("e.service.d/a.conf", drop_in)], 1).unwrap();
    assert_eq!(line.flags, ["--max-wals=9"]);
    assert_eq!((line.memory_limit_bytes, line.gaps.len()), (None, 0));
}

#[test]
fn a_configuration_file_is_read_alone_where_it_is_named_or_as_a_copy() {
    let (unit, config) = ("[Service]\nExecStart=etcd --config-file {}/c.yml", "max-wals: 9\n");
    for line in [
        read(&[("c.yml", config)]),
        read_some(&[("unit", unit), ("c.yml", config)], 1),
        read(&[("unit", unit), ("copy", config)]),
        read(&[("env", "ETCD_CONFIG_FILE=/elsewhere"), ("copy", config)]),
    ] {
        assert_eq!(line.unwrap().review().unwrap().without_effect[0].0, "--max-wals");
    }
    assert!(read(&[("unit", unit)]).err().unwrap().contains("c.yml, which cannot be read here"));
    let unrelated = read(&[("unit", "[Service]\nExecStart=etcd"), ("c.yml", config)]);
    assert!(unrelated.err().unwrap().ends_with("give it alone"));
}

#[test]
fn each_setting_is_sorted_into_its_kind_and_no_secret_is_kept() {
    let text = "ETCD_LOGIN=hunter2\nDAEMON_ARGS=--no-such -hunter2 --snapshot-count 9 --max-wals x \
        --quota-backend-bytes -1 --discovery-password -hunter2 --data-dir=d --cert-file=/none \
        --key-file=/none --experimental-initial-corrupt-check --experimental-max-learners=2 \
        --feature-gates=LeaseCheckpoint=true --listen-peer-urls=http://192.0.2.7:2380";
    let review = read(&[("default", text)]).unwrap().review().unwrap();
    let names = |rows: &[(String, String)]| Vec::from_iter(rows.iter().map(|row| row.0.clone()));
    let [unknown, invalid] = &review.refused_flags[..] else { panic!("not two refusals") };
    assert!(unknown.contains("no-such") && invalid.contains("max-wals"));
    assert_eq!(
        (&review.refusal, names(&review.different)),
        (&None, vec!["--feature-gates".into()])
    );
    let idle = names(&review.without_effect);
    for name in ["ETCD_LOGIN", "--snapshot-count", "--experimental-initial-corrupt-check"] {
        assert!(idle.iter().any(|it| it == name), "{name}: {idle:?}");
    }
    assert!(review.gaps.iter().any(|it| it.contains("/none cannot be read here")));
    let all = format!("{:?}", (review.refused_flags, review.without_effect, review.warnings));
    assert!(
        !all.contains("hunter2") && !all.contains("192.0.2.7") && !all.contains("learners"),
        "{all}"
    );
}

#[test]
fn the_old_flag_for_lease_checkpoints_is_a_difference_too() {
    let text = "data-dir: d\nexperimental-enable-lease-checkpoint: true";
    let Review { different, without_effect, .. } =
        read(&[("c.yml", text)]).unwrap().review().unwrap();
    assert!(matches!(&different[..], [(_, text)] if text.contains("leases can expire later")));
    assert_eq!(without_effect, []);
}

#[test]
fn other_files_are_refused_without_quoting_them() {
    let doubling = (1..40).map(|n| format!("{{name: V{n}, value: '$(V{0})$(V{0})'}}, ", n - 1));
    let doubling = format!(
        "kind: Pod\nspec: {{containers: [{{name: etcd, env: [{}]}}]}}",
        String::from_iter(doubling)
    );
    for (text, cause) in [
        ("\n", "it is empty"),
        ("hunter2 is my password", "it is no pod manifest"),
        ("#!/bin/sh\nA=hunter2 etcd", "flags of a script"),
        ("kind: Secret\ndata: {a: hunter2}", "no pod with a container"),
        ("a: [hunter2", "as YAML, line "),
        ("A=\"hunter2\nB=c", "the value of A has a quote"),
        ("name: hunter2\nservices: {etcd: {}}", "no setting of etcd"),
        ("replicaCount: hunter2", "no setting of etcd"),
        ("NAME=hunter2", "no setting of etcd"),
        ("OPTIONS=--name=hunter2", "the flags in OPTIONS were not checked"),
        (&doubling, "expand to more than"),
    ] {
        let error = read(&[("file", text)]).and_then(|line| line.review()).err().unwrap();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}
