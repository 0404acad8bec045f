//! Fuzzes startup on damaged or forged files of a stopped member.
//!
//! ```text
//! input: | fixture (1), below 128 | damage | damage | …      see `damage`
//!        | fixture (1), from 128 on | forgery | forgery | …   see `forge`
//! ```
//!
//! - FF1 Startup terminates without a panic, whatever the files contain.
//! - FF2 After one damage, the member has exactly its previous state, or refuses to start and names
//!   the position. A crashed member may lose its last writes, if the WAL had not yet recorded them
//!   as durable (its watermark).
//! - FF3 After several injections, a member that starts has a consistent state.
//! - FF4 Forged files, which have valid checksums, are refused with file, offset, expected and
//!   found values. If they are accepted, the state is consistent, and the member handles a write
//!   and shuts down.
//!
//! The files are the fixtures of `corrupt`, which have small segments.

use std::sync::LazyLock;

mod checksums;
mod forge;

use ringbolt_engine::checkpoint::LoadError;
use ringbolt_engine::replica::{OpenError, Replica};
use ringbolt_engine::state::{Command, Member, Members};
use ringbolt_engine::wal;
use ringbolt_engine::{MemberId, Revision};
use ringbolt_proto::etcdserverpb::PutRequest;

use crate::corrupt::checker::check_start;
use crate::corrupt::damage::{Damage, Injection};
pub use crate::corrupt::fixture::Files;
use crate::corrupt::fixture::{
    Fixture, config, machine_with, open_and_observe, run as run_process,
};
use crate::script::{Script, put_long_slice};
use checksums::Layout;

/// The seeds of short fixtures that cover each way in which a process ends. The last one runs in
/// `Mode::NoFsync`.
const FIXTURE_SEEDS: [u64; 7] = [3, 5, 8, 11, 12, 21, 2];
const DAMAGES_MAX: usize = 8;
/// The bit of the first byte that selects forgeries.
const FORGED: u8 = 0x80;

static FIXTURES: LazyLock<Vec<(Fixture, Layout)>> = LazyLock::new(|| {
    let with_layout = |fixture: Fixture| {
        let layout = Layout::of(&fixture.files);
        (fixture, layout)
    };
    FIXTURE_SEEDS.map(|seed| with_layout(Fixture::new(seed))).into()
});

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let mut script = Script::new(input);
    let first = script.byte();
    let (fixture, layout) = &FIXTURES[usize::from(first & !FORGED) % FIXTURES.len()];
    if first & FORGED != 0 {
        forged(script, fixture, layout);
        return;
    }
    let mut injections = vec![];
    while !script.is_over() && injections.len() < DAMAGES_MAX {
        injections.push(damage(&mut script, &fixture.files));
    }
    if let [injection] = &injections[..] {
        if let Err(wrong) = check_start(fixture, injection) {
            panic!("FF2: fixture {}, {injection}: {wrong}", fixture.seed);
        }
        return;
    }
    let mut files = fixture.files.clone();
    for injection in &injections {
        injection.apply_in_place(&mut files);
    }
    let (mut world, machine) = machine_with(fixture.seed, &files);
    let _ = open_and_observe(&mut world, machine, fixture.mode);
}

/// Starts a member on files that are forged, with valid checksums, and checks that it either works
/// or refuses with a precise error (FF4). Returns the startup error, if any.
fn forged(mut script: Script<'_>, fixture: &Fixture, layout: &Layout) -> Option<OpenError> {
    let mut files = fixture.files.clone();
    for _ in 0..DAMAGES_MAX {
        if script.is_over() {
            break;
        }
        forge::forge(&mut script, layout, &mut files);
    }
    layout.reseal(&mut files);
    let (mut world, machine) = machine_with(fixture.seed, &files);
    let mode = fixture.mode;
    let refused = run_process(&mut world, machine, |io| async move {
        let replica = match Replica::open(io, config(mode)).await {
            Ok(replica) => replica,
            Err(error) => return Some(error),
        };
        let put = PutRequest { key: "after".into(), ..PutRequest::default() };
        // The put may be rejected, for example because of an alarm.
        let _ = replica.propose(Command::Put(put)).await;
        replica.state().check();
        replica.close().await;
        None
    });
    match refused {
        None
        | Some(
            OpenError::Wal(wal::OpenError::Corrupt(_) | wal::OpenError::Version { .. })
            | OpenError::Checkpoint(LoadError::Corrupt(_) | LoadError::Version { .. })
            | OpenError::Config(_),
        ) => refused,
        Some(error) => panic!("FF4: fixture {}: refused without a position: {error}", fixture.seed),
    }
}

