//! Decides whether a WAL belongs to its keyspace and is current, and what each command does then.
//!
//! With `--wal-dir`, a keyspace lives in two directories that an operator can move, copy, lose or
//! restore separately. A command that opened the wrong two together would serve or save an old
//! state, or overwrite the WAL of another store. So all commands take the same three steps:
//!
//! ```text
//! Facts::read ─► judge ─► Pair::action
//! the files      Verdict  what this command does; `explain` words a refusal or a warning
//! ```
//! `Verdict` lists the states, and `Pair::action` is the table of commands and states. A start
//! judges the WAL directory of its settings, and `Pair::find` chooses it for the other commands.
//! `pairing` describes the records that the facts come from. Before any of this, `identify` in the
//! parent module has decided whose store the data directory holds.
//!
//! - VE1 Reading and judging change no file.
//! - VE2 If a start refuses a WAL, no other command uses it without a warning.
//! - VE3 No refusal advises a step that uses, moves or changes a WAL that another existing
//!   directory still needs, such as the original of a copy.
//! - VE4 Files of a WAL directory are removed only if `Pair::may_remove_wal` proves whose they are.

mod explain;
mod facts;
#[cfg(test)]
mod tests;

use std::path::Path;

pub use self::facts::{LastUser, WalFacts};

use self::facts::{DataFacts, Facts};
use super::pairing::{DATA_RECORD, Record};

/// The state of a keyspace's directory and of the WAL directory that a command would use with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is no separate WAL directory, and none is recorded.
    Inside,
    /// The records match, and both directories are where they were.
    Paired,
    /// The records match, and one directory or both were moved or copied.
    Moved,
    /// The records match, but this is a copy, and its original still needs the WAL.
    Shared,
    /// The keyspace has served no client yet, and the WAL directory is free for it.
    New,
    /// A restored or converted store has yet to move its WAL into the WAL directory (`wal_move`).
    FirstMove,
    /// The operator has asked to pair the keyspace with this WAL, by creating `wal-dir.adopt`.
    Adopting,

    /// The keyspace has used a newer WAL at a later start.
    Outdated,
    /// The WAL is a copy that differs from its original, which still exists.
    StaleCopy,
    /// The WAL was used with a newer copy of the keyspace's directory.
    OlderData,

    /// The WAL directory is empty, and the WAL is not at its recorded path either.
    Lost,
    /// The WAL directory is empty, and the recorded one is another directory's.
    CopyWithoutWal,
    /// The WAL directory is empty, and the WAL is still at its recorded path.
    Elsewhere,
    /// The WAL is in a subfolder of the WAL directory.
    InSubfolder,
    /// The WAL directory is empty, and the keyspace has data but no record of a WAL.
    Untraceable,

    /// Another existing directory needs the WAL directory.
    InUse,
    /// The WAL has the record of another store.
    Foreign,
    /// The keyspace has no record of the WAL. That may be the WAL of the store that it replaces.
    Unclaimed,
    /// One of the two records is missing or damaged.
    Unproven,

    /// The keyspace has a separate WAL, and no WAL directory is named.
    Unnamed,
    /// A WAL directory is named, but the keyspace has its WAL in its own directory.
    StillInside,
    /// The operator has begun to move the WAL out of the keyspace's directory.
    BeingMoved,
    /// The keyspace's directory has WAL files although its WAL is recorded as separate.
    StrayFiles,
    /// The keyspace's directory is a WAL directory, or the WAL directory has another use.
    WrongKind,
}

/// The command that wants to use the directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// A start of the server, or `config check`.
    Start {
        /// The name of the keyspace.
        keyspace: &'a str,
        /// Whether it has `--fsync=memory`.
        is_memory: bool,
    },
    /// `ringbolt recover`.
    Recover,
    /// `ringbolt snapshot save`, which rescues what it can.
    Save,
    /// `ringbolt-admin export kine`.
    Export,
    /// `ringbolt convert --undo` and `--to-etcd`, which give the store up afterwards. With
    /// `--accept-loss`, an undo needs no data from the WAL, and refuses only `Shared` and `InUse`.
    Convert,
}

