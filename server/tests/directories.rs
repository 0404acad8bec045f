//! Data and WAL directories under the built binary: where files go, which combinations start, and
//! whether the commands in the refusals work.

mod support;

use std::fs;

use support::Site;

const WAL: &str = "--wal-dir=wal";
const EVENTS: &str = "--keyspace=events,listen-client-urls=unix://e.sock";

/// A site whose store holds one key and was killed.
fn with_data(name: &str, flags: &[&str]) -> Site {
    let site = Site::new(name);
    site.start(flags).put("key", "first value");
    site
}

fn assert_serves(site: &Site, flags: &[&str]) {
    assert!(site.start(flags).holds("key", "first value"), "{flags:?}");
}

/// Asserts that the start is refused with `cause` and changes no file; returns the error.
fn assert_refused(site: &Site, flags: &[&str], cause: &str) -> String {
    let before = site.tree();
    let line = site.fail(flags);
    let error = line["error"].as_str().expect("a text").to_owned();
    assert!(error.contains(cause), "{cause:?} in {line}");
    assert_eq!(line["msg"], "cannot use WAL directory");
    assert_eq!(site.tree(), before, "{error}");
    error
}

/// Runs the command at the end of a message.
fn follow(site: &Site, message: &str) {
    site.shell(message.rsplit_once("with: ").expect("a command").1);
}

#[test]
fn each_keyspace_has_its_wal_in_its_own_folder() {
    let own = "--keyspace=own,listen-client-urls=unix://o.sock,wal-dir=fast";
    let memory = "--keyspace=memory,listen-client-urls=unix://m.sock,fsync=memory";
    let site = Site::new("folders");
    site.shell("mkdir -p wal/lost+found");
    let flags = [WAL, EVENTS, own, memory];
    site.start(&flags).put("key", "first value");
    assert_eq!(site.read("data/ringbolt"), "ringbolt data 2\n");
    for (name, wal) in [("default", "wal/default"), ("events", "wal/events"), ("own", "fast")] {
        site.shell(&format!("test -s {wal}/mark -a -s {wal}/00000001.wal"));
        site.shell(&format!("! ls data/keyspaces/{name} | grep -E '^mark|[.]wal$'"));
        site.shell(&format!("! ls {wal} | grep -E 'reserve|checkpoint'"));
    }
    site.shell("test -s data/keyspaces/memory/mark -a ! -e wal/memory");
    site.shell("grep -rq 'first value' wal/default && ! grep -rq 'first value' data");
    assert_serves(&site, &flags);
}

#[test]
fn without_a_separate_wal_the_layout_stays_1() {
    for flags in [&[][..], &["--wal-dir=data/keyspaces"], &[WAL, "--fsync=memory"]] {
        let site = Site::new("layout");
        let warned = site.start(flags).line("wal-dir has no effect with fsync=memory").is_some();
        assert_eq!(warned, flags.len() == 2);
        assert_eq!(site.read("data/ringbolt"), "ringbolt data 1\n");
        site.shell("test ! -e wal && ! ls data/keyspaces/default | grep -E 'dir|lock|headroom'");
    }
}

#[test]
fn the_wal_may_be_inside_the_data_directory() {
    for flag in ["--wal-dir=data", "--wal-dir=data/wal", "--wal-dir=data/member/wal"] {
        let site = with_data("inside", &[flag]);
        let server = site.start(&[flag]);
        assert!(server.holds("key", "first value"));
        assert_eq!(server.line("found invalid file under data directory"), None);
    }
    let overlapping = format!("{EVENTS},wal-dir=wal/default");
    assert_refused(&Site::new("overlap"), &[WAL, &overlapping], "overlaps");
}

