//! Every verdict with every command, on directories that a shell script arranges. No server runs
//! here; `server/tests/advice/` takes the steps in the refusals.

use std::collections::BTreeSet;

use super::Action::*;
use super::Verdict::*;
use super::*;
use crate::scratch::Scratch;

const START: Command<'_> = Command::Start { keyspace: "default", is_memory: false };
const COMMANDS: [Command<'_>; 5] =
    [START, Command::Recover, Command::Save, Command::Export, Command::Convert];
const REFUSED: [Action; 5] = [Refuse; 5];
const RESCUED: [Action; 5] = [Refuse, Refuse, Warn, Refuse, Refuse];

/// A single member whose keyspace `$D` is paired with `$W`, at generation 2. `record FILE PATH
/// GENERATION ID` writes a record.
const PAIRED: &str = r#"set -e; D=member/keyspaces/default W=wal/default; mkdir -p $D $W
    record() {
        printf '{"confirmed":true,"generation":%s,"id":"%s","path":"%s"}' \
            ${3:-2} ${4:-7} "$(pwd -P)/$2" > $1
    }
    record $D/wal-dir $W; record $W/data-dir $D
    echo manifest > $W/mark; echo entries > $W/00000001.wal
    touch $D/$(printf %020d-%016x 1 1).checkpoint"#;

/// The script that changes the pair, the verdict, the action of each of `COMMANDS`, and whether the
/// WAL directory would be removed with the store.
type Row = (&'static str, Verdict, [Action; 5], bool);

const WITH_WAL_DIRECTORY: &[Row] = &[
    ("true", Paired, [Use; 5], true),
    ("record $W/data-dir $D 3; sed -i s/true/false/ $W/data-dir", Paired, [Use; 5], true),
    ("record $W/data-dir gone", Moved, [Use; 5], true),
    ("cp -a $W old; record $D/wal-dir old", Moved, [Use; 5], true),
    ("mkdir original; record $W/data-dir original", Moved, [Use, Use, Use, Use, Refuse], false),
    (
        "cp -a $D original; record $W/data-dir original",
        Shared,
        [Use, Refuse, Refuse, Refuse, Refuse],
        false,
    ),
    ("rm -r $D/* $W", New, [Create, UseInside, UseInside, UseInside, UseInside], false),
    (
        "mv $D/wal-dir $D/wal-dir.pending",
        New,
        [Create, UseInside, UseInside, UseInside, UseInside],
        true,
    ),
    (
        "rm $D/wal-dir $W/data-dir; mv $W/* $D; touch member/unstarted",
        FirstMove,
        [Move, UseInside, UseInside, UseInside, UseInside],
        true,
    ),
    ("cp $W/mark $D; touch member/unstarted", FirstMove, [Move, Use, Use, Use, Use], true),
    ("rm $W/data-dir; touch $D/wal-dir.adopt", Adopting, [Adopt, Use, Use, Use, Refuse], false),
    ("record $W/data-dir $D 1", Outdated, RESCUED, true),
    ("cp -a $W old; record $D/wal-dir old; echo later > old/mark", StaleCopy, RESCUED, true),
    (
        "cp -a $W old; record $D/wal-dir old; echo later >> old/00000001.wal",
        StaleCopy,
        RESCUED,
        true,
    ),
    ("cp -a $W old; record $D/wal-dir old; touch old/00000002.wal", StaleCopy, RESCUED, true),
    ("record $W/data-dir $D 3", OlderData, RESCUED, true),
    ("record $W/data-dir gone 3", OlderData, RESCUED, true),
    ("rm -r $W", Lost, [Refuse, BeginAnew, Use, Refuse, Refuse], false),
    ("rm -r $W $D/*.checkpoint", Lost, [Refuse, Refuse, Use, Refuse, Refuse], false),
    ("rm -r $W; touch $D/members", Lost, [Refetch, BeginAnew, Use, Refuse, Refuse], false),
    (
        "mv $W old; record $D/wal-dir old; cp -a $D original; record old/data-dir original",
        CopyWithoutWal,
        [Refuse, BeginAnew, Use, Refuse, Refuse],
        false,
    ),
    ("mv $W old; record $D/wal-dir old; touch $D/members", Elsewhere, REFUSED, false),
    ("mv $W old; record $D/wal-dir old; record old/data-dir gone", Elsewhere, REFUSED, false),
    ("mv $W old; mkdir $W; mv old $W", InSubfolder, REFUSED, false),
    ("rm -r $W $D/wal-dir", Untraceable, REFUSED, false),
    (
        "mkdir other; record other/wal-dir $W 2 8; record $W/data-dir other 2 8",
        InUse,
        REFUSED,
        false,
    ),
    ("record $W/data-dir $D 2 8", Foreign, REFUSED, false),
    ("mkdir other; record $W/data-dir other 3", Foreign, REFUSED, false),
    ("rm $D/wal-dir", Unclaimed, REFUSED, false),
    ("rm $W/data-dir", Unproven, REFUSED, false),
    ("echo rot > $D/wal-dir", Unproven, REFUSED, false),
    ("rm $D/wal-dir; mv $W/mark $D; rm -r $W", StillInside, REFUSED, false),
    (
        "rm $D/wal-dir $W/data-dir; mv $W/mark $D; touch $D/wal-dir.adopt",
        BeingMoved,
        REFUSED,
        false,
    ),
    ("cp $W/mark $D", StrayFiles, REFUSED, true),
    ("rm $W/data-dir; touch $W/members", WrongKind, REFUSED, false),
];

const WITHOUT_WAL_DIRECTORY: &[Row] = &[
    ("rm $D/wal-dir; mv $W/mark $D", Inside, [UseInside; 5], false),
    ("true", Unnamed, REFUSED, false),
    ("mv $D/wal-dir $D/wal-dir.adopt", BeingMoved, REFUSED, false),
    ("mv $D/wal-dir $D/data-dir", WrongKind, REFUSED, false),
];

fn arrange(name: &str, script: &str, has_wal_directory: bool) -> (Scratch, Pair) {
    let root = Scratch::new(name);
    let mut shell = std::process::Command::new("sh");
    let status = shell.arg("-c").arg(format!("{PAIRED}; {script}")).current_dir(&root.0).status();
    assert!(status.unwrap().success(), "{script}");
    let wal = has_wal_directory.then(|| root.0.join("wal/default"));
    let pair = Pair::read(&root.0.join("member/keyspaces/default"), wal.as_deref()).unwrap();
    (root, pair)
}

#[test]
fn every_command_acts_on_every_verdict_as_the_table_says() {
    let mut seen = BTreeSet::new();
    for (rows, has_wal_directory) in [(WITH_WAL_DIRECTORY, true), (WITHOUT_WAL_DIRECTORY, false)] {
        for &(script, verdict, actions, is_removed) in rows {
            let (_root, pair) = arrange("verdicts", script, has_wal_directory);
            assert_eq!(pair.verdict, verdict, "{script}");
            assert_eq!(COMMANDS.map(|command| pair.action(command)), actions, "{script}");
            assert_eq!(pair.may_remove_wal(), is_removed, "{script}");
            assert_eq!(pair.warning().is_some(), actions.contains(&Warn), "{script}");
            // No command silently uses a WAL that a start refuses (VE2). An empty WAL directory is
            // exempt: it has no WAL to use, and the engine says so.
            let has_wal = pair.facts.wal.as_ref().is_some_and(|wal| wal.has_wal);
            assert!(!(has_wal && actions[0] == Refuse && actions.contains(&Use)), "{script}");
            seen.insert(verdict as usize);
        }
    }
    assert_eq!(
        Vec::from_iter(seen),
        Vec::from_iter(0..=WrongKind as usize),
        "a verdict has no row"
    );
}

#[test]
fn a_refusal_names_the_flag_of_its_own_command() {
    let (root, pair) = arrange("flags", "mv wal old; record $D/wal-dir old/default", true);
    let old = root.0.canonicalize().unwrap().join("old");
    let old = old.display();
    for (command, advice) in [
        (START, format!("start with --wal-dir={old},")),
        (Command::Recover, format!("give --wal-directory={old}/default,")),
        (Command::Export, format!("give --wal-dir={old},")),
    ] {
        let refusal = pair.permit(command).unwrap_err();
        assert!(refusal.contains(&advice), "{refusal}");
    }
}