/// What a command does with the directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The command uses only the keyspace's directory, and no separate WAL directory.
    UseInside,
    /// The command uses the WAL directory.
    Use,
    /// The command uses the WAL directory, and warns that writes may be missing.
    Warn,
    /// The command pairs the keyspace's directory with the WAL directory for a new WAL.
    Create,
    /// The command moves the WAL into the WAL directory.
    Move,
    /// The command pairs the keyspace with the WAL that is already in the WAL directory.
    Adopt,
    /// The command begins a new WAL, and the member fetches the store from its peers.
    Refetch,
    /// The command begins a new WAL at the checkpoint, once the operator has accepted the loss.
    BeginAnew,
    /// The command changes nothing and fails.
    Refuse,
}

/// A keyspace's directory and a WAL directory, as they were when they were read.
pub struct Pair {
    /// What was found in them.
    pub facts: Facts,
    /// The state that they are in.
    pub verdict: Verdict,
}

impl Pair {
    /// Reads and judges the keyspace's directory `data` and the WAL directory `wal` (VE1).
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn read(data: &Path, wal: Option<&Path>) -> Result<Pair, String> {
        let facts = Facts::read(data, wal)?;
        Ok(Pair { verdict: judge(&facts), facts })
    }

    /// As `read`, for a command other than a start, whose WAL flag is `given`. Without the flag, it
    /// judges the WAL directory in the keyspace's record, so `Unnamed` means that the record is
    /// damaged. It does the same if `--wal-dir` is not where this keyspace has its WAL.
    ///
    /// # Errors
    /// As `read`.
    pub fn find(
        directory: &Path,
        given: Option<&Path>,
        command: Command<'_>,
    ) -> Result<Pair, String> {
        let alone = Pair::read(directory, None)?;
        // `--wal-dir` applies to the whole server, so it is ignored for a keyspace that has its WAL
        // in its own directory.
        let is_inside = alone.verdict == Verdict::Inside;
        if is_inside && alone.facts.data.has_wal {
            return Ok(alone);
        }
        let is_exact = command == Command::Recover;
        let given = given.map(|path| match is_exact || path.join(DATA_RECORD).is_file() {
            true => path.to_owned(),
            false => path.join(directory.file_name().unwrap_or_default()),
        });
        let recorded = alone.facts.data.record.as_ref().map(|ours| ours.path.clone());
        let mut pairs =
            given.into_iter().chain(recorded).map(|wal| Pair::read(directory, Some(&wal)));
        let has_wal = |pair: &Pair| pair.facts.wal.as_ref().is_some_and(|wal| wal.has_wal);
        let Some(first) = pairs.next().transpose()?.filter(|pair| !is_inside || has_wal(pair))
        else {
            return Ok(alone);
        };
        // A keyspace with a `wal-dir=` of its own is not below `--wal-dir`.
        if !is_exact
            && matches!(first.verdict, Verdict::Elsewhere | Verdict::Foreign | Verdict::InUse)
            && let Some(Ok(second)) = pairs.next()
            && has_wal(&second)
            && second.action(command) != Action::Refuse
        {
            return Ok(second);
        }
        Ok(first)
    }

