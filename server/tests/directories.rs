//! Data and WAL directories under the built binary: where files go, which combinations start, and
//! whether the commands in the refusals work.

use std::fs;

use crate::support::Harness;
use crate::support::refusal::follow;

const WAL: &str = "--wal-dir=wal";
const EVENTS: &str = "--keyspace=events,listen-client-urls=unix://e.sock";

/// A harness whose server wrote one key and was then killed.
fn with_data(name: &str, flags: &[&str]) -> Harness {
    let harness = Harness::new(name);
    harness.start(flags).put("key", "first value");
    harness
}

fn assert_serves(harness: &Harness, flags: &[&str]) {
    assert!(harness.start(flags).holds("key", "first value"), "{flags:?}");
}

/// Asserts that the start is refused with `cause` and changes no file; returns the error.
fn assert_refused(harness: &Harness, flags: &[&str], cause: &str) -> String {
    let before = harness.tree();
    let line = harness.fail(flags);
    let error = line["error"].as_str().expect("a text").to_owned();
    assert!(error.contains(cause), "{cause:?} in {line}");
    assert_eq!(line["msg"], "cannot use WAL directory");
    assert_eq!(harness.tree(), before, "{error}");
    error
}

#[test]
fn each_keyspace_has_its_wal_in_its_own_folder() {
    let own = "--keyspace=own,listen-client-urls=unix://o.sock,wal-dir=fast";
    let memory = "--keyspace=memory,listen-client-urls=unix://m.sock,fsync=memory";
    let harness = Harness::new("folders");
    harness.shell("mkdir -p wal/lost+found");
    let flags = [WAL, EVENTS, own, memory];
    harness.start(&flags).put("key", "first value");
    assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
    for (name, wal) in [("default", "wal/default"), ("events", "wal/events"), ("own", "fast")] {
        harness.shell(&format!("test -s {wal}/mark -a -s {wal}/00000001.wal"));
        harness.shell(&format!("! ls data/member/keyspaces/{name} | grep -E '^mark|[.]wal$'"));
        harness.shell(&format!("! ls {wal} | grep -E 'reserve|checkpoint'"));
    }
    harness.shell("test -s data/member/keyspaces/memory/mark -a ! -e wal/memory");
    harness.shell("grep -rq 'first value' wal/default && ! grep -rq 'first value' data");
    assert_serves(&harness, &flags);
}

#[test]
fn without_a_separate_wal_there_are_no_records() {
    for flags in [
        &[][..],
        &["--wal-dir=data/member/keyspaces"],
        &["--wal-dir=data/keyspaces"],
        &[WAL, "--fsync=memory"],
    ] {
        let harness = Harness::new("layout");
        let warned = harness.start(flags).line("wal-dir has no effect with fsync=memory").is_some();
        assert_eq!(warned, flags.len() == 2);
        assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
        let files = "ls data/member/keyspaces/default";
        harness.shell(&format!("test ! -e wal && ! {files} | grep -E 'dir|lock'"));
        harness.shell(&format!("[ $(stat -fc %T .) = xfs ] || ! {files} | grep headroom"));
    }
}

#[test]
fn the_wal_may_be_inside_the_data_directory() {
    for flag in ["--wal-dir=data", "--wal-dir=data/wal", "--wal-dir=data/member/wal"] {
        let harness = with_data("inside", &[flag]);
        let server = harness.start(&[flag]);
        assert!(server.holds("key", "first value"));
        assert_eq!(server.line("found invalid file under data directory"), None);
    }
    let overlapping = format!("{EVENTS},wal-dir=wal/default");
    assert_refused(&Harness::new("overlap"), &[WAL, &overlapping], "overlaps");
}

#[test]
fn neither_side_starts_without_the_other() {
    let harness = with_data("sides", &[WAL]);
    harness.shell("mv wal wal.away");
    assert_refused(&harness, &[WAL], "wal/default is missing or empty");
    harness.shell("mkdir -p wal/default");
    assert_refused(&harness, &[WAL], "wal/default is missing or empty");
    harness.shell("rm -r wal");
    drop(harness.start(&[WAL, "--data-dir=other"]));
    assert_refused(&harness, &[WAL], "belongs to another store");
    harness.shell("rm -r wal && mv wal.away wal && mv data data.away");
    assert_refused(&harness, &[WAL], "data/member/keyspaces/default is missing or empty");
    harness.shell("mkdir data");
    assert_refused(&harness, &[WAL], "data/member/keyspaces/default is missing or empty");
    assert_refused(&harness, &["--wal-dir=wal/default"], "is such a folder itself");
    harness.shell("rmdir data && mv data.away data");
    assert_refused(&harness, &[WAL, "--fsync=memory"], "--fsync=memory would abandon");
    assert_serves(&harness, &[WAL]);
}

