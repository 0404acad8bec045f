//! An entry of the log, and the one way from it to the command that is applied.
//!
//! ```text
//! bytes ─► LogEntry::decode ─► State::resolve ─► State::apply_slice
//! ```

use bytes::Bytes;

use super::etcd::{self, EtcdEntry};
use super::{Applying, Command, PatchedTxn, ReplyUse, State, validate};
use crate::auth::Principal;
use crate::error::Reason;
use crate::types::{RaftIndex, Term};

/// A decoded entry. Its effect may depend on the state that it is applied to.
#[derive(Clone, Debug, PartialEq)]
pub struct LogEntry {
    /// On whose behalf it runs.
    pub principal: Principal,
    pub(crate) form: Form,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Form {
    Whole(Command),
    Patched(PatchedTxn),
    Etcd(Box<EtcdEntry>),
}

/// The command that an entry amounts to on one particular state.
#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) command: Command,
    pub(crate) principal: Principal,
    pub(crate) rules: Rules,
}

impl Resolved {
    pub(crate) fn at(&self, index: RaftIndex, term: Term, reply: ReplyUse) -> Applying<'_> {
        let Resolved { command, principal, rules } = self;
        Applying { index, term, command, principal, rules: *rules, reply }
    }
}

/// Whose rules a command is applied by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    Native,
    /// etcd's rules, with the result of its checks of the alarms and the permissions.
    Etcd(Result<(), Reason>),
}

impl LogEntry {
    /// Decodes an entry of any form. Keys and values share `bytes` and are not copied.
    ///
    /// # Errors
    /// As [`Command::decode`].
    pub fn decode(bytes: Bytes) -> Result<LogEntry, String> {
        let (form, principal) = if etcd::unwrap(&bytes).is_some() {
            let decoded = EtcdEntry::decode(bytes).map_err(|it| format!("an entry of etcd: {it}"));
            decoded.map(|(entry, principal)| (Form::Etcd(Box::new(entry)), principal))?
        } else if PatchedTxn::is_in(&bytes) {
            PatchedTxn::decode(&bytes).map(|(it, principal)| (Form::Patched(it), principal))?
        } else {
            Command::decode_with_principal(bytes).map(|(it, by)| (Form::Whole(it), by))?
        };
        Ok(LogEntry { principal, form })
    }

    /// Like [`LogEntry::decode`], for bytes that no check has seen yet.
    ///
    /// # Errors
    /// Also those of [`validate::stored`].
    pub fn decode_valid(bytes: Bytes) -> Result<LogEntry, String> {
        let logged = LogEntry::decode(bytes)?;
        match &logged.form {
            Form::Whole(command) => validate::stored(command)?,
            Form::Patched(patched) => validate::stored_txn(&patched.txn)?,
            Form::Etcd(entry) => validate::stored(&entry.command)?,
        }
        Ok(logged)
    }

    /// The entry's command, for inspection only. It must not be applied, because a put may have a
    /// patch in place of its value.
    #[must_use]
    pub fn into_outline(self) -> Command {
        match self.form {
            Form::Whole(command) => command,
            Form::Patched(patched) => Command::Txn(patched.txn),
            Form::Etcd(entry) => entry.command,
        }
    }
}

impl State {
    /// Turns `logged`, the next entry, into the command to apply: builds a patched value, or
    /// translates an entry of etcd.
    ///
    /// # Errors
    /// This state cannot hold the entry's effect, or the state or the entry is damaged. The caller
    /// must stop.
    pub(crate) fn resolve(&mut self, logged: LogEntry) -> Result<Resolved, String> {
        let LogEntry { principal, form } = logged;
        let (command, rules) = match form {
            Form::Whole(command) => (command, Rules::Native),
            Form::Patched(patched) => (self.resolve_patch(&patched)?, Rules::Native),
            Form::Etcd(entry) => self.resolve_etcd(&principal, *entry)?,
        };
        Ok(Resolved { command, principal, rules })
    }

    /// Applies an entry for which no caller waits, and returns its command. One that was refused
    /// when it was first applied is refused again, and changes nothing.
    ///
    /// # Errors
    /// This state cannot hold the entry's effect, or the state or the entry is damaged. The caller
    /// must stop.
    pub fn replay(
        &mut self,
        index: RaftIndex,
        term: Term,
        logged: LogEntry,
    ) -> Result<Command, String> {
        let resolved = self.resolve(logged)?;
        let _reply = self.apply_whole(&resolved.at(index, term, ReplyUse::Dropped));
        Ok(resolved.command)
    }
}
