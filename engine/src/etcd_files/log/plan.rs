//! Decides which entries count, which of them are committed, and who the members are then.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::scan::{Located, Log, Snapshot};
use super::{damaged, snap};
use crate::etcd_files::import::Cluster;
use crate::state::etcd::members::{self, Effect};
use crate::state::{Command, Members};
use crate::types::{RaftIndex, Term};
use crate::wal::HardState;

/// The minor versions of etcd 3 at which something changes that matters here.
const FIRST_SUPPORTED: u32 = 4;
pub(super) const FIRST_WITH_TERM: u32 = 5;
const FIRST_WITH_MAX_LEARNERS: u32 = 6;
const FIRST_WITH_TRUE_MEMBERS: u32 = 6;

/// What the plan needs to know of etcd's database.
#[derive(Clone, Debug)]
pub struct Database {
    /// The consistent index: the last entry that the database contains.
    pub applied: RaftIndex,
    /// The term of that entry. etcd 3.4 does not store it.
    pub term: Option<Term>,
    /// The minor version of the etcd 3 that wrote it.
    pub minor_version: u32,
    /// The member list at `applied`, if the database's list is reliable, as it is from 3.6 on.
    pub members: Option<Members>,
}

/// A log, joined with its database.
pub struct Plan<'a> {
    /// The log. Its entries above `base` have consecutive indexes, and their terms never fall.
    pub(super) log: Log<'a>,
    /// The index and term of the last entry in the database.
    pub(super) base: (RaftIndex, Term),
    pub(super) minor_version: u32,
    pub(super) committed: RaftIndex,
    /// The member list at `committed`.
    pub(super) members: Members,
    /// The commands of the entries above `committed` that change the member list.
    pub(super) member_commands: BTreeMap<RaftIndex, Command>,
}

impl From<Cluster> for Database {
    fn from(cluster: Cluster) -> Database {
        let Cluster { members, applied, term, storage_version, cluster_version } = cluster;
        let minor = |version: Option<String>| version?.split('.').nth(1)?.parse::<u32>().ok();
        // The lower of the two versions counts, because 3.4 and 3.5 leave the storage version of a
        // restored snapshot as it is. A cluster version below 3.4 says nothing: it is 3.0 until all
        // members have been seen.
        let running = minor(cluster_version).filter(|minor| *minor >= FIRST_SUPPORTED);
        let storage = minor(storage_version);
        let minor_version = storage.into_iter().chain(running).min();
        let minor_version = minor_version.unwrap_or(FIRST_WITH_TERM - u32::from(term.is_none()));
        let is_record = storage.is_some() && minor_version >= FIRST_WITH_TRUE_MEMBERS;
        // A downgrade to 3.4 leaves a term behind that is never updated.
        let term = term.filter(|_| minor_version >= FIRST_WITH_TERM);
        Database { applied, term, minor_version, members: is_record.then_some(members) }
    }
}

impl<'a> Log<'a> {
    /// The path of the database that belongs to this log, given the consistent index of the file
    /// `db`. It is another file if etcd died while it installed a snapshot from its leader.
    ///
    /// # Errors
    /// The files do not belong together.
    pub fn database_path(&self, applied: RaftIndex) -> Result<PathBuf, String> {
        let (snapshot, db) = (self.snapshot()?, self.files.snap_dir.join("db"));
        // Detect an unfinished restore. etcdutl first writes a log of term 1, which no leader has,
        // then its snapshot record, and last the database's consistent index.
        let HardState { term, commit, .. } = self.hard_state;
        if term <= Term(1) && !(snapshot.index..=commit).contains(&applied) {
            return Err(format!(
                "{}: etcdutl did not finish restoring this database; move the data directory away \
                 and restore the snapshot again",
                db.display()
            ));
        }
        if applied >= snapshot.index {
            return Ok(db);
        }
        let received = self.files.snap_dir.join(format!("{:016x}.snap.db", snapshot.index.0));
        match self.files.open(&received) {
            Ok(_) => Ok(received),
            Err(error) => Err(damaged(&format!(
                "{}: it ends at entry {}, but the log needs one at entry {} ({error})",
                db.display(),
                applied.0,
                snapshot.index.0
            ))),
        }
    }