#[test]
fn a_moved_wal_is_accepted_and_an_outdated_copy_is_not() {
    let harness = with_data("moved", &[WAL]);
    assert_refused(&harness, &["--wal-dir=new"], "start with --wal-dir=/");
    harness.shell("cp -a wal early");
    harness.start(&[WAL]).put("later", "second value");
    assert_refused(&harness, &["--wal-dir=early"], "is an outdated copy");
    // As if it was copied while the server ran: the record is current, the manifest is not.
    harness.shell("cp wal/default/data-dir early/default/");
    assert_refused(&harness, &["--wal-dir=early"], "copy it again");
    harness.shell("cp -a wal new");
    assert!(harness.start(&["--wal-dir=new"]).holds("later", "second value"));
    assert_refused(&harness, &[WAL], "is an outdated copy");
    // A start was killed between the two records of a move.
    harness.shell("mv new newer && cp data/member/keyspaces/default/wal-dir record");
    assert_serves(&harness, &["--wal-dir=newer"]);
    harness.shell("cp record data/member/keyspaces/default/wal-dir");
    harness.shell("sed -i s/true/false/ newer/default/data-dir");
    assert_serves(&harness, &["--wal-dir=newer"]);
}

/// A disk that fails to mount can uncover an earlier copy of the WAL under the same path.
#[test]
fn an_outdated_wal_at_the_recorded_path_is_refused() {
    let harness = with_data("uncovered", &[WAL]);
    harness.shell("cp -a wal old");
    harness.start(&[WAL]).put("later", "second value");
    harness.shell("mv wal new && mv old wal");
    assert_refused(&harness, &[WAL], "is an outdated copy");
    harness.shell("rm -r wal && mv new wal");
    assert!(harness.start(&[WAL]).holds("later", "second value"));
}

#[test]
fn a_copy_of_the_data_directory_cannot_lock_the_original_out() {
    let copy = [WAL, "--data-dir=copy"];
    let harness = with_data("owner", &[WAL]);
    harness.shell("cp -a data copy && mv wal/default/mark mark");
    harness.fail(&copy);
    harness.shell("mv mark wal/default/mark");
    assert_serves(&harness, &[WAL]);
    // Adopting the WAL for the copy by mistake can be undone.
    assert_refused(&harness, &copy, "belongs to another store");
    harness.shell("touch copy/member/keyspaces/default/wal-dir.adopt");
    harness.shell("mv wal/default/mark mark && head -c 8192 /dev/zero > wal/default/mark");
    harness.fail(&copy);
    harness.shell("mv mark wal/default/mark && touch data/member/keyspaces/default/wal-dir.adopt");
    assert_serves(&harness, &[WAL]);
}

#[test]
fn a_copy_of_both_directories_is_a_store_of_its_own() {
    let harness = with_data("copy", &[WAL]);
    harness.shell("mkdir copy && cp -a data wal copy");
    let copy = ["--data-dir=copy/data", "--wal-dir=copy/wal"];
    let (code, text) = harness.recover("copy/data/member/keyspaces/default");
    assert!(code == 1 && text.contains("A copy needs its own copy of the WAL"), "{text}");
    let error = assert_refused(&harness, &copy[..1], "no WAL directory is set");
    assert!(!error.contains("mv "), "the original's WAL must stay: {error}");
    harness.start(&copy).put("key", "only in the copy");
    assert_refused(&harness, &copy[1..], "belongs to another store");
    assert_refused(&harness, &[copy[0], WAL], "belongs to another store");
    assert_serves(&harness, &[WAL]);
    assert!(harness.start(&copy).holds("key", "only in the copy"));
}

#[test]
fn the_commands_in_the_refusals_move_the_wal_out_and_back() {
    let flag = "--wal-dir=a disk's wal";
    let harness = with_data("migrate", &[]);
    follow(
        &harness,
        &assert_refused(&harness, &[flag], "its WAL is in data/member/keyspaces/default"),
    );
    assert_refused(&harness, &[], "is being moved");
    assert_serves(&harness, &[flag]);
    assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
    follow(&harness, &assert_refused(&harness, &[], "no WAL directory is set"));
    assert_serves(&harness, &[]);
    assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
}

#[test]
fn damaged_records_are_replaced_on_request() {
    let harness = with_data("records", &[WAL]);
    for file in ["data/member/keyspaces/default/wal-dir", "wal/default/data-dir"] {
        harness.shell(&format!("echo rot > {file}"));
        follow(&harness, &assert_refused(&harness, &[WAL], "damaged"));
        assert_serves(&harness, &[WAL]);
    }
    harness.shell("echo rot > data/member/ringbolt");
    follow(&harness, harness.fail(&[WAL])["error"].as_str().unwrap());
    assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
}

