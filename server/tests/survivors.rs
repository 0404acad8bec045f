//! Damaged, lost and copied WALs and checkpoints under the built binary. Each test takes the step
//! that a refusal prints, and ends with a member that serves the right data.

use std::fs::{self, File};
use std::path::Path;
use std::thread;

use ringbolt_proto::etcdserverpb::{PutRequest, PutResponse, StatusResponse};
use ringbolt_proto::method::Name;
use ringbolt_server::disk::data_dir::offline;

use crate::support::refusal::{follow, refusal};
use crate::support::site::DEFAULT;
use crate::support::{Harness, Server, cluster};

const WAL: &str = "--wal-dir=wal";
const EVENTS: &str = "--keyspace=events,listen-client-urls=unix://e.sock";
const MEMORY: &str = "--fsync=memory";
const TRIMMED: &str = "these files were copied from a running member; using their last whole state";

/// Writes `count` values of 50 KB that have nothing in common. 170 cause the first checkpoint.
fn churn(server: &Server, count: usize) {
    for _ in 0..count {
        let mut value = vec![0; 50_000];
        aws_lc_rs::rand::fill(&mut value).expect("random bytes");
        let request = PutRequest { key: "big".into(), value: value.into(), ..Default::default() };
        let response: PutResponse = server.call(Name::Put, &request);
        let revision = response.header.expect("a header").revision;
        if revision % 10 == 0 {
            let request =
                ringbolt_proto::etcdserverpb::CompactionRequest { revision, physical: true };
            server.call::<()>(Name::Compact, &request);
        }
    }
}

/// Writes a key that a checkpoint has, and one that only the WAL has.
fn fill(server: &mut Server) {
    server.put("key", "first value");
    churn(server, 190);
    assert!(server.read_until("checkpoint written"));
    server.put("late", "second value");
}

fn with_checkpoint(name: &str, flags: &[&str]) -> Harness {
    let harness = Harness::new(name);
    fill(&mut harness.start(flags));
    harness
}

/// Runs the command that the refusal of a start quotes.
fn recover(harness: &Harness, flags: &[&str], cause: &str) {
    follow(harness, &refusal(harness, flags, cause));
}

/// Moves away what the refusal of a start names, and returns that refusal.
fn move_away(harness: &Harness, flags: &[&str], cause: &str) -> String {
    let error = refusal(harness, flags, cause);
    let path = error.rsplit_once("move ").and_then(|(_, rest)| rest.split_once(" away"));
    harness.shell(&format!("mv {} $(mktemp -d -p .)", path.expect("a path").0));
    error
}

fn assert_fenced(server: &Server) {
    let status: StatusResponse = server.call(Name::Status, &());
    assert!(status.header.expect("a header").revision > 1 << 20);
    assert!(server.holds("key", "first value"));
    server.put("again", "works");
}

/// Saves a snapshot with `flags`, and serves it from another directory.
fn saved(harness: &Harness, flags: &str) -> Server {
    harness.shell(&format!("ringbolt snapshot save s.db {flags}"));
    harness.shell("rm -rf saved && ringbolt snapshot restore s.db --data-dir=saved");
    harness.start(&["--data-dir=saved"])
}

#[test]
fn a_checkpoint_outlives_the_disk_of_its_wal() {
    let harness = with_checkpoint("dead-disk", &[WAL]);
    assert!(!refusal(&harness, &["--wal-dir=typo"], "missing or empty").contains("recover"));
    harness.shell("mv wal dead && cp -a data before");
    let save = "ringbolt snapshot save s.db --data-dir=data 2>&1";
    harness.shell(&format!("{save} | grep 'check its mount.*add --accept-loss'"));
    harness.shell(&format!("{save} --keyspace=other | grep 'own data-dir, mount it'"));
    assert!(saved(&harness, "--data-dir=data --accept-loss").holds("key", "first value"));
    let (code, text) = harness.recover_with("--dry-run", DEFAULT);
    assert!(code == 0 && text.contains("(2 keys)\nlost  an unknown number"), "{text}");
    assert!(text.contains("not mounted, mount it"), "{text}");
    harness.shell("diff -r data before && test ! -e wal");
    for flag in [WAL, "--wal-dir=a new disk"] {
        harness.shell("rm -rf wal");
        recover(&harness, &[flag], "missing or empty");
        let server = harness.start(&[flag]);
        assert!(!server.holds("late", "second value"));
        assert_fenced(&server);
    }
    refusal(&harness, &["--wal-dir=dead"], "is an outdated copy");
}

