//! The steps that replace a whole store survive a power cut after each of their system calls.
//!
//! The built binary runs a step under strace (`trace`). Its calls are replayed on a simulated disk
//! that loses what was not synced (`disk`), and the binary runs again on each state that a cut can
//! leave (`cuts`). In each state:
//! - etcd either refuses the directory, or finds the right data in it;
//! - the step can be repeated, and ends with the right data;
//! - what the step has reported as done is done.

mod cuts;
mod disk;
mod fixtures;
mod trace;

use std::path::Path;

use cuts::{Moment, Recording, is_full_tier};
use ringbolt_test_support::skip;
use trace::Call;

use crate::support::refusal::{run, succeed};
use crate::support::{Harness, READY, etcd};

/// The two places of the WAL.
const INSIDE: &str = "";
const SEPARATE: &str = "--wal-dir=wal";

/// The directories of one member, whose store has "key".
struct Member {
    harness: Harness,
    wal: &'static str,
}

impl Member {
    /// A directory of etcd.
    fn of_etcd(name: &str, wal: &'static str) -> Member {
        let harness = Harness::new(name);
        etcd::with_learner(&harness);
        if wal == SEPARATE {
            harness.shell("mv data/member/wal wal");
        }
        Member { harness, wal }
    }

    /// A directory that a server has converted.
    fn converted(name: &str, wal: &'static str) -> Member {
        let member = Member::of_etcd(name, wal);
        member.harness.start(&member.flags()).terminate();
        member
    }

    fn flags(&self) -> Vec<&str> {
        ["--shards=1", "--io-engine=epoll"].into_iter().chain(self.wal.split_whitespace()).collect()
    }

    fn set_key(&self, value: &'static str) {
        self.harness.start(&self.flags()).put("key", value);
    }

    /// Moves a converted store out of `member/`, as layout 5 has it.
    fn flatten(&self) {
        self.harness.shell(
            "mv data/member/keyspaces data/member/member.etcd data && rm -r data/member \
             && echo ringbolt data 5 > data/ringbolt \
             && echo Ringbolt has converted this data directory. > data/member \
             && find . -name data-dir -exec sed -i 's,/member/keyspaces/,/keyspaces/,' {} +",
        );
    }

    /// Records a start, up to the acknowledgement of a write.
    fn trace_start(&self) {
        let mut server = self.harness.spawn_with(trace::program(&self.harness.path), &self.flags());
        assert!(server.read_until(READY), "{:?}", server.last_line());
        server.put("later", "acknowledged");
        server.terminate();
        assert!(!server.read_until("the end of the log"));
    }

    fn convert_line(&self, action: &str) -> String {
        format!("convert {action} --data-dir=data {}", self.wal)
    }

    fn trace_command(&self, line: &str) {
        let output = trace::program(&self.harness.path).args(line.split_whitespace()).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    }

    fn convert(&self, action: &str) -> Result<String, String> {
        let (code, text) = run(&self.harness, &self.convert_line(action));
        if code == 0 { Ok(text) } else { Err(format!("{action}: {text}")) }
    }

    /// The ids, revision and hash that etcd would start with; `None` if it would refuse. The suite
    /// `convert` shows that these files stop it.
    fn etcds_view(&self) -> Result<Option<String>, String> {
        let path = |name| self.harness.path.join("data").join(name);
        if path(".touch").is_dir() || path("member").is_file() || path("member/snap").is_file() {
            return Ok(None);
        }
        let has_snap = |entry: std::fs::DirEntry| entry.path().extension() == Some("snap".as_ref());
        if !path("member/snap").read_dir().into_iter().flatten().flatten().any(has_snap) {
            return Err("etcd would start without its files".to_owned());
        }
        let table = self.convert("--dry-run")?;
        Ok(Some(table.split_once("memory needed").expect("a table").0.to_owned()))
    }

    /// Checks that etcd refuses the directory, or has the view `expected`. Returns which.
    fn etcd_starts(&self, expected: Option<&str>) -> Result<bool, String> {
        match self.etcds_view()? {
            Some(view) if Some(&view[..]) != expected => Err(format!("etcd would serve {view}")),
            view => Ok(view.is_some()),
        }
    }

    /// Checks that a start serves `value`, and keeps etcd out from then on.
    fn check_start(&self, value: &str, moment: Moment) -> Result<(), String> {
        let mut server = self.harness.spawn(&self.flags());
        if !server.read_until(READY) {
            return Err(format!("the start is refused: {:?}", server.last_line()));
        }
        let has_later = moment == Moment::During || server.holds("later", "acknowledged");
        if !server.holds("key", value) || !has_later {
            return Err("an acknowledged write is lost".to_owned());
        }
        self.check_only_member()?;
        self.etcd_starts(None).map(drop)
    }

    /// Checks that `etcdutl` would find an empty directory once `member/` is moved away.
    fn check_only_member(&self) -> Result<(), String> {
        let entries = self.harness.path.join("data").read_dir().expect("a directory").flatten();
        match entries.map(|entry| entry.file_name()).find(|name| name != "member") {
            Some(name) => Err(format!("{name:?} is beside member/")),
            None => Ok(()),
        }
    }

    /// Checks that `action` has given etcd the view `expected`, or does so when it is repeated.
    fn check_return(&self, action: &str, expected: &str, moment: Moment) -> Result<(), String> {
        let mut starts = self.etcd_starts(Some(expected))?;
        if moment == Moment::During {
            self.convert(action)?;
            starts = self.etcd_starts(Some(expected))?;
        }
        let ours = ["data/member.partial", "data/member.to-etcd", "wal/default/mark"];
        match ours.iter().find(|path| self.harness.path.join(path).exists()) {
            Some(path) => Err(format!("{path} is left")),
            None if starts => self.check_only_member(),
            None => Err("etcd is still kept out".to_owned()),
        }
    }

