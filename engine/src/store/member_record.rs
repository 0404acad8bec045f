//! Keeps the file `members` up to date while a replica runs.
//!
//! Many parts of the replica learn facts that belong in that file. Some also make a decision that
//! ends the process and that the next start must carry out, such as giving up the data. They all go
//! through one `MemberRecord`, so that no update undoes another. `member_file` draws the phases.
//!
//! Invariants:
//! - MR1 The member list only gets newer, and a history's id never changes while a replica runs.
//! - MR2 A decision that ends this process is never replaced by another, nor taken back.
//! - MR3 The process ends for such a decision only after the file has been written, or the write
//!   has failed.

use std::cell::{Cell, Ref, RefCell};
use std::io;
use std::path::Path;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;

use super::member_file::{MemberFile, Phase, Reached, Replacement};
use super::mixed::LogFormat;
use crate::state::{History, Members, Origin};
use crate::types::Term;

pub(crate) struct MemberRecord {
    /// What the file should hold. Its member list is the one that Raft uses.
    current: RefCell<MemberFile>,
    /// What the file on disk holds; `None` if there is no file.
    saved: RefCell<Option<MemberFile>>,
    /// Set if the process must end once the file is saved, with the reason.
    end: RefCell<Option<String>>,
    /// Whether the last attempt to save has failed.
    has_failed: Cell<bool>,
    changed: Notify,
    format: Cell<LogFormat>,
}

impl MemberRecord {
    pub(crate) fn new(current: MemberFile, saved: Option<MemberFile>) -> MemberRecord {
        assert!(matches!(current.phase, Phase::Member | Phase::TermLost), "{:?}", current.phase);
        let format = Cell::new(current.log_format());
        let (current, saved, changed) = (current.into(), saved.into(), Notify::default());
        changed.notify();
        MemberRecord {
            current,
            saved,
            end: RefCell::default(),
            has_failed: false.into(),
            changed,
            format,
        }
    }