/// Decodes one injection from the script.
fn damage(script: &mut Script<'_>, files: &Files) -> Injection {
    let which = usize::from(script.byte());
    let name = |number: usize| files.keys().nth(number % files.len()).expect("a fixture has files");
    let file = name(which).clone();
    let size = files[&file].len().max(1);
    let kind = script.byte();
    let at = usize::try_from(script.word()).expect("32 bits") % size;
    let block = at / 4096;
    let damage = match kind % 10 {
        0 => Damage::Flip { at, bit: script.byte() % 8 },
        // Most of the fields that matter are at the start of a block.
        1 => {
            let at = block * 4096 + at % 160;
            Damage::Write { at, bytes: script.slice().to_vec() }
        }
        2 | 3 => Damage::Write { at, bytes: script.slice().to_vec() },
        4 => Damage::Zero { block },
        5 | 6 => {
            let other = name(usize::from(script.byte())).clone();
            let from = usize::from(script.byte()) % (files[&other].len() / 4096).max(1);
            if kind % 10 == 5 {
                Damage::Copy { block, other, from }
            } else {
                Damage::Swap { block, other, with: from }
            }
        }
        7 => Damage::Truncate { size: at },
        8 => Damage::Grow { count: 1 + usize::from(script.short()) },
        _ => Damage::Missing,
    };
    Injection { file, damage }
}

/// The seed corpus: each kind of damage and forgery in each fixture.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![];
    for fixture in 0..u8::try_from(FIXTURE_SEEDS.len()).expect("few") {
        for kind in 0..10_u8 {
            let injection = [kind, kind, 0, fixture, kind * 16, 40, 4, 1, 2, 3, 4];
            seeds.push([&[fixture], &injection[..]].concat());
            seeds.push([&[fixture], &injection[..], &[kind + 1], &injection[1..]].concat());
        }
        for kind in 0..forge::KINDS {
            for injection in 0..4 {
                let forgery = [kind, 3 * injection, injection, 0, 1, 4, 9, 8, 7, 6, 5, 4];
                seeds.push([&[FORGED | fixture], &forgery[..]].concat());
            }
        }
        for command in commands() {
            for back in [0, 2] {
                let mut seed = vec![FORGED | fixture, 2, back, 0];
                put_long_slice(&mut seed, &command.encode());
                seeds.push(seed);
            }
        }
        // A Raft membership change.
        seeds.push(vec![FORGED | fixture, 2, 1, 2, 0, 6, 0x12, 4, 0x08, 0, 0x10, 7]);
    }
    seeds
}

/// Commands that no request produces, or not in the fixture's state.
fn commands() -> Vec<Command> {
    let member = |id, raft_id, is_learner| Member {
        id: MemberId(id),
        raft_id,
        is_learner,
        ..Member::default()
    };
    let fence = |revision, compacted| Command::Fence {
        revision: Revision(revision),
        compacted: Revision(compacted),
    };
    vec![
        Command::Put(PutRequest::default()),
        Command::Membership(Members::default()),
        Command::Membership(Members::of([member(1, 1, false), member(2, 2, false)])),
        Command::Membership(Members::of([member(1, 1, true)])),
        fence(1, 1),
        fence(i64::MAX, i64::MAX),
        fence(-1, 5),
        Command::ClusterVersion("99.0.0".to_owned()),
        Command::ClusterVersion("x".to_owned()),
    ]
}

/// The dictionary: the files' magic numbers and large integers.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let words: [&[u8]; 6] =
        [b"RBWB", b"RBMK", b"RBCP", &[0xff; 8], &[0, 0, 0, 0x80], &[0, 0, 0, 0, 1, 0, 0, 0]];
    words.iter().map(|word| word.to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::{FIXTURES, Script, forged, run, seeds};

    /// Every field of a checkpoint header is validated against the checkpoint's contents.
    #[test]
    fn a_checkpoint_header_of_another_state_is_refused() {
        let is_checkpoint = |name: &&String| name.ends_with(".checkpoint");
        let (fixture, layout) = FIXTURES
            .iter()
            .find(|(fixture, _)| fixture.files.keys().filter(is_checkpoint).count() == 1)
            .expect("a fixture with a checkpoint");
        for field in 0..5 {
            let one_more = [5, field, 0, 1];
            assert!(forged(Script::new(&one_more), fixture, layout).is_some(), "field {field}");
        }
    }

    /// Valid checksums do not make a file trustworthy. A Raft membership change, a checkpoint with
    /// other voters, a counter at its maximum or a revision jump (fence) that goes backwards must
    /// not cause a panic.
    #[test]
    fn forged_files_never_cause_a_panic() {
        let mut failed = vec![];
        for seed in seeds() {
            if std::panic::catch_unwind(|| run(&seed)).is_err() {
                failed.push(seed);
            }
        }
        assert!(failed.is_empty(), "{failed:02x?}");
    }
}