#[test]
fn a_wal_that_returns_after_a_repair_still_has_its_writes() {
    let harness = with_checkpoint("returned", &[WAL]);
    harness.shell("mv wal away");
    recover(&harness, &[WAL], "missing or empty");
    assert_fenced(&harness.start(&[WAL]));
    harness.shell("mv wal new && mv away wal");
    refusal(&harness, &[WAL], "back after a repair");
    assert!(saved(&harness, "--data-dir=data --accept-loss").holds("late", "second value"));
    harness.shell("mv wal away && mv new wal");
    assert!(harness.start(&[WAL]).holds("again", "works"));
}

/// A lost WAL is replaced by `recover`, and returns after a further checkpoint. It then looks
/// damaged, but `recover` must refuse it as outdated and leave it unchanged.
#[test]
fn a_wal_that_returns_late_is_not_repaired() {
    let harness = with_checkpoint("returned-late", &[WAL]);
    harness.shell("mv wal away");
    recover(&harness, &[WAL], "missing or empty");
    let mut server = harness.start(&[WAL]);
    churn(&server, 400);
    assert!(server.read_until("checkpoint written"));
    drop(server);
    harness.shell("mv wal new && cp -a away wal");
    for mode in ["--accept-loss", "--dry-run"] {
        let (code, text) = harness.recover_with(mode, DEFAULT);
        harness.shell("diff -rq away wal");
        assert!(code == 1 && text.contains("is an outdated copy"), "{text}");
    }
    harness.shell("rm -r wal");
    recover(&harness, &[WAL], "missing or empty");
    assert_fenced(&harness.start(&[WAL]));
}

#[test]
fn a_snapshot_warns_of_an_outdated_wal() {
    let harness = Harness::new("outdated");
    harness.start(&[WAL]).put("key", "first value");
    harness.shell("cp -a wal early");
    harness.start(&[WAL]).put("late", "second value");
    harness.shell("mv wal current && mv early wal");
    harness.shell("ringbolt snapshot save s.db --data-dir=data 2>&1 | grep 'outdated copy'");
    assert!(saved(&harness, "--data-dir=data --wal-dir=wal").holds("key", "first value"));
    harness.shell("rm -r wal && mv current wal");
    assert!(harness.start(&[WAL]).holds("late", "second value"));
}

/// A copy of the WAL that lacks writes is refused or gets a warning, even if its manifest equals
/// that of the original, as it can after a kill.
#[test]
fn a_copy_of_the_wal_that_lacks_writes_is_not_used_silently() {
    let harness = Harness::new("stale-copy");
    let server = harness.start(&[WAL]);
    server.put("key", "first value");
    harness.shell("cp -a wal copy");
    server.put("late", "second value");
    drop(server);
    harness.shell("cp wal/default/mark copy/default");
    refusal(&harness, &["--wal-dir=copy"], "differs from");
    let recover = format!("ringbolt recover --dry-run --directory={DEFAULT}");
    harness.shell(&format!("{recover} --wal-directory=copy/default 2>&1 | grep 'differs from'"));
    let save = "ringbolt snapshot save s.db --data-dir=data --wal-dir=copy";
    harness.shell(&format!("{save} 2>&1 | grep -i 'warning.*can lack the last writes'"));
    assert!(saved(&harness, "--data-dir=data").holds("late", "second value"));
}