#[test]
fn neither_side_starts_without_the_other() {
    let site = with_data("sides", &[WAL]);
    site.shell("mv wal wal.away");
    assert_refused(&site, &[WAL], "wal/default is missing or empty");
    site.shell("mkdir -p wal/default");
    assert_refused(&site, &[WAL], "wal/default is missing or empty");
    site.shell("rm -r wal");
    drop(site.start(&[WAL, "--data-dir=other"]));
    assert_refused(&site, &[WAL], "belongs to another store");
    site.shell("rm -r wal && mv wal.away wal && mv data data.away");
    assert_refused(&site, &[WAL], "data/keyspaces/default is missing or empty");
    site.shell("mkdir data");
    assert_refused(&site, &[WAL], "data/keyspaces/default is missing or empty");
    assert_refused(&site, &["--wal-dir=wal/default"], "is such a folder itself");
    site.shell("rmdir data && mv data.away data");
    assert_refused(&site, &[WAL, "--fsync=memory"], "--fsync=memory would abandon");
    assert_serves(&site, &[WAL]);
}

#[test]
fn a_moved_wal_is_accepted_and_an_outdated_copy_is_not() {
    let site = with_data("moved", &[WAL]);
    assert_refused(&site, &["--wal-dir=new"], "start with --wal-dir=/");
    site.shell("cp -a wal early");
    site.start(&[WAL]).put("later", "second value");
    assert_refused(&site, &["--wal-dir=early"], "is an outdated copy");
    // As if it was copied while the server ran: the record is current, the manifest is not.
    site.shell("cp wal/default/data-dir early/default/");
    assert_refused(&site, &["--wal-dir=early"], "copy it again");
    site.shell("cp -a wal new");
    assert!(site.start(&["--wal-dir=new"]).holds("later", "second value"));
    assert_refused(&site, &[WAL], "is an outdated copy");
    // A start was killed between the two records of a move.
    site.shell("mv new newer && cp data/keyspaces/default/wal-dir record");
    assert_serves(&site, &["--wal-dir=newer"]);
    site.shell("cp record data/keyspaces/default/wal-dir");
    assert_serves(&site, &["--wal-dir=newer"]);
}

/// A disk that fails to mount can uncover an earlier copy of the WAL under the same path.
#[test]
fn an_outdated_wal_at_the_recorded_path_is_refused() {
    let site = with_data("uncovered", &[WAL]);
    site.shell("cp -a wal old");
    site.start(&[WAL]).put("later", "second value");
    site.shell("mv wal new && mv old wal");
    assert_refused(&site, &[WAL], "is an outdated copy");
    site.shell("rm -r wal && mv new wal");
    assert!(site.start(&[WAL]).holds("later", "second value"));
}

#[test]
fn a_copy_of_the_data_directory_cannot_lock_the_original_out() {
    let copy = [WAL, "--data-dir=copy"];
    let site = with_data("owner", &[WAL]);
    site.shell("cp -a data copy && mv wal/default/mark mark");
    site.fail(&copy);
    site.shell("mv mark wal/default/mark");
    assert_serves(&site, &[WAL]);
    // Adopting the WAL for the copy by mistake can be undone.
    follow(&site, &assert_refused(&site, &copy, "belongs to another store"));
    site.shell("mv wal/default/mark mark && head -c 8192 /dev/zero > wal/default/mark");
    site.fail(&copy);
    site.shell("mv mark wal/default/mark && touch data/keyspaces/default/wal-dir.adopt");
    assert_serves(&site, &[WAL]);
}

#[test]
fn a_copy_of_both_directories_is_a_store_of_its_own() {
    let site = with_data("copy", &[WAL]);
    site.shell("mkdir copy && cp -a data wal copy");
    let copy = ["--data-dir=copy/data", "--wal-dir=copy/wal"];
    let (code, text) = site.recover("copy/data/keyspaces/default");
    assert!(code == 1 && text.contains("paired with another directory"), "{text}");
    let error = assert_refused(&site, &copy[..1], "no WAL directory is set");
    assert!(!error.contains("mv "), "the original's WAL must stay: {error}");
    site.start(&copy).put("key", "only in the copy");
    assert_refused(&site, &copy[1..], "belongs to another store");
    assert_refused(&site, &[copy[0], WAL], "is an outdated copy");
    assert_serves(&site, &[WAL]);
    assert!(site.start(&copy).holds("key", "only in the copy"));
}