    /// What the file should hold. The borrow must not be held across an await.
    pub(crate) fn get(&self) -> Ref<'_, MemberFile> {
        self.current.borrow()
    }

    /// Whether the file on disk passes `test`.
    pub(crate) fn is_saved(&self, test: impl FnOnce(&MemberFile) -> bool) -> bool {
        self.saved.borrow().as_ref().is_some_and(test)
    }

    /// Whether the file is up to date, or cannot be written.
    pub(crate) fn is_settled(&self) -> bool {
        self.has_failed.get() || !self.is_due()
    }

    /// Whether the process is about to end.
    pub(crate) fn is_ending(&self) -> bool {
        self.end.borrow().is_some()
    }

    /// Adopts `members` if it is at least as new as the known list. Returns whether the list has
    /// changed.
    pub(crate) fn learn_members(&self, members: &Members) -> bool {
        let is_new = self.current.borrow_mut().learn(members);
        if is_new {
            self.changed.notify();
        }
        is_new
    }

    /// Records the id of this member's history, which must not be known yet (MR1).
    pub(crate) fn learn_history(&self, history: History) {
        self.change(|file| assert_eq!(file.history.replace(history), None, "MR1"));
    }

    /// The format of the log, as far as this member has applied it.
    #[inline]
    pub(crate) fn log_format(&self) -> LogFormat {
        self.format.get()
    }

    /// Records that this member has applied the entry that finishes the move from etcd.
    pub(crate) fn end_mixed(&self) {
        self.format.set(LogFormat::Native);
        self.change(|file| file.mixed.is_on = false);
    }

    /// Records that a majority has the same keys as this member, which clears an earlier
    /// difference.
    pub(crate) fn clear_difference(&self) {
        if !self.is_ending() {
            self.change(|file| file.mixed.has_differed = false);
        }
    }

    /// Records that etcd runs in this cluster. The origin becomes a conversion even if etcdutl has
    /// restored this store, so that it matches that of the members that are converted later.
    pub(crate) fn meet_etcd(&self) {
        self.change(|file| {
            (file.mixed.has_met_etcd, file.origin) = (true, Origin::Conversion(Term(0)))
        });
    }

    /// Ends the process, because its keys differ from a majority's.
    pub(crate) fn differ(&self, cause: String) {
        self.end_with(cause, |file| file.mixed.has_differed = true);
    }

    /// Ends the process of a mixed member that has lost entries, and makes later starts refuse.
    pub(crate) fn end_for_loss(&self, cause: String) {
        self.end_with(cause, |file| file.phase = Phase::TermLost);
    }

    /// Records the current term in memory mode, whose WAL does not store it.
    pub(crate) fn note_term(&self, term: u64) {
        self.change(|file| file.term = term);
    }

    /// Records how far the log has come, if the term or the last fence has changed, or if `is_due`.
    /// While the member fetches replacement data from its peers, the old value must stay.
    pub(crate) fn note_reached(&self, reached: Reached, is_due: bool) {
        let (phase, old) = (self.get().phase, self.get().reached);
        let is_new = is_due || (reached.mark.term, reached.fenced) != (old.mark.term, old.fenced);
        let is_further = (reached.mark.term, reached.mark.index) > (old.mark.term, old.mark.index);
        if phase == Phase::Member && is_new && is_further {
            self.change(|file| file.reached = reached);
        }
    }

    /// Records the revision to which a sole voter has jumped after a loss, so that it is known even
    /// if the WAL is lost.
    pub(crate) fn note_fence(&self, revision: crate::types::Revision) {
        self.change(|file| file.reached.fenced = revision);
    }

    /// Records that this member lacks entries which it has acknowledged, as a peer has shown. Later
    /// starts then trust neither its term nor the end of its log.
    pub(crate) fn lose_term(&self) {
        if self.get().phase == Phase::Member {
            self.change(|file| file.phase = Phase::TermLost);
        }
    }

    /// Records the end of a recovery: this member again holds all that it has ever acknowledged, or
    /// a revision fence has accounted for the loss.
    pub(crate) fn recovered(&self, reached: Reached) {
        if self.get().phase == Phase::TermLost {
            self.change(|file| (file.phase, file.reached) = (Phase::Member, reached));
        }
    }

    /// Ends the process, so that the next start opens the WAL for entries of `bytes`.
    pub(crate) fn raise_entry_limit(&self, bytes: u64, cause: String) {
        self.end_with(cause, |file| file.entry_bytes_max = bytes);
    }

    /// Ends the process, so that the next start sets the files aside and fetches `replacement`.
    pub(crate) fn give_up(&self, replacement: Replacement, cause: String) {
        assert!(!replacement.is_held_by_peers, "only a start finds files damaged");
        self.end_with(cause, |file| file.phase = Phase::SettingAside(replacement));
    }

    /// Ends the process of a sole voter that another cluster counts as its member, and makes later
    /// starts refuse.
    pub(crate) fn bar(&self, cause: String) {
        assert!(self.get().is_sole_voter(), "a voter with peers is held back by its quorum");
        self.end_with(cause, |file| file.phase = Phase::Barred);
    }

    /// Waits for a change, and saves it. Also returns the reason if the process must end now (MR3).
    /// After a failure, the next call tries again at once.
    pub(crate) async fn save_next(
        &self,
        io: &Io,
        directory: &Path,
    ) -> (io::Result<()>, Option<String>) {
        while !self.is_due() && !self.is_ending() {
            self.changed.notified().await;
        }
        let (file, end) = (self.get().clone(), self.end.borrow().clone());
        let result = file.save(io, directory).await;
        self.has_failed.set(result.is_err());
        (result.map(|()| *self.saved.borrow_mut() = Some(file)), end)
    }

    /// Whether the file needs to be saved. A new sole voter has nothing to save until its first
    /// entry has put it into the member list.
    fn is_due(&self) -> bool {
        let current = self.get();
        !current.members.is_empty() && !self.is_saved(|saved| *saved == *current)
    }

    fn end_with(&self, cause: String, change: impl FnOnce(&mut MemberFile)) {
        if !self.is_ending() {
            *self.end.borrow_mut() = Some(cause);
            self.change(change);
        }
    }

    fn change(&self, change: impl FnOnce(&mut MemberFile)) {
        change(&mut self.current.borrow_mut());
        self.changed.notify();
    }
}