#[test]
fn an_outdated_wal_is_known_at_other_paths() {
    let harness = Harness::new("outdated-moved");
    harness.start(&[WAL]).put("key", "first value");
    harness.shell("cp -a wal early");
    harness.start(&[WAL]).put("late", "second value");
    harness.shell("rm -r wal && mv early wal");
    let error = offline::read_store(&harness.path.join("data"), None).expect_err("a refusal");
    assert!(error.contains("is an outdated copy"), "{error}");
    // Go on with a copy, because this test process still holds the lock of `data`.
    harness.shell("cp -a data moved && rm -r data && mv wal early");
    let recover = "ringbolt recover --accept-loss --directory=moved/member/keyspaces/default";
    let advice = "outdated copy.*--wal-dir early/default --accept-loss";
    harness.shell(&format!("{recover} --wal-directory=early/default 2>&1 | grep '{advice}'"));
    for wal in ["early", "early/default"] {
        let flags = format!("--data-dir=moved --wal-dir={wal} --accept-loss");
        assert!(saved(&harness, &flags).holds("key", "first value"));
    }
}

#[test]
fn the_folder_above_a_moved_wal_does_not_get_a_new_one() {
    let harness = with_checkpoint("above", &[WAL]);
    harness.shell("mv data moved && mv wal logs");
    let recover = "ringbolt recover --accept-loss --directory=moved/member/keyspaces/default";
    harness.shell(&format!("{recover} --wal-directory=logs 2>&1 | grep 'WAL is in logs/default'"));
    harness.shell(&format!("{recover} --wal-directory=logs/default"));
    assert!(harness.start(&["--data-dir=moved", "--wal-dir=logs"]).holds("late", "second value"));
}

#[test]
fn without_the_manifest_a_loss_has_no_bound() {
    let harness = Harness::new("unbounded");
    let server = harness.start(&[]);
    server.put("key", "first value");
    server.put("late", "second value");
    drop(server);
    harness.shell(&format!(
        "cd {DEFAULT} && rm mark && file=$(grep -l 'second value' *.wal) && \
         at=$(grep -abo 'second value' $file | cut -d: -f1) && \
         truncate -s $((at / 4096 * 4096)) $file"
    ));
    let (code, text) = harness.recover_with("--dry-run", DEFAULT);
    assert!(
        code == 0 && text.contains("(1 keys)") && text.contains("any number of later"),
        "{text}"
    );
}

/// The WALs of two keyspaces are lost. The one with a checkpoint is recovered. The default keyspace
/// has none, and so has nothing left and is moved away.
#[test]
fn each_keyspace_of_a_dead_disk_gets_its_own_step() {
    let (harness, flags) = (Harness::new("keyspaces"), [WAL, EVENTS]);
    let mut server = harness.start(&flags);
    server.select_socket("e.sock");
    fill(&mut server);
    drop(server);
    harness.shell("rm -r wal");
    let text = harness.recover(DEFAULT).1;
    assert!(text.contains("mount it") && text.contains("There is no checkpoint"), "{text}");
    follow(&harness, &move_away(&harness, &flags, "keyspace default"));
    recover(&harness, &flags, "keyspace events");
    let mut server = harness.start(&flags);
    server.select_socket("e.sock");
    assert_fenced(&server);
}

#[test]
fn the_last_member_of_a_cluster_is_forced_from_its_checkpoint() {
    let all = cluster::harnesses("last");
    let flags = [0, 1, 2].map(|index| cluster::flags(&all, index));
    let flags = flags.each_ref().map(|it| [&it[0], &it[1], &it[2], WAL]);
    let mut servers = [0, 1, 2].map(|index| all[index].spawn(&flags[index]));
    assert!(servers.iter_mut().all(|it| it.read_until("successfully notified init daemon")));
    fill(&mut servers[0]);
    drop(servers);
    all[0].shell("rm -r wal");
    let forced = [&flags[0][..], &["--force-new-cluster"]].concat();
    recover(&all[0], &forced, "no WAL found");
    assert_fenced(&all[0].start(&forced));
}