#[test]
fn the_log_says_why_the_file_of_members_cannot_be_examined() {
    let harness = with_data("member-loop", &[]);
    harness.shell("ln -sf members loop && mv loop data/member/keyspaces/default/members");
    let server = harness.start(&[]);
    let warning = server.line("ignoring a damaged file").expect("a warning");
    assert!(warning["error"].as_str().expect("a cause").contains("symbolic links"), "{warning}");
    assert!(server.holds("key", "first value"));
}

/// Undoes the steps of a first start one by one, which gives the states that a kill can leave.
#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let steps = [
        "rm -r data/member/started data/member/wal",
        "cd data/member/keyspaces/default && mv wal-dir wal-dir.pending && rm -f *.reserve",
        "rm data/member/*/default/members && cd wal/default && rm mark *.wal \
         && head -c 8192 /dev/zero > 00000001.wal",
        "rm wal/default/*.wal",
        "mv wal/default/data-dir wal/default/record.partial",
        "rm wal/default/rec* && cd data/member/*/default && mv wal-dir.pending record.partial",
        "rm -r data/member/keyspaces/default wal",
    ];
    for count in 1..=steps.len() {
        let harness = Harness::new("interrupted");
        drop(harness.start(&[WAL]));
        steps[..count].iter().for_each(|step| harness.shell(step));
        harness.start(&[WAL]).put("key", "first value");
        assert_serves(&harness, &[WAL]);
    }
    let harness = Harness::new("abandoned");
    harness.shell("touch held");
    harness.fail(&[WAL, "--listen-peer-urls=unix://held"]);
    drop(harness.start(&[]));
    assert_eq!(harness.read("data/member/ringbolt"), "ringbolt data 8\n");
}

#[test]
fn only_files_make_a_directory_etcds() {
    let harness = Harness::new("etcd");
    harness.shell("mkdir -p data/member/snap data/member/wal old/member/wal wal");
    assert_eq!(harness.start(&[]).line("found invalid file under data directory"), None);
    harness.shell("touch old/member/wal/0.tmp wal/0000000000000000-0000000000000000.wal");
    let line = harness.fail(&["--data-dir=old"]);
    assert!(line["error"].as_str().unwrap().contains("old belongs to etcd"), "{line}");
    assert_refused(&harness, &["--data-dir=new", WAL], "wal belongs to etcd");
}

#[test]
fn recover_repairs_a_separate_wal() {
    let damages = [
        "rm wal/default/mark",
        "at=$(grep -abo 'second value' wal/default/00000001.wal | cut -d: -f1) && \
         printf rot | dd of=wal/default/00000001.wal bs=1 seek=$at conv=notrunc",
        "at=$(grep -abo 'second value' wal/default/00000001.wal | cut -d: -f1) && \
         truncate -s $at wal/default/00000001.wal",
    ];
    let outcomes = [
        ("cannot use WAL directory", "up to revision 4 (3 keys)\nlost  no write"),
        (
            "failed to open WAL",
            "revision 2 (1 keys)\nlost  up to 2 writes, revisions 3 to at most 4",
        ),
        ("failed to open WAL", "revision 2 (1 keys)\nlost  an unknown number of writes"),
    ];
    for (damage, (message, loss)) in damages.iter().zip(outcomes) {
        let harness = Harness::new("repair");
        let server = harness.start(&[WAL]);
        for (key, value) in [("key", "first value"), ("b", "second value"), ("c", "third value")] {
            server.put(key, value);
        }
        drop(server);
        harness.shell(damage);
        let line = harness.fail(&[WAL]);
        assert_eq!(line["msg"], message);
        assert_eq!(line["etcd-msg"], "discovery failed");
        let command = "`ringbolt recover --accept-loss --directory=data/member/keyspaces/default \
                       --wal-directory=wal/default`";
        assert!(line["error"].as_str().unwrap().ends_with(command), "{line}");
        let before = harness.tree();
        let (code, text) = harness.recover_with("--dry-run", "data/member/keyspaces/default");
        assert!(code == 0 && text.contains(loss), "{text}");
        assert!(harness.tree() == before, "a dry run changes no file");
        let (code, text) = harness.recover("data/member/keyspaces/default");
        assert!(
            code == 0 && text.contains("the last entry kept is") && text.contains(loss),
            "{text}"
        );
        assert_serves(&harness, &[WAL]);
    }
}

