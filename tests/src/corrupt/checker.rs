//! Checks how startup and `recover --accept-loss` react to damaged files.

use std::path::Path;

use ringbolt_engine::Corruption;
use ringbolt_engine::Revision;
use ringbolt_engine::checkpoint::LoadError;
use ringbolt_engine::replica::{OpenError, Replica};
use ringbolt_engine::state::State;
use ringbolt_engine::store::{accept_loss, preview_loss};
use ringbolt_engine::wal::{self, Mode};
use ringbolt_io::sim::{CrashKind, MachineId, World};

use super::damage::{Injection, Kind};
use super::fixture::{
    DIRECTORY, End, Files, Fixture, Observed, config, machine_with, observe, open_and_observe, run,
};
use super::layout::{is_fully_recoverable, unconfirmed_batches};

/// Maximum distance from the offset in an error to the damaged byte. It is the size of the largest
/// checksummed unit: a WAL batch, or a checkpoint chunk (64 KiB plus the rest of one entry).
const NAMED_BYTES_MAX: u64 = 88 * 1024;

/// A valid outcome of starting on damaged files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The damage changed no byte.
    Unchanged,
    /// Startup failed with a correct corruption error.
    Refused,
    /// The member started with exactly its previous state.
    Intact,
    /// The member had crashed, and started without its last writes, which the WAL had not yet
    /// recorded as durable. The damage looks like an interrupted write.
    TailTruncated,
    /// The member had crashed, lacks at most those writes, and its revision has jumped ahead.
    Fenced,
}

/// A valid outcome of `recover --accept-loss` on a WAL that startup has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repair {
    /// The member starts with a revision above all earlier ones. It keeps all keys if the damage
    /// hit only entries that the newest checkpoint covers.
    Opened,
    /// Startup still fails, because the WAL depends on a missing or damaged checkpoint.
    CheckpointGone,
}

/// Starts a member on a damaged copy of the fixture's files and checks the outcome.
///
/// # Errors
/// A description of the incorrect behaviour.
pub fn check_start(fixture: &Fixture, injection: &Injection) -> Result<Verdict, String> {
    let mut files = fixture.files.clone();
    let changed = injection.apply(&mut files);
    if changed.is_empty() {
        return Ok(Verdict::Unchanged);
    }
    let (mut world, machine) = machine_with(fixture.seed, &files);
    match open_and_observe(&mut world, machine, fixture.mode) {
        Ok(observed) => check_opened(fixture, &observed, &files, injection.damage.kind()),
        Err(error) => {
            check_refusal(
                injection,
                &changed,
                first_damaged_byte(&fixture.files, &files, &injection.file),
                &error,
            )?;
            check_untouched(&error, &files, |name, bytes| {
                world.has_content(machine, &Path::new(DIRECTORY).join(name), bytes)
            })?;
            Ok(Verdict::Refused)
        }
    }
}

fn check_opened(
    fixture: &Fixture,
    observed: &Observed,
    damaged: &Files,
    kind: Kind,
) -> Result<Verdict, String> {
    if *observed == fixture.observed {
        return Ok(Verdict::Intact);
    }
    let is_fenced =
        observed.revision > fixture.observed.revision && observed.compacted == observed.revision;
    let shows = |state: &Observed| match is_fenced {
        true => (state.live_hash, &state.leases) == (observed.live_hash, &observed.leases),
        false => state == observed,
    };
    if fixture.end != End::Closed && shows(&fixture.observed) {
        return Ok(Verdict::Fenced);
    }
    let missing = fixture.before.iter().position(shows);
    if let (End::Busy(_), Some(before)) = (fixture.end, missing) {
        let (missing, open) = (before + 1, droppable_batches(fixture, damaged));
        if missing > open {
            return Err(format!(
                "{missing} writes are missing, but only {open} batches may be dropped"
            ));
        }
        return match kind {
            _ if is_fenced => Ok(Verdict::Fenced),
            Kind::Flip => Err(format!("a flipped bit has cost {missing} writes, without a fence")),
            _ => Ok(Verdict::TailTruncated),
        };
    }
    Err(format!("wrong data: it was {:?}, startup recovered {observed:?}", fixture.observed))
}

/// The number of batches that recovery may drop as a torn tail: the first damaged batch that the
/// WAL has not recorded as durable, and all later ones.
fn droppable_batches(fixture: &Fixture, damaged: &Files) -> usize {
    let is_damaged = |(file, range): &(&str, std::ops::Range<usize>)| {
        let now = damaged.get(*file).and_then(|bytes| bytes.get(range.clone()));
        now != fixture.files[*file].get(range.clone())
    };
    let open: Vec<_> = unconfirmed_batches(&fixture.files, damaged).collect();
    open.iter().position(is_damaged).map_or(0, |first| open.len() - first)
}

/// Offset of the first changed or missing byte of a file.
fn first_damaged_byte(before: &Files, damaged: &Files, file: &str) -> Option<u64> {
    let (before, damaged) = (before.get(file)?, damaged.get(file)?);
    let differs = before.iter().zip(damaged.iter()).position(|(before, now)| before != now);
    differs.or((damaged.len() < before.len()).then_some(damaged.len())).map(|at| at as u64)
}