#[test]
fn recover_mends_each_damage_to_the_wal() {
    let harness = with_checkpoint("damaged", &[]);
    // The checkpoint is lost, but the segments that it has made obsolete still hold everything up
    // to it.
    harness.shell(&format!("cp -a data whole && rm {DEFAULT}/*.checkpoint"));
    recover(&harness, &[], "expected a checkpoint");
    assert!(harness.start(&[]).holds("late", "second value"));
    harness.start(&["--data-dir=whole"]).terminate();
    let last = "$(grep -l 'second value' *.wal)";
    for (damage, cause, keeps_all) in [
        ("rm mark members *.wal", "expected a manifest", false),
        ("rm *.wal", "no file", false),
        (&format!("truncate -s 5000 {last}"), "5000 bytes", false),
        (&format!("sed -i 's/second value/rotten value/' {last}"), "checksum", false),
        ("rm mark", "expected a manifest", true),
        ("head -c 8192 /dev/zero > mark", "one of two slots", true),
        ("rm mark *.wal", "expected a manifest", false),
    ] {
        harness.shell(&format!("rm -rf data && cp -a whole data && cd {DEFAULT} && {damage}"));
        recover(&harness, &[], cause);
        let server = harness.start(&[]);
        assert_eq!(server.holds("late", "second value"), keeps_all, "{damage}");
        assert_fenced(&server);
    }
    for damage in ["rm", "truncate -s 5000"] {
        harness.shell(&format!("{damage} {DEFAULT}/*.checkpoint"));
        let error = refusal(&harness, &[], "restore this directory from a copy");
        assert!(!error.contains("recover") && harness.recover(DEFAULT).0 == 1, "{error}");
        harness.shell("rm -r data && cp -a whole data");
        assert!(harness.start(&[]).holds("late", "second value"));
    }
}

#[test]
fn a_wal_that_is_older_than_the_checkpoint() {
    let harness = Harness::new("stale");
    let mut server = harness.start(&[WAL]);
    await_prepared_segment(&harness, "wal/default");
    harness.shell("mkdir -p old/default && cd wal/default && cp data-dir mark *.wal ../../old/*");
    fill(&mut server);
    drop(server);
    harness.shell("mv wal current && mv old wal");
    refusal(&harness, &[WAL], "start with the current WAL");
    harness.shell("cp -a data other");
    assert!(
        harness.start(&["--data-dir=other", "--wal-dir=current"]).holds("late", "second value")
    );
    harness.shell("ringbolt snapshot save s.db --data-dir=data 2>&1 | grep 'add --accept-loss'");
    recover(&harness, &[WAL], "is older than the checkpoint");
    assert_fenced(&harness.start(&[WAL]));
}

#[test]
fn an_old_copy_that_was_laid_over_the_directory() {
    let harness = Harness::new("laid-over");
    harness.start(&[]).put("key", "first value");
    harness.shell("cp -a data old");
    fill(&mut harness.start(&[]));
    harness.shell("cp -a --remove-destination old/. data");
    recover(&harness, &[], "from an older copy");
    assert_fenced(&harness.start(&[]));
}

#[test]
fn memory_mode_on_a_wal_and_on_a_damaged_manifest() {
    let harness = Harness::new("mode");
    harness.start(&[]).put("key", "first value");
    let error = refusal(&harness, &[MEMORY], "start with another --fsync, or move it away");
    assert!(harness.start(&["--fsync=safe"]).holds("key", "first value"));
    harness.shell(&format!("mv {} away", error.split(": ").nth(1).unwrap()));
    drop(harness.start(&[MEMORY]));
    harness.shell(&format!("head -c 8192 /dev/zero > {DEFAULT}/mark"));
    move_away(&harness, &[MEMORY], "one of two slots");
    harness.start(&[MEMORY]).put("again", "works");
}

#[test]
fn a_wal_that_another_process_has_locked() {
    let harness = Harness::new("locked");
    harness.start(&[]).put("key", "first value");
    let holder = File::open(harness.path.join(DEFAULT).join("mark")).unwrap();
    holder.lock().unwrap();
    refusal(&harness, &[], "has locked this WAL; if that is this member, stop that process");
    holder.unlock().unwrap();
    assert!(harness.start(&[]).holds("key", "first value"));
}

/// Copies a running store to `copy`, as a slow backup would. `between` runs in the middle, and the
/// files in the WAL's `folder` whose names end in `last` are read after it, although they were
/// listed before.
fn copy(harness: &Harness, folder: &str, last: &str, between: impl FnOnce()) {
    await_prepared_segment(harness, folder);
    harness.shell("mkdir copy && { cp -r data wal copy || test -d copy/data; }");
    // File times are too coarse to prove the order of closer events.
    thread::sleep(std::time::Duration::from_millis(100));
    between();
    for entry in fs::read_dir(harness.path.join("copy").join(folder)).expect("a folder").flatten() {
        if entry.file_name().to_string_lossy().ends_with(last) {
            fs::copy(harness.path.join(folder).join(entry.file_name()), entry.path())
                .expect("the file is still there");
        }
    }
}