    /// What `command` does in this state. A start first sets aside the WAL of a store that it
    /// replaces (`unpaired`), and then judges the directories again.
    #[must_use]
    pub fn action(&self, command: Command<'_>) -> Action {
        use Action::*;
        use Command::*;
        use Verdict::*;
        let data = &self.facts.data;
        match (self.verdict, command) {
            (Inside, _) => UseInside,
            (Paired, _) => Use,
            // `convert --undo` and `--to-etcd` give the store up together with its WAL, so the WAL
            // must provably belong to this store.
            (Moved, Convert) if !self.may_remove_wal() => Refuse,
            (Moved, _) => Use,
            // A start cannot tell the copy from a move whose source was not deleted.
            (Shared, Start { .. }) => Use,

            (New, Start { .. }) => Create,
            (FirstMove, Start { .. }) => Move,
            (FirstMove, _) if data.has_record_file => Use,
            (New | FirstMove, _) => UseInside,
            (Adopting, Start { .. }) => Adopt,
            (Adopting, Recover | Save | Export) => Use,

            (Outdated | StaleCopy | OlderData, Save) => Warn,

            (Lost, Start { .. }) if data.has_peers => Refetch,
            (Lost | CopyWithoutWal, Recover) if data.has_checkpoint => BeginAnew,
            // The engine finds no WAL, and saves the checkpoint only with `--accept-loss`.
            (Lost | CopyWithoutWal, Save) => Use,

            (Shared | Adopting | Outdated | StaleCopy | OlderData | Lost | CopyWithoutWal, _)
            | (Elsewhere | InSubfolder | Untraceable | InUse | Foreign | Unclaimed | Unproven, _)
            | (Unnamed | StillInside | BeingMoved | StrayFiles | WrongKind, _) => Refuse,
        }
    }

    /// As `action`, with a refusal as the error.
    ///
    /// # Errors
    /// The cause and the next step, with the flags of `command`.
    pub fn permit(&self, command: Command<'_>) -> Result<Action, String> {
        match self.action(command) {
            Action::Refuse => Err(self.refusal(command)),
            action => Ok(action),
        }
    }

    /// Whether the files in the WAL directory provably belong to the keyspace, and so may be
    /// removed with its store (VE4). This also works on a pair that an interrupted removal has left
    /// in any state.
    #[must_use]
    pub fn may_remove_wal(&self) -> bool {
        let Some(wal) = &self.facts.wal else { return false };
        match (wal.last_user, self.facts.data.id()) {
            (LastUser::This | LastUser::Gone, Some(id)) => wal.id() == Some(id),
            (LastUser::This, None) => !wal.has_wal,
            (LastUser::Unknown, _) => wal.is_blank,
            (LastUser::Gone | LastUser::Other | LastUser::Active, _) => false,
        }
    }

    /// Whether the WAL directory has what an interrupted restore into the keyspace's directory has
    /// written. The WAL of a store that was moved away names the same path, but a start has raised
    /// its generation.
    #[must_use]
    pub fn has_unopened_wal(&self) -> bool {
        self.facts.wal.as_ref().is_some_and(|wal| {
            let is_unopened = wal.record.as_ref().is_some_and(|theirs| theirs.generation == 0);
            wal.is_blank || (is_unopened && wal.last_user == LastUser::This)
        })
    }

    /// The path of the WAL directory, if there is one.
    #[must_use]
    pub fn wal_path(&self) -> Option<&Path> {
        self.facts.wal.as_ref().map(|wal| wal.listing.path.as_path())
    }
}

fn judge(facts: &Facts) -> Verdict {
    let data = &facts.data;
    let Some(wal) = &facts.wal else { return judge_alone(data) };
    let is_recorded = data.has_record_file && !data.wants_adoption;
    let verdict = match &data.record {
        _ if wal.is_keyspace => Verdict::WrongKind,
        _ if is_first_move(facts, wal) => Verdict::FirstMove,
        _ if data.has_wal && data.has_record_file => Verdict::StrayFiles,
        _ if wal.has_etcd_wal && !is_recorded => Verdict::WrongKind,
        Some(ours) if !wal.has_wal => judge_empty(facts, ours),
        Some(ours) if is_recorded => judge_records(facts, ours, wal),
        None if is_recorded => Verdict::Unproven,
        _ => judge_unrecorded(data, wal),
    };
    // If another directory still needs this WAL, most verdicts become `Shared` or `InUse`, because
    // their own advice would take the WAL from that directory (VE3).
    match verdict {
        _ if wal.last_user != LastUser::Active => verdict,
        Verdict::New | Verdict::FirstMove | Verdict::Adopting => verdict,
        Verdict::Moved => Verdict::Shared,
        _ => Verdict::InUse,
    }
}