#[test]
fn the_commands_in_the_refusals_move_the_wal_out_and_back() {
    let flag = "--wal-dir=a disk's wal";
    let site = with_data("migrate", &[]);
    follow(&site, &assert_refused(&site, &[flag], "its WAL is in data/keyspaces/default"));
    assert_refused(&site, &[], "is being moved");
    assert_serves(&site, &[flag]);
    assert_eq!(site.read("data/ringbolt"), "ringbolt data 2\n");
    follow(&site, &assert_refused(&site, &[], "no WAL directory is set"));
    assert_serves(&site, &[]);
    assert_eq!(site.read("data/ringbolt"), "ringbolt data 1\n");
}

#[test]
fn damaged_records_are_replaced_on_request() {
    let site = with_data("records", &[WAL]);
    for file in ["data/keyspaces/default/wal-dir", "wal/default/data-dir"] {
        site.shell(&format!("echo rot > {file}"));
        follow(&site, &assert_refused(&site, &[WAL], "damaged"));
        assert_serves(&site, &[WAL]);
    }
    site.shell("echo rot > data/ringbolt");
    follow(&site, site.fail(&[WAL])["error"].as_str().unwrap());
    assert_eq!(site.read("data/ringbolt"), "ringbolt data 2\n");
}

/// Undoes the steps of a first start one by one, which gives the states that a kill can leave.
#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let steps = [
        "cd data/keyspaces/default && mv wal-dir wal-dir.pending && rm -f *.reserve",
        "cd wal/default && rm mark *.wal && head -c 8192 /dev/zero > 00000001.wal",
        "rm wal/default/*.wal",
        "mv wal/default/data-dir wal/default/record.partial",
        "rm wal/default/rec* && cd data/keyspaces/default && mv wal-dir.pending record.partial",
        "rm -r data/keyspaces/default wal",
    ];
    for count in 1..=steps.len() {
        let site = Site::new("interrupted");
        drop(site.start(&[WAL]));
        steps[..count].iter().for_each(|step| site.shell(step));
        site.start(&[WAL]).put("key", "first value");
        assert_serves(&site, &[WAL]);
    }
    let site = Site::new("abandoned");
    site.shell("touch held");
    site.fail(&[WAL, "--listen-peer-urls=unix://held"]);
    drop(site.start(&[]));
    assert_eq!(site.read("data/ringbolt"), "ringbolt data 1\n");
}

#[test]
fn only_files_make_a_directory_etcds() {
    let site = Site::new("etcd");
    site.shell("mkdir -p data/member/snap data/member/wal old/member/wal wal");
    assert_eq!(site.start(&[]).line("found invalid file under data directory"), None);
    site.shell("touch old/member/wal/0.tmp wal/0000000000000000-0000000000000000.wal");
    let line = site.fail(&["--data-dir=old"]);
    assert!(line["error"].as_str().unwrap().contains("old belongs to etcd"), "{line}");
    assert_refused(&site, &["--data-dir=new", WAL], "wal belongs to etcd");
}