    /// Joins the log with the database at [`Log::database_path`]. `max_learners` is etcd's
    /// `--max-learners`.
    ///
    /// # Errors
    /// Entries are missing or invalid, or this is not a member of the cluster.
    pub fn plan(mut self, database: &Database, max_learners: usize) -> Result<Plan<'a>, String> {
        let snapshot = self.snapshot()?;
        if database.applied < snapshot.index {
            return Err(self.damaged("the database is older than the log's last snapshot"));
        }
        self.drop_superseded(snapshot);
        let base = (database.applied, self.base_term(database, snapshot)?);
        self.check_tail(base)?;
        // Until a leader has committed an entry to a restored directory, the database names the
        // versions of the etcd that made the snapshot, so they prove nothing. And the restore of
        // 3.4 leaves the snapshot's members in the database. In that case the members come from the
        // `.snap` file.
        let has_run = database.applied > snapshot.index || snapshot.term > Term(1);
        let (start, members) = match database.members.as_ref().filter(|_| has_run) {
            Some(members) => (database.applied, members.clone()),
            None => self.members_from_snap(database.applied)?,
        };
        let mut plan = Plan {
            committed: self.hard_state.commit.max(database.applied),
            log: self,
            base,
            minor_version: database.minor_version,
            members,
            member_commands: BTreeMap::new(),
        };
        let has_flag = database.minor_version >= FIRST_WITH_MAX_LEARNERS;
        plan.follow_members(start, if has_flag { max_learners } else { 1 })?;
        plan.check_own_member()?;
        Ok(plan)
    }

    /// The last snapshot that counts. One above the commit index was received but not installed.
    fn snapshot(&self) -> Result<Snapshot, String> {
        let found = self.installed().next().copied();
        found.ok_or_else(|| self.damaged("the oldest segment that the log needs is missing"))
    }

    /// The snapshots that count, newest first.
    fn installed(&self) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.iter().rev().filter(|snapshot| snapshot.index <= self.hard_state.commit)
    }

    /// Drops the entries that `snapshot` has made void. A snapshot from the leader replaces the
    /// whole log, but no record says so.
    fn drop_superseded(&mut self, snapshot: Snapshot) {
        if self.term_at(snapshot.index).is_some_and(|term| term != snapshot.term) {
            self.entries.retain(|entry| entry.position > snapshot.position);
        }
        // Also drop the entries that continue a snapshot which was never installed. They were part
        // of the same unfinished write.
        for void in self.snapshots.iter().filter(|it| it.index > self.hard_state.commit) {
            if self.term_at(void.index) != Some(void.term) {
                self.entries.retain(|it| it.index <= void.index || it.position < void.position);
            }
        }
    }

    /// The term of the database's last entry. Old releases apply an entry before they have stored
    /// it, so the log may lack it or still have the entry that it replaces.
    fn base_term(&mut self, database: &Database, snapshot: Snapshot) -> Result<Term, String> {
        let applied = database.applied;
        if applied == snapshot.index {
            return Ok(snapshot.term);
        }
        let may_be_replaced = applied > self.hard_state.commit;
        let term = match (self.term_at(applied), database.term) {
            (Some(logged), stored) if !may_be_replaced || stored <= Some(logged) => {
                return Ok(logged);
            }
            _ if !may_be_replaced => {
                return Err(self.damaged(&format!("entry {} is missing", applied.0)));
            }
            (_, Some(stored)) => stored,
            (_, None) => {
                return Err(format!(
                    "{}: the log ends before entry {}, which the database contains; start etcd \
                     again, write any key, stop it with SIGTERM, and then convert",
                    self.files.wal_dir.display(),
                    applied.0
                ));
            }
        };
        self.entries.retain(|entry| entry.index < applied);
        self.warnings.push(format!(
            "{}: the log ends before entry {}, which the database contains; if a segment was \
             removed or cut, the last writes before etcd stopped are missing",
            self.files.wal_dir.display(),
            applied.0
        ));
        Ok(term)
    }

    /// Checks that the entries above `base` continue it, at least up to the commit index.
    fn check_tail(&self, base: (RaftIndex, Term)) -> Result<(), String> {
        let missing = |index: RaftIndex| self.damaged(&format!("entry {} is missing", index.0));
        let (mut index, mut term) = base;
        for entry in self.after(base.0) {
            if entry.index != index.next() {
                return Err(missing(index.next()));
            }
            if entry.term < term {
                return Err(self.damaged(&format!("the term falls at entry {}", entry.index.0)));
            }
            (index, term) = (entry.index, entry.term);
        }
        if self.hard_state.commit > index { Err(missing(index.next())) } else { Ok(()) }
    }

    /// The member list of the newest usable `.snap` file, and its index. Like etcd, this falls back
    /// on an older file if the log reaches back to it.
    fn members_from_snap(&mut self, applied: RaftIndex) -> Result<(RaftIndex, Members), String> {
        let mut first_error = None;
        let candidates: Vec<Snapshot> = self.installed().copied().collect();
        for snapshot in candidates.iter().take_while(|it| it.index <= applied) {
            let mut entries = self.after(snapshot.index).iter().zip(snapshot.index.0 + 1..);
            let has_gap = entries.any(|(entry, expected)| entry.index.0 != expected);
            let reaches_newest =
                first_error.is_none() || self.term_at(candidates[0].index).is_some();
            if has_gap || !reaches_newest {
                break;
            }
            match snap::read(&self.files, snapshot) {
                Ok(snap) => {
                    if snap.has_v2_keys {
                        self.warn_of_v2_keys();
                    }
                    return Ok((snapshot.index, snap.members));
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(match first_error {
            Some(error) => damaged(&error),
            None => self.damaged("entries after the last snapshot are missing"),
        })
    }

    fn warn_of_v2_keys(&mut self) {
        let warning = format!(
            "{}: keys were written through etcd's v2 API, which is not served here; they are not \
             converted, and stay in etcd's files",
            self.files.snap_dir.display()
        );
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

impl Plan<'_> {
    /// The member list after the last entry that is known to be committed.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Advances `members` from the entry `start` to `committed`. Also raises `committed`, because
    /// what a sole voter has stored is committed, up to the change that adds a second voter.
    fn follow_members(&mut self, start: RaftIndex, max_learners: usize) -> Result<(), String> {
        let own = self.log.identity.member_id;
        let is_sole_voter = |members: &Members| members.voters().map(|it| it.id).eq([own]);
        let (entries, mut newest) = (self.log.after(start), self.members.clone());
        let (mut has_v2_keys, mut is_settled) = (false, false);
        let wanted = entries.iter().filter(|entry| entry.may_change_members);
        self.log.visit(wanted, |&Located { index, .. }, entry| {
            if !is_settled && index > self.committed {
                match is_sole_voter(&newest) {
                    true => self.committed = index,
                    false => (is_settled, self.members) = (true, newest.clone()),
                }
            }
            let command = match members::apply(&mut newest, entry, max_learners)? {
                Effect::Change(change) => change.map(Command::MemberChange),
                Effect::Attributes { member, name, client_urls } => {
                    Some(Command::MemberAttributes { member, name, client_urls })
                }
                effect => {
                    has_v2_keys |= effect == Effect::V2Write;
                    None
                }
            };
            self.member_commands.extend(command.filter(|_| is_settled).map(|it| (index, it)));
            Ok(())
        })?;
        if !is_settled {
            let last = entries.last().filter(|_| is_sole_voter(&newest));
            self.committed = self.committed.max(last.map(|it| it.index).unwrap_or_default());
            self.members = newest;
        }
        if has_v2_keys {
            self.log.warn_of_v2_keys();
        }
        Ok(())
    }

    fn check_own_member(&self) -> Result<(), String> {
        let (own, directory) = (self.log.identity.member_id, self.log.files.wal_dir.display());
        if self.members.is_removed(own) {
            return Err(format!(
                "{directory}: member {own} was removed from its cluster; to join it again, move \
                 the data directory away, run etcdctl member add, and start with the flags that it \
                 prints"
            ));
        }
        if self.members.get(own).is_none() {
            return Err(format!(
                "{directory}: member {own} had not finished joining its cluster; let it catch up \
                 under etcd first, or move the data directory away and start with \
                 --initial-cluster-state=existing"
            ));
        }
        self.members.validate().map_err(|problem| self.log.damaged(&problem))
    }
}
