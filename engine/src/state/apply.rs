//! Applies committed commands to the state.
//!
//! * A1: a command is fully checked before it changes anything, so an error changes no data.
//! * A2: the result depends only on the state, the command and its principal.
//! * A3: each Raft index is applied once, in order.

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
};

use super::change::{ReplyUse, header};
use super::quota::cost_bytes;
use super::write::{OpenWrite, is_write};
use super::{Budget, Command, Reply, RollingHash, Rules, State};
use crate::auth::Principal;
use crate::error::Reason;
use crate::types::{LeaseId, RaftIndex, Revision, Term};

/// The budget of each slice when an entry is applied in one call. Unit tests use the smallest, so
/// that every entry is split wherever it can be.
const WHOLE: Budget = if cfg!(test) { Budget::LEAST } else { Budget::UNLIMITED };

/// An entry that is ready to be applied: its command, with its index and term.
#[derive(Clone, Copy)]
pub(crate) struct Applying<'a> {
    pub(crate) index: RaftIndex,
    pub(crate) term: Term,
    pub(crate) command: &'a Command,
    pub(crate) principal: &'a Principal,
    pub(crate) rules: Rules,
    pub(crate) reply: ReplyUse,
}

impl State {
    /// Like [`State::apply_as`], for a member's own command.
    ///
    /// # Errors
    /// As [`State::apply_as`].
    pub fn apply(
        &mut self,
        index: RaftIndex,
        term: Term,
        command: &Command,
    ) -> Result<Reply, Reason> {
        self.apply_as(&Principal::Server, index, term, command)
    }

    /// Applies the command at `index`, if `principal` may run it. The index must be above the last
    /// applied one.
    ///
    /// *Order*: when this returns, the change is visible to every read of this state.
    ///
    /// # Errors
    /// The reason to report to the client. Only the applied index and term and the
    /// rolling hash have changed.
    pub fn apply_as(
        &mut self,
        principal: &Principal,
        index: RaftIndex,
        term: Term,
        command: &Command,
    ) -> Result<Reply, Reason> {
        let (rules, reply) = (Rules::Native, ReplyUse::Sent);
        self.apply_whole(&Applying { index, term, command, principal, rules, reply })
    }

    /// Applies all slices of an entry.
    pub(super) fn apply_whole(&mut self, entry: &Applying<'_>) -> Result<Reply, Reason> {
        loop {
            if let Some(result) = self.apply_slice(entry, WHOLE) {
                return result;
            }
        }
    }

    /// Applies as much of an entry as `budget` allows. Until this returns the result of
    /// [`State::apply_as`], readers see nothing of the entry, and no other one may be applied.
    pub(crate) fn apply_slice(
        &mut self,
        entry: &Applying<'_>,
        budget: Budget,
    ) -> Option<Result<Reply, Reason>> {
        tracing::trace!(target: "path", "State::apply_slice");
        let Applying { index, term, command, principal, rules, reply } = *entry;
        assert!(self.is_loaded(), "an entry for a state without its keys");
        assert!(index > self.applied, "A3: {index:?} after {:?}", self.applied);
        assert!(term >= self.applied_term, "{term:?} after {:?}", self.applied_term);
        let open = self.open_write.take();
        assert!(open.as_ref().is_none_or(|it| it.index == index), "A3: one entry at a time");
        let checked = match rules {
            _ if open.is_some() => Ok(()),
            Rules::Native => {
                self.check_alarms(command).and_then(|()| self.authorize(principal, command))
            }
            Rules::Etcd(checked) => checked,
        };
        let result = if checked.is_ok() && is_write(command) {
            let mut write = open.map_or_else(|| OpenWrite::new(self, index, reply), |it| *it);
            let Some(result) = write.slice(self, command, budget) else {
                self.open_write = Some(Box::new(write));
                return None;
            };
            self.advance(entry);
            result
        } else {
            self.advance(entry);
            self.rolling_hash.index(index);
            checked.and_then(|()| self.execute(rules, command))
        };
        if self.rolling_hash == RollingHash::UNSEEDED {
            self.after_unseeded_apply(command);
        }
        Some(result)
    }

    /// Whether an entry has had its first slice and not its last.
    #[inline]
    #[must_use]
    pub fn is_applying(&self) -> bool {
        self.open_write.is_some()
    }

    /// The number of puts and deletes that the partly applied entry has made so far.
    #[must_use]
    pub fn open_changes(&self) -> u32 {
        self.mvcc.open_changes
    }

    fn advance(&mut self, entry: &Applying<'_>) {
        self.applied = entry.index;
        if std::mem::replace(&mut self.applied_term, entry.term) != entry.term {
            self.begin_term(entry.command);
        }
    }