#[test]
fn recover_says_what_a_wrong_directory_is() {
    let harness = with_data("wrong", &[WAL, EVENTS]);
    harness.shell("mkdir -p empty other etcd/member && touch other/file etcd/member/db");
    let before = harness.tree();
    for (directory, what, next) in [
        ("data", "is a data directory", "--directory=data/member/keyspaces/events"),
        (
            "data/member/keyspaces",
            "holds the directories",
            "--directory=data/member/keyspaces/default",
        ),
        ("data/member", "holds a whole store", "--directory=data/member/keyspaces/default"),
        ("wal", "is a WAL directory", "/data/member/keyspaces/events"),
        ("wal/default", "is a WAL directory", "/data/member/keyspaces/default"),
        ("empty", "is empty", "--directory=DATA_DIR/member/keyspaces/default"),
        ("other", "holds no WAL", "--directory=DATA_DIR/member/keyspaces/default"),
        ("other/file", "is not a directory", "--directory=DATA_DIR/member/keyspaces/default"),
        ("nowhere", "does not exist", "--directory=DATA_DIR/member/keyspaces/default"),
        ("etcd", "belongs to etcd", "etcdutl"),
    ] {
        let (code, text) = harness.recover(directory);
        assert_eq!(code, 1, "{text}");
        assert!(text.starts_with(&format!("ringbolt recover: {directory} {what}")), "{text}");
        assert!(text.contains(next) && !text.contains("restore"), "{text}");
    }
    assert_eq!(harness.tree(), before);
}

#[test]
fn keyspace_data_that_is_not_served_gets_a_warning() {
    let message = "found keyspace data that no --keyspace names; it is not served";
    for flags in [&[][..], &[WAL]] {
        let harness = Harness::new("unserved");
        assert_eq!(harness.start(&[flags, &[EVENTS]].concat()).line(message), None);
        fs::create_dir(harness.path.join("data/member/keyspaces/blank")).unwrap();
        let line = harness.start(flags).line(message).unwrap();
        assert_eq!(line["keyspace"], "events");
        let next = line["next-step"].as_str().unwrap();
        assert!(next.starts_with("serve it with --keyspace=events,listen-client-urls="), "{next}");
        follow(&harness, next);
        harness.shell("test ! -e wal/events");
        assert_eq!(harness.start(flags).line(message), None);
    }
}

#[test]
fn a_failed_start_names_the_step_the_cause_and_the_remedy() {
    let harness = Harness::new("failures");
    harness.shell("touch file");
    let settings = "invalid configuration";
    for (flag, message, cause, next) in [
        ("--listen-peer-urls=unix://file", "failed to listen", "listen unix", "--listen-peer-urls"),
        ("--cipher-suites=FOO", settings, "unexpected TLS cipher suite", "--cipher-suites"),
        ("--auto-compaction-retention=x", settings, "error parsing Compaction", "1h or 5"),
        ("--initial-cluster=b=http://localhost:2380", settings, "couldn't find", "-cluster"),
        ("--wal-dir=file", "cannot use WAL directory", "keyspace default: file", "another path"),
    ] {
        let line = harness.fail(&[flag]);
        let error = line["error"].as_str().unwrap();
        assert_eq!(line["msg"], message, "{line}");
        assert_eq!(line["etcd-msg"], "discovery failed");
        assert!(error.starts_with(cause) && error.ends_with(next), "{line}");
    }
}

/// A member of a cluster is not refused for a lost WAL or manifest: its peers repair it.
#[test]
fn a_member_with_peers_gets_its_separate_wal_back() {
    let all = [0, 1, 2].map(|index| Harness::new(&format!("lost-wal-{index}")));
    let url = |index: usize| format!("unix://{}/p.sock", all[index].path.display());
    let members = [0, 1, 2].map(|index| format!("m{index}={}", url(index))).join(",");
    let spawn = |index: usize, wal: &str| {
        all[index].spawn(&[
            &format!("--name=m{index}"),
            &format!("--initial-advertise-peer-urls={}", url(index)),
            &format!("--initial-cluster={members}"),
            wal,
        ])
    };
    let ready = "successfully notified init daemon";
    let mut servers = [0, 1, 2].map(|index| spawn(index, WAL));
    assert!(servers.iter_mut().all(|server| server.read_until(ready)));
    servers[0].put("key", "first value");
    for (damage, wal) in
        [("rm -r wal", WAL), ("rm wal/default/mark", WAL), ("rm -r wal", "--wal-dir=new")]
    {
        servers[0].terminate();
        assert_refused(&all[0], &["--wal-dir=mistyped"], "is missing or empty");
        all[0].shell(damage);
        servers[0] = spawn(0, wal);
        assert!(servers[0].read_until(ready), "{damage}");
        assert!(servers[0].holds("key", "first value"), "{damage}");
    }
}
