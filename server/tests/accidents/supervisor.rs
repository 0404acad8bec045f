//! The packaged systemd unit repeats every refused start but one that is due to damaged data.

use crate::support::Harness;

const UNIT: &str = include_str!("../../packaging/ringbolt.service.in");
const KEYSPACE: &str = "data/member/keyspaces/default";

fn settings(name: &str) -> impl Iterator<Item = &'static str> {
    UNIT.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

/// Whether systemd would repeat a start with `flags`, which must be refused.
fn is_repeated(harness: &Harness, flags: &[&str]) -> bool {
    let mut program = harness.program();
    program.envs(settings("Environment").filter_map(|pair| pair.split_once('=')));
    let mut server = harness.spawn_with(program, flags);
    assert!(!server.read_until("unrecognized environment variable"));
    let status = server.exit_code().expect("an exit status");
    assert_ne!(status, 0);
    !settings("RestartPreventExitStatus").any(|it| it == status.to_string())
}

fn with_store(test: &str) -> Harness {
    let harness = Harness::new(test);
    let mut server = harness.start(&[]);
    server.put("key", "value");
    server.terminate();
    harness
}

#[test]
fn a_start_on_damaged_data_is_not_repeated() {
    for (test, damage) in [
        ("no-manifest", "rm mark*"),
        ("empty-wal", "truncate -s 0 *.wal"),
        ("marker", "echo rot > ../../ringbolt"),
    ] {
        let harness = with_store(test);
        harness.shell(&format!("cd {KEYSPACE} && {damage}"));
        assert!(!is_repeated(&harness, &[]), "{damage}");
        // Without the unit's variable, this checks for etcd's status.
        harness.fail(&[]);
    }
}

#[test]
fn a_start_that_lacks_a_certificate_or_an_address_is_repeated() {
    let harness = with_store("late-resources");
    let tls = ["--listen-client-urls=unixs://c.sock", "--cert-file=late", "--key-file=late"];
    assert!(is_repeated(&harness, &tls));
    assert!(is_repeated(&harness, &["--listen-client-urls=unix://late/c.sock"]));
}

#[test]
fn a_start_that_lacks_the_volume_of_its_wal_is_repeated() {
    let (harness, flags) = (Harness::new("late-volume"), ["--wal-dir=wal"]);
    harness.start(&flags).terminate();
    harness.shell("mv wal volume && mkdir wal");
    assert!(is_repeated(&harness, &flags));
}

#[test]
fn a_start_that_lacks_the_volume_of_its_keyspaces_is_repeated() {
    let harness = with_store("late-keyspaces");
    harness.shell("mv data/member/keyspaces volume && mkdir data/member/keyspaces");
    assert!(is_repeated(&harness, &[]));
}