#[test]
fn recover_repairs_a_separate_wal() {
    let damages = [
        "rm wal/default/mark",
        "at=$(grep -abo 'second value' wal/default/00000001.wal | cut -d: -f1) && \
         printf rot | dd of=wal/default/00000001.wal bs=1 seek=$at conv=notrunc",
    ];
    for (damage, message) in damages.iter().zip(["cannot use WAL directory", "failed to open WAL"])
    {
        let site = Site::new("repair");
        let server = site.start(&[WAL]);
        for (key, value) in [("key", "first value"), ("b", "second value"), ("c", "third value")] {
            server.put(key, value);
        }
        drop(server);
        site.shell(damage);
        let line = site.fail(&[WAL]);
        assert_eq!(line["msg"], message);
        assert_eq!(line["etcd-msg"], "discovery failed");
        let command = "`ringbolt recover --accept-loss --directory=data/keyspaces/default`";
        assert!(line["error"].as_str().unwrap().ends_with(command), "{line}");
        let (code, text) = site.recover("data/keyspaces/default");
        assert!(code == 0 && text.contains("the last entry kept is"), "{text}");
        assert_serves(&site, &[WAL]);
    }
}

#[test]
fn recover_says_what_a_wrong_directory_is() {
    let site = with_data("wrong", &[WAL, EVENTS]);
    site.shell("mkdir -p empty other etcd/member && touch other/file etcd/member/db");
    let before = site.tree();
    for (directory, what, next) in [
        ("data", "is a data directory", "--directory=data/keyspaces/events"),
        ("data/keyspaces", "holds the directories", "--directory=data/keyspaces/default"),
        ("wal", "is a WAL directory", "/data/keyspaces/events"),
        ("wal/default", "is a WAL directory", "/data/keyspaces/default"),
        ("empty", "is empty", "--directory=DATA_DIR/keyspaces/default"),
        ("other", "holds no WAL", "--directory=DATA_DIR/keyspaces/default"),
        ("other/file", "is not a directory", "--directory=DATA_DIR/keyspaces/default"),
        ("nowhere", "does not exist", "--directory=DATA_DIR/keyspaces/default"),
        ("etcd", "belongs to etcd", "etcdutl"),
    ] {
        let (code, text) = site.recover(directory);
        assert_eq!(code, 1, "{text}");
        assert!(text.starts_with(&format!("ringbolt recover: {directory} {what}")), "{text}");
        assert!(text.contains(next) && !text.contains("restore"), "{text}");
    }
    assert_eq!(site.tree(), before);
}

#[test]
fn keyspace_data_that_is_not_served_gets_a_warning() {
    let message = "found keyspace data that no --keyspace names; it is not served";
    for flags in [&[][..], &[WAL]] {
        let site = Site::new("unserved");
        assert_eq!(site.start(&[flags, &[EVENTS]].concat()).line(message), None);
        fs::create_dir(site.path.join("data/keyspaces/blank")).unwrap();
        let line = site.start(flags).line(message).unwrap();
        assert_eq!(line["keyspace"], "events");
        let next = line["next-step"].as_str().unwrap();
        assert!(next.starts_with("serve it with --keyspace=events,listen-client-urls="), "{next}");
        follow(&site, next);
        site.shell("test ! -e wal/events");
        assert_eq!(site.start(flags).line(message), None);
    }
}

#[test]
fn a_failed_start_names_the_step_the_cause_and_the_remedy() {
    let site = Site::new("failures");
    site.shell("touch file");
    let settings = "invalid configuration";
    for (flag, message, cause, next) in [
        ("--listen-peer-urls=unix://file", "failed to listen", "listen unix", "--listen-peer-urls"),
        ("--cipher-suites=FOO", settings, "unexpected TLS cipher suite", "--cipher-suites"),
        ("--auto-compaction-retention=x", settings, "error parsing Compaction", "1h or 5"),
        ("--initial-cluster=b=http://localhost:2380", settings, "couldn't find", "-cluster"),
        ("--wal-dir=file", "cannot use WAL directory", "keyspace default: file", "another path"),
    ] {
        let line = site.fail(&[flag]);
        let error = line["error"].as_str().unwrap();
        assert_eq!(line["msg"], message, "{line}");
        assert_eq!(line["etcd-msg"], "discovery failed");
        assert!(error.starts_with(cause) && error.ends_with(next), "{line}");
    }
}