    /// Cuts a start, after which the key has `value`.
    fn cut_start(&self, value: &str) {
        let (before, step) = (self.etcds_view().expect("etcd's files"), || self.trace_start());
        Recording::of(&self.harness, &step).assert_survives(&|moment| {
            self.etcd_starts(before.as_deref().filter(|_| moment == Moment::During))?;
            self.check_start(value, moment)
        });
    }

    /// Cuts a return to etcd. In the full tier, a supervisor also starts Ringbolt after each cut.
    fn cut_return(&self, action: &str, value: &str) {
        let step = || self.trace_command(&self.convert_line(action));
        let recording = Recording::of(&self.harness, &step);
        let expected = self.etcds_view().expect("etcd's files").expect("etcd starts");
        assert_eq!(self.check_start(value, Moment::During), Ok(()));
        recording.assert_survives(&|moment| self.check_return(action, &expected, moment));
        if is_full_tier() {
            recording.assert_survives(&|_| self.check_start(value, Moment::During));
        }
    }
}

/// The places of the WAL to test. A separate WAL directory only adds calls, so the quick tier tests
/// only that.
fn wal_places() -> impl Iterator<Item = &'static str> {
    [SEPARATE].into_iter().chain(is_full_tier().then_some(INSIDE))
}

#[test]
fn migration() {
    if skip::lacks_strace() {
        return;
    }
    if is_full_tier() && !skip::cannot_run("xz --version") {
        ["layout5-stopped", "layout1-killed"].into_iter().for_each(fixtures::kill_migration);
    }
    for wal in wal_places() {
        let member = Member::converted("migration", wal);
        member.set_key("new");
        member.flatten();
        member.cut_start("new");
    }
}

#[test]
fn conversion() {
    if skip::lacks_strace() {
        return;
    }
    wal_places().for_each(|wal| Member::of_etcd("conversion", wal).cut_start("old"));
}

/// Release 0.4.0 left the folders of each conversion beside `member/`.
#[test]
fn kept_folders_move_in() {
    if skip::lacks_strace() {
        return;
    }
    let member = Member::converted("kept", INSIDE);
    member.harness.shell(
        "cd data && mv member/member.etcd . && mkdir set-aside-1 && echo kept > set-aside-1/file",
    );
    let step = || member.trace_start();
    Recording::of(&member.harness, &step).assert_survives(&|moment| {
        member.check_start("old", moment)?;
        assert_eq!(member.harness.read("data/member/set-aside-1/file"), "kept\n");
        member.convert("--undo --accept-loss").map(drop)
    });
}

#[test]
fn undo() {
    if skip::lacks_strace() {
        return;
    }
    wal_places().for_each(|wal| Member::converted("undo", wal).cut_return("--undo", "old"));
    if is_full_tier() {
        let member = Member::converted("undo", SEPARATE);
        member.flatten();
        member.cut_return("--undo", "old");
    }
}

#[test]
fn handback() {
    if skip::lacks_strace() {
        return;
    }
    for wal in wal_places() {
        let member = Member::converted("handback", wal);
        member.set_key("new");
        member.cut_return("--to-etcd", "new");
    }
}

/// The first start of a restored store sets the WAL of the store before it aside.
#[test]
fn swap() {
    if skip::lacks_strace() {
        return;
    }
    let member = Member { harness: Harness::new("swap"), wal: SEPARATE };
    member.set_key("old");
    succeed(&member.harness, "snapshot save --data-dir data saved.db");
    member.set_key("ruined");
    member.harness.shell("rm -r data");
    succeed(&member.harness, "snapshot restore saved.db --data-dir data");
    member.cut_start("old");
}

/// A killed start has created the WAL directory but not synced it. The next start must sync it, or
/// a power cut would lose the whole WAL with it.
#[test]
fn a_wal_directory_that_a_killed_start_has_made_is_synced() {
    if skip::lacks_strace() {
        return;
    }
    let member = Member::of_etcd("killed", SEPARATE);
    let (step, check) = (|| member.trace_start(), |moment| member.check_start("old", moment));
    let makes_it = |call: &Call| matches!(call, Call::MakeFolder(path) if path.starts_with("wal"));
    let count = Recording::of(&member.harness, &step).cut_after_kills(&check, makes_it);
    assert!(count.unwrap() > 0);
}

/// Tests the checker itself: removing the sync of a file, or those of a folder, from a recorded
/// `convert --to-etcd` must make it fail. No kill would reveal either.
#[test]
fn a_missing_sync_is_found() {
    if skip::lacks_strace() {
        return;
    }
    let member = Member::converted("missing-sync", INSIDE);
    let step = || member.trace_command(&member.convert_line("--to-etcd"));
    let whole = Recording::of(&member.harness, &step);
    let expected = member.etcds_view().unwrap();
    let check = |_| member.etcd_starts(expected.as_deref()).map(drop);
    whole.cut_everywhere(&check).unwrap();
    for (name, symptom) in [("snap/db", "data/member/snap/db"), ("wal", "has no WAL of etcd")] {
        let (mut faulty, path) = (whole.clone(), Path::new("data/member.to-etcd").join(name));
        faulty.calls.retain(|call| !matches!(call, Call::Sync(synced) if *synced == path));
        let failure = faulty.cut_everywhere(&check).unwrap_err();
        assert!(failure.split("The cut").next().unwrap().contains(symptom), "{failure}");
    }
}