/// Judges a keyspace for which no WAL directory is named.
fn judge_alone(data: &DataFacts) -> Verdict {
    if data.is_wal_directory {
        Verdict::WrongKind
    } else if data.has_record_file {
        Verdict::Unnamed
    } else if data.wants_adoption {
        Verdict::BeingMoved
    } else {
        Verdict::Inside
    }
}

/// Whether the WAL of a new store has yet to move, to a directory that holds no other WAL.
fn is_first_move(facts: &Facts, wal: &WalFacts) -> bool {
    let data = &facts.data;
    let is_paired = wal.id().is_some() && wal.id() == data.id();
    let may_move = match data.has_record_file {
        true => is_paired && facts.has_copies,
        false => is_paired || !wal.has_wal,
    };
    data.is_unstarted && data.has_wal && !data.wants_adoption && may_move
}

/// Judges a keyspace that has used a separate WAL, and a WAL directory that holds none.
fn judge_empty(facts: &Facts, ours: &Record) -> Verdict {
    if facts.subfolder.is_some() {
        return Verdict::InSubfolder;
    }
    let Some(recorded) = facts.recorded.as_ref().filter(|recorded| recorded.has_wal) else {
        return Verdict::Lost;
    };
    match recorded.last_user {
        LastUser::This | LastUser::Unknown => Verdict::Elsewhere,
        LastUser::Gone if recorded.id() == Some(ours.id) => Verdict::Elsewhere,
        LastUser::Gone | LastUser::Other | LastUser::Active => Verdict::CopyWithoutWal,
    }
}

/// Judges a keyspace that has used a separate WAL, and a WAL that may be that one.
fn judge_records(facts: &Facts, ours: &Record, wal: &WalFacts) -> Verdict {
    let Some(theirs) = &wal.record else { return Verdict::Unproven };
    if theirs.id != ours.id {
        return Verdict::Foreign;
    }
    let is_ahead = theirs.generation > ours.generation;
    match wal.last_user {
        // The WAL's record is written first, so a killed start can leave it ahead, unconfirmed.
        LastUser::This if is_ahead && theirs.is_confirmed => Verdict::OlderData,
        LastUser::Gone if is_ahead => Verdict::OlderData,
        LastUser::Other | LastUser::Active if is_ahead => Verdict::Foreign,
        _ if theirs.generation < ours.generation => Verdict::Outdated,
        _ if facts.differs_from_recorded => Verdict::StaleCopy,
        LastUser::This if facts.is_at_recorded_path => Verdict::Paired,
        _ => Verdict::Moved,
    }
}

/// Judges a keyspace that has no final record, or whose operator has asked for an adoption.
fn judge_unrecorded(data: &DataFacts, wal: &WalFacts) -> Verdict {
    let is_adopted = data.wants_adoption && may_adopt(data, wal);
    let is_resumed = data.pending_id.is_some() && data.pending_id == wal.id();
    let has_data = data.has_checkpoint && !data.has_peers;
    match (data.has_wal, wal.has_wal) {
        (true, true) if !is_adopted => Verdict::Unclaimed,
        (true, _) if data.wants_adoption => Verdict::BeingMoved,
        (true, _) => Verdict::StillInside,
        (false, false) if has_data || data.wants_adoption => Verdict::Untraceable,
        (false, false) => Verdict::New,
        (false, true) if is_adopted => Verdict::Adopting,
        (false, true) if is_resumed => Verdict::New,
        (false, true) => Verdict::Unclaimed,
    }
}

/// Whether the WAL's record, if it has one, has the path or the id of the keyspace.
fn may_adopt(data: &DataFacts, wal: &WalFacts) -> bool {
    let has_our_id = data.record.as_ref().is_some_and(|ours| Some(ours.id) == wal.id());
    has_our_id || matches!(wal.last_user, LastUser::This | LastUser::Unknown)
}