/// Waits until the manifest lists the next segment. A copy that lacks it would need `recover`.
fn await_prepared_segment(harness: &Harness, folder: &str) {
    let is_prepared = || {
        let bytes = fs::read(harness.path.join(folder).join("mark")).expect("a manifest");
        thread::sleep(std::time::Duration::from_millis(50));
        bytes[112..116] != [0; 4]
    };
    assert!((0..1200).any(|_| is_prepared()), "no segment is prepared");
}

/// Writes a key, and waits until the manifest in `folder` promises a batch that the copy lacks.
fn write_and_idle(harness: &Harness, server: &Server, folder: &str) {
    // The copy's own manifest does not tell where the copy ends, because a manifest records the
    // last durable batch only after the WAL has been idle for a while.
    let last_copied = last_batch(&harness.path.join("copy").join(folder));
    server.put("late", "second value");
    let is_recorded = || {
        thread::sleep(std::time::Duration::from_millis(50));
        let manifest = fs::read(harness.path.join(folder).join("mark")).expect("a manifest");
        let watermark = number_at(&manifest, 88);
        watermark > last_copied
    };
    assert!((0..1200).any(|_| is_recorded()), "the manifest does not record the write");
}

/// The sequence number of the last batch in the segments in `folder`.
fn last_batch(folder: &Path) -> u64 {
    let paths = fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry").path());
    let segments = paths.filter(|path| path.extension().is_some_and(|it| it == "wal"));
    let last_in_segment = |path| {
        let bytes = fs::read(path).expect("a segment");
        let headers = bytes.as_chunks::<128>().0.iter().filter(|chunk| chunk.starts_with(b"RBWB"));
        headers.map(|header| number_at(header, 24)).max()
    };
    segments.filter_map(last_in_segment).max().expect("a batch")
}

fn number_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("8 bytes"))
}

#[test]
fn a_copy_of_a_running_member_starts() {
    let harness = Harness::new("copied");
    let server = harness.start(&[]);
    server.put("key", "first value");
    copy(&harness, DEFAULT, "mark", || write_and_idle(&harness, &server, DEFAULT));
    drop(server);
    // In the member's own files, the same bytes are writes that the disk has lost.
    harness.shell(&format!("cp copy/{DEFAULT}/*.wal {DEFAULT}"));
    recover(&harness, &[], "zeros, expected batch");
    assert_fenced(&harness.start(&[]));
    // As kubeadm puts it back, without the file times.
    harness.shell("rm -r data && cp -r copy/data data");
    let server = harness.start(&[]);
    assert_eq!(server.count(TRIMMED), 1);
    assert_fenced(&server);
}

#[test]
fn a_copy_of_a_dead_member_with_a_gap_is_refused() {
    let harness = Harness::new("zeroed");
    let server = harness.start(&[]);
    server.put("key", "first value");
    server.put("middle", "older segment");
    churn(&server, 100);
    drop(server);
    harness.shell(
        "mv data hurt && cd hurt/member/keyspaces/default && \
         file=$(grep -l 'older segment' *.wal | tail -1) && cp -a $file whole && \
         at=$(grep -abo 'older segment' $file | head -1 | cut -d: -f1) && \
         truncate -s $((at / 4096 * 4096)) $file && truncate -r whole $file && \
         touch -r whole $file && rm whole",
    );
    let tar = |flag| format!("mkdir data && tar -c {flag} -C hurt . | tar -x -C data");
    for how in ["cp -r hurt data", &tar("--format=gnu"), &tar("--mtime=@9"), "cp -a hurt data"] {
        harness.shell(&format!("rm -rf data && {how}"));
        refusal(&harness, &[], "--accept-loss");
    }
    recover(&harness, &[], "zeros, expected batch");
    assert_fenced(&harness.start(&[]));
}