    fn execute(&mut self, rules: Rules, command: &Command) -> Result<Reply, Reason> {
        match command {
            Command::Nothing | Command::Finish | Command::LeaseRenewed(_) => Ok(Reply::Done),
            Command::Refused(reason) => Err(*reason),
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseRevoke(_) => {
                unreachable!("a write runs in slices")
            }
            Command::Compact(request) => self.compact(*request),
            Command::LeaseGrant(request) => self.lease_grant(*request),
            Command::Alarm(request) => Ok(self.alarm(request)),
            Command::Fence { revision, compacted } => Ok(self.fence(*revision, *compacted)),
            Command::MemberAttributes { member, name, client_urls } => {
                self.members.set_attributes(*member, name, client_urls);
                Ok(self.recorded(command))
            }
            Command::Membership(members) => {
                self.members = members.clone();
                // With several members, this stays out of the rolling hash: each founding member
                // writes the entry itself, and their flags may differ in the names.
                Ok(if members.len() > 1 { Reply::Done } else { self.recorded(command) })
            }
            Command::MemberList(members) => {
                self.members = members.clone();
                Ok(self.recorded(command))
            }
            Command::MemberChange(change) => {
                self.members.change(change)?;
                self.recorded(command);
                Ok(Reply::Members(Box::new(self.members.clone())))
            }
            Command::FormatLevel(level) => {
                self.format_level = self.format_level.max(*level);
                Ok(self.recorded(command))
            }
            Command::Downgrade(target) => {
                self.downgrade_target.clone_from(target);
                Ok(self.recorded(command))
            }
            Command::Auth(change) => {
                self.auth.apply(change)?;
                self.auth.update_boundaries(change, &mut self.mvcc.boundaries.permissions);
                self.recorded(command);
                // etcd puts the index of the entry before the login into a token, so a mixed
                // cluster must too.
                Ok(Reply::Auth(RaftIndex(self.applied.0 - u64::from(rules != Rules::Native))))
            }
            Command::History { history, fenced } => {
                self.set_history(*history, *fenced);
                Ok(self.recorded(command))
            }
            Command::Keyspace(change) => {
                // Refuse this without a history id, because a checkpoint can hold the table of
                // keyspaces only together with one.
                self.history.ok_or(Reason::NotCapable)?;
                self.keyspaces.apply(change, &self.members);
                Ok(self.recorded(command))
            }
            Command::Leader(_) => Ok(self.recorded(command)),
            Command::ClusterVersion(version) => {
                version.clone_into(&mut self.cluster_version);
                Ok(self.recorded(command))
            }
        }
    }

    /// Checks a command against the active alarms. `CORRUPT` rejects all changes to data, and
    /// `NOSPACE` rejects those that add data.
    ///
    /// # Errors
    /// [`Reason::Corrupt`], [`Reason::NoSpace`]. Source: etcd, alarms.
    pub fn check_alarms(&self, command: &Command) -> Result<(), Reason> {
        let changes_data = matches!(
            command,
            Command::Put(_)
                | Command::DeleteRange(_)
                | Command::Txn(_)
                | Command::Compact(_)
                | Command::LeaseGrant(_)
                | Command::LeaseRevoke(_)
        );
        if changes_data && self.alarms.corrupt() {
            return Err(Reason::Corrupt);
        }
        if self.alarms.no_space() && cost_bytes(command) > 0 {
            return Err(Reason::NoSpace);
        }
        Ok(())
    }

    fn compact(&mut self, request: CompactionRequest) -> Result<Reply, Reason> {
        self.mvcc.compact(Revision(request.revision))?;
        self.rolling_hash.compact(self.mvcc.revision(), self.mvcc.compacted());
        Ok(Reply::Compact(CompactionResponse { header: header(self.mvcc.revision()) }))
    }

    fn lease_grant(&mut self, request: LeaseGrantRequest) -> Result<Reply, Reason> {
        self.leases.grant(LeaseId(request.id), request.ttl)?;
        self.rolling_hash.grant(LeaseId(request.id), request.ttl);
        Ok(Reply::LeaseGrant(LeaseGrantResponse {
            header: header(self.mvcc.revision()),
            id: request.id,
            ttl: request.ttl,
            error: String::new(),
        }))
    }

    fn alarm(&mut self, request: &AlarmRequest) -> Reply {
        let mut response = self.alarms.apply(request);
        response.header = header(self.mvcc.revision());
        self.rolling_hash.record(&request.encode_to_vec());
        Reply::Alarm(response)
    }

    fn fence(&mut self, revision: Revision, compacted: Revision) -> Reply {
        // A fence's revision is chosen before its proposer has applied the log, so it can be too
        // low. The fence must still cancel every watcher, including one that resumes at the next
        // revision.
        let lowest = self.mvcc.revision().next().next();
        let is_low = revision < self.mvcc.revision();
        let (revision, compacted) = if is_low { (lowest, lowest) } else { (revision, compacted) };
        self.mvcc.fence(revision, compacted);
        self.fenced = revision;
        self.rolling_hash.compact(revision, compacted);
        Reply::Done
    }

    fn recorded(&mut self, command: &Command) -> Reply {
        self.rolling_hash.record(&command.encode());
        Reply::Done
    }
}

#[cfg(test)]
mod tests;