/// Checks that the error names the file, the offset, the expected and found values, and the
/// operator's next step. `first_damaged` is the offset of the first changed byte.
fn check_refusal(
    injection: &Injection,
    changed: &[String],
    first_damaged: Option<u64>,
    error: &OpenError,
) -> Result<(), String> {
    let text = error.to_string();
    let Some(corruption) = corruption(error) else {
        return Err(format!("refused for another reason: {text}"));
    };
    let Corruption { file, offset, expected, found } = corruption;
    let name = file.file_name().map(|name| name.to_string_lossy().into_owned());
    if !name.as_ref().is_some_and(|name| changed.contains(name)) {
        return Err(format!("the error names another file: {text}"));
    }
    let named = Some(&injection.file) == name.as_ref();
    if let (Kind::Flip | Kind::Zero | Kind::Truncate, Some(at)) =
        (injection.damage.kind(), first_damaged)
        && named
        && !(*offset..*offset + NAMED_BYTES_MAX).contains(&at)
    {
        return Err(format!("byte {at:#x} is damaged, and the error names another offset: {text}"));
    }
    let next = match error {
        OpenError::Wal(_) => format!("ringbolt recover --accept-loss --directory={DIRECTORY}"),
        _ => "restore this directory from a copy".to_owned(),
    };
    let parts = [format!("@ {offset:#x}"), format!("expected {expected}"), found.clone(), next];
    match parts.iter().find(|part| part.is_empty() || !text.contains(*part)) {
        Some(part) => Err(format!("no {part:?} in: {text}")),
        None => Ok(()),
    }
}

fn corruption(error: &OpenError) -> Option<&Corruption> {
    match error {
        OpenError::Wal(wal::OpenError::Corrupt(corruption))
        | OpenError::Checkpoint(LoadError::Corrupt(corruption)) => Some(corruption),
        _ => None,
    }
}

/// Checks that a refused startup changed no file. If the checkpoint was refused, the WAL may
/// already have started a new segment.
fn check_untouched(
    error: &OpenError,
    before: &Files,
    holds: impl Fn(&str, &[u8]) -> bool,
) -> Result<(), String> {
    for (name, bytes) in before {
        let kept = holds(name, bytes);
        let may_change = matches!(error, OpenError::Checkpoint(_)) && !name.ends_with("checkpoint");
        if !kept && !may_change {
            return Err(format!("a refused start changed {name}"));
        }
    }
    Ok(())
}

/// Accepts the loss on a damaged copy of the fixture's files, then starts the member.
///
/// # Errors
/// A description of the incorrect behaviour.
pub fn check_accept_loss(fixture: &Fixture, injection: &Injection) -> Result<Repair, String> {
    let mut files = fixture.files.clone();
    injection.apply(&mut files);
    let (mut world, machine) = machine_with(fixture.seed, &files);
    let first = open_and_observe(&mut world, machine, fixture.mode);
    if let Err(OpenError::Checkpoint(_)) = first {
        return Ok(Repair::CheckpointGone);
    }
    let announced = match accept(&mut world, machine, fixture.mode) {
        // Even the record that names the checkpoint is lost.
        Err(wal::OpenError::Unrecoverable(_)) => return Ok(Repair::CheckpointGone),
        accepted => accepted.map_err(|error| format!("loss is not accepted: {error}"))?,
    };
    let mode = fixture.mode;
    let opened = run(&mut world, machine, |io| async move {
        let inspect = |state: &State| {
            let kept = (state.mvcc.revision(), state.mvcc.keys_count());
            assert!(
                announced.is_none_or(|it| it == kept),
                "{announced:?} announced, {kept:?} kept"
            );
        };
        let replica = Replica::open_inspecting(io, config(mode), inspect).await?;
        replica.state().check();
        Ok(observe(&replica))
    });
    match opened {
        Ok(observed) if observed.revision <= fixture.observed.revision => {
            Err(format!("not fenced: {observed:?} after {:?}", fixture.observed))
        }
        Ok(Observed { live_hash: live, leases, .. })
            if (live, &leases) != (fixture.observed.live_hash, &fixture.observed.leases)
                && is_fully_recoverable(&fixture.files, &files) =>
        {
            Err("writes are lost that no damage touched".to_owned())
        }
        Ok(_) => Ok(Repair::Opened),
        Err(OpenError::Checkpoint(LoadError::Corrupt(_))) => Ok(Repair::CheckpointGone),
        Err(error) => Err(format!("startup fails after the loss was accepted: {error}")),
    }
}

/// Runs `recover --accept-loss`, first as a dry run. Returns the revision and the number of keys
/// that the dry run has announced, if it succeeded.
fn accept(
    world: &mut World,
    machine: MachineId,
    mode: Mode,
) -> Result<Option<(Revision, u64)>, wal::OpenError> {
    let accepted = run(world, machine, |io| async move {
        let config = config(mode).wal.unwrap_or_else(|| wal::WalConfig::new(mode));
        let preview = preview_loss(&io, Path::new(DIRECTORY), config.clone()).await;
        let (writer, _) = accept_loss(&io, Path::new(DIRECTORY), config).await?;
        writer.close().await.expect("nothing fails here");
        Ok(preview.ok().map(|report| (report.revision, report.keys)))
    });
    world.crash(machine, CrashKind::Process);
    accepted
}