#[test]
fn a_cluster_starts_from_copies_of_its_running_members() {
    let all = cluster::harnesses("copies");
    // After an election between two copies, the older copies could elect another leader of `events`
    // in the same term. The newer copy would then rightly be refused as another history.
    let servers = cluster::start_all_with(&all, &["--election-timeout=5000"]);
    servers[0].put("key", "first value");
    for harness in &all {
        copy(harness, DEFAULT, "mark", || write_and_idle(harness, &servers[0], DEFAULT));
    }
    drop(servers);
    all.iter().for_each(|harness| harness.shell("rm -r data && mv copy/data data"));
    for server in &cluster::start_all(&all) {
        assert_eq!(server.count(TRIMMED), 1);
        assert!(server.holds("late", "second value"));
        assert_fenced(server);
    }
}

/// A copy of a stopped member that lacks its checkpoint is refused. Its older files still hold
/// every write, but nothing shows that it was taken from a running member, which would explain the
/// gap.
#[test]
fn a_copy_of_a_dead_member_without_its_checkpoint_is_refused() {
    let harness = with_checkpoint("no-checkpoint", &[]);
    harness.shell(&format!("mv data dead && cp -a dead data && rm {DEFAULT}/*.checkpoint"));
    recover(&harness, &[], "expected a checkpoint");
    let server = harness.start(&[]);
    assert!(server.holds("late", "second value"));
    assert_fenced(&server);
}

#[test]
fn a_copy_that_began_during_a_checkpoint_starts() {
    let harness = with_checkpoint("unfinished", &[]);
    harness.shell("mv data original && cp -a original data");
    harness
        .shell(&format!("set {DEFAULT}/*.checkpoint && truncate -s 4096 $1 && mv $1 $1.partial"));
    let server = harness.start(&[]);
    assert_eq!(server.count(TRIMMED), 1);
    assert!(server.holds("late", "second value"));
}

/// A checkpoint is written while the store is being copied, and the copy still has the earlier
/// writes. If the segments were read last, it may look like a stopped member's copy without its
/// checkpoint, and then needs `recover`.
#[test]
fn a_copy_across_a_checkpoint_keeps_the_earlier_writes() {
    for last in ["mark", ".wal"] {
        let harness = Harness::new("across");
        let mut server = harness.start(&[]);
        server.put("key", "first value");
        churn(&server, 140);
        copy(&harness, DEFAULT, last, || {
            churn(&server, 45);
            assert!(server.read_until("checkpoint written"));
        });
        drop(server);
        let flags = ["--data-dir=copy/data"];
        if let Some(line) = harness.spawn(&flags).failure() {
            let error = line["error"].as_str().unwrap();
            assert!(last == ".wal" && error.contains("expected a checkpoint"), "{last}: {error}");
            follow(&harness, error);
        }
        assert!(harness.start(&flags).holds("key", "first value"), "{last}");
    }
}

#[test]
fn a_copy_with_a_separate_wal_is_read_beside_its_original() {
    let harness = Harness::new("beside");
    let server = harness.start(&[WAL]);
    server.put("key", "first value");
    copy(&harness, "wal/default", "mark", || write_and_idle(&harness, &server, "wal/default"));
    drop(server);
    harness.shell("cp -a wal before");
    harness.shell("ringbolt snapshot save s.db --data-dir=copy/data 2>&1 | grep 'with --wal-dir'");
    let flags = ["--data-dir=copy/data", "--wal-dir=copy/wal"];
    assert!(saved(&harness, &flags.join(" ")).holds("key", "first value"));
    harness.shell("rm copy/wal/default/mark");
    recover(&harness, &flags, "is missing");
    assert_fenced(&harness.start(&flags));
    harness.shell("diff -r wal before");
    assert!(harness.start(&[WAL]).holds("late", "second value"));
}

#[test]
fn recover_names_the_keyspace_of_a_nested_store() {
    let harness = Harness::new("nested");
    harness.start(&[]).put("key", "first value");
    harness.shell("mv data member && mkdir data && mv member data");
    let (code, text) = harness.recover("data");
    assert!(code == 1 && text.contains("one level too deep"), "{text}");
    harness.shell(&format!("{} | grep 'at revision 2'", text.lines().last().unwrap()));
}
