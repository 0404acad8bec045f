//! Keeps a process from changing a directory that was deleted or moved away under it.
//!
//! An operator may already be restoring another store into that path. A [`Guard`] covers some
//! directories of one shard, and knows files that are open in them, its *witnesses*. [`Disk`] asks
//! the guard before each call that could change something there, so its callers need no checks.
//!
//! Invariants:
//! - G1 The directories count as gone only on proof: a witness has no link left, or its path gives
//!   ENOENT twice. Another error is no proof, and neither is a slow call. A changed inode number
//!   counts as ENOENT only on ext4 and xfs, because FUSE and CIFS may renumber files.
//! - G2 While they are gone, no call is made on a path in them. It waits for their return if the
//!   guard holds calls, and otherwise fails with `NotFound`.
//! - G3 They count as back only on proof: the path of every witness leads to that very file.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use crate::disk::{Disk, File};
use crate::driver::{FsCall, FsResult};
use crate::exec::Io;
use crate::limits::GUARD_RECHECK_PAUSE;
use crate::local::Notify;

/// An open file or directory with its path, by which a guard notices that the guarded directories
/// were deleted or moved. The process itself must therefore not rename or remove it.
pub type Witness = (File, PathBuf);

/// Blocks changes to some directories once they have been deleted or moved away. It is in effect
/// until it is dropped, and stays on its shard.
pub struct Guard {
    directories: Vec<PathBuf>,
    witnesses: Box<dyn Fn() -> Vec<Witness>>,
    /// The list positions of the witnesses that were once seen with a link count above 0. Only for
    /// these does a count of 0 prove a deletion, because some file systems always report 0.
    linked: RefCell<BTreeSet<usize>>,
    missing: RefCell<Option<PathBuf>>,
    /// How often the path of a witness has given ENOENT, even if only for a moment.
    absences: Cell<u64>,
    holds_calls: Cell<bool>,
    found: Notify,
}

/// The guards of one shard.
#[derive(Default)]
pub(crate) struct Guards(RefCell<Vec<Weak<Guard>>>);

impl Guard {
    /// Guards `directories` on the shard of `io`. `witnesses` returns the open files whose
    /// disappearance proves that the directories are gone. A file that replaces another must take
    /// its position in that list.
    pub fn new(
        io: &Io,
        directories: Vec<PathBuf>,
        witnesses: impl Fn() -> Vec<Witness> + 'static,
    ) -> Rc<Guard> {
        let guard = Rc::new(Guard {
            directories,
            witnesses: Box::new(witnesses),
            linked: RefCell::default(),
            missing: RefCell::default(),
            absences: Cell::new(0),
            holds_calls: Cell::new(false),
            found: Notify::default(),
        });
        let mut guards = io.guards().0.borrow_mut();
        guards.retain(|known| known.strong_count() > 0);
        guards.push(Rc::downgrade(&guard));
        guard
    }

    /// Checks whether the directories were deleted or moved. If so, returns the path of the witness
    /// file whose disappearance proves it (G1).
    pub async fn check(&self, io: &Io) -> Option<PathBuf> {
        let witnesses = if self.is_gone() { Vec::new() } else { (self.witnesses)() };
        // Submit the calls for all witnesses at once, so that a change waits for only one round
        // trip to the helper thread.
        let looks: Vec<_> = witnesses.iter().map(|(file, path)| file.links(path)).collect();
        for (position, (witness, look)) in witnesses.iter().zip(looks).enumerate() {
            if self.is_missing(io, position, witness, look.await).await {
                self.missing.borrow_mut().get_or_insert_with(|| witness.1.clone());
                self.found.notify();
                break;
            }
        }
        self.missing()
    }

    /// The result of the last `check`, unless the directories have been readmitted since.
    #[must_use]
    pub fn missing(&self) -> Option<PathBuf> {
        self.missing.borrow().clone()
    }

    fn is_gone(&self) -> bool {
        self.missing.borrow().is_some()
    }

    /// Whether the paths lead to the same files as before (G3).
    pub async fn is_back(&self) -> bool {
        let witnesses = (self.witnesses)();
        for (file, path) in &witnesses {
            if !file.is_at(path).await.unwrap_or(false) {
                return false;
            }
        }
        !witnesses.is_empty()
    }

    /// Permits calls again, once [`Guard::is_back`] has proved that this is safe.
    pub fn readmit(&self) {
        self.missing.take();
    }

    /// Sets whether calls wait while the directories are gone, as they would for a disk that hangs.
    /// At first they fail. Hold them only while a task is there to call [`Guard::readmit`].
    pub fn hold_calls(&self, holds: bool) {
        self.holds_calls.set(holds);
    }

    /// Waits until the directories are not known to be gone (G2).
    async fn admit(&self, io: &Io) -> io::Result<()> {
        while self.is_gone() {
            if !self.holds_calls.get() {
                let text = "the directory was deleted or moved";
                return Err(io::Error::new(io::ErrorKind::NotFound, text));
            }
            io.sleep(GUARD_RECHECK_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until a `check` finds the directories gone. Only one task may wait.
    pub async fn found_gone(&self) {
        self.found.notified().await;
    }

    /// Whether the witness file at `position` is proven to be gone. `links` is the result of a
    /// first query of its link count. `NotFound` counts only if a second query confirms it.
    async fn is_missing(
        &self,
        io: &Io,
        position: usize,
        (file, path): &Witness,
        mut links: io::Result<u64>,
    ) -> bool {
        let is_absent = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        if links.as_ref().is_err_and(is_absent) {
            self.absences.update(|count| count + 1);
            io.sleep(GUARD_RECHECK_PAUSE).await;
            links = file.links(path).await;
        }
        let is_missing = match links {
            Ok(0) => self.linked.borrow().contains(&position),
            Ok(_) => {
                self.linked.borrow_mut().insert(position);
                false
            }
            Err(error) => is_absent(&error),
        };
        // During a slow call, the owner may have replaced this witness and removed the file.
        is_missing && (self.witnesses)().iter().any(|(_, current)| current == path)
    }
}

impl Guards {
    fn covering(&self, path: &Path) -> Vec<Rc<Guard>> {
        let guards = self.0.borrow();
        let covers = |guard: &Rc<Guard>| guard.directories.iter().any(|it| path.starts_with(it));
        guards.iter().filter_map(Weak::upgrade).filter(covers).collect()
    }
}

impl Disk {
    /// Applies G2 to a change of `path`. It checks anew on every call, because a restore can follow
    /// a deletion faster than any periodic check.
    pub(crate) async fn permit_change(&self, path: &Path) -> io::Result<()> {
        for guard in self.io.guards().covering(path) {
            guard.check(&self.io).await;
            guard.admit(&self.io).await?;
        }
        Ok(())
    }

    /// Makes `call` when the guards of its path permit it. If it finds no file because the whole
    /// directory has just gone, it is repeated, so that its caller draws no false conclusion.
    pub(crate) async fn call(&self, call: FsCall) -> io::Result<FsResult> {
        let guards = call.path().map_or(Vec::new(), |path| self.io.guards().covering(path));
        if guards.is_empty() {
            return self.call_unguarded(call).await;
        }
        let absences = || guards.iter().map(|guard| guard.absences.get()).sum::<u64>();
        loop {
            for guard in &guards {
                if call.is_change() {
                    guard.check(&self.io).await;
                }
                guard.admit(&self.io).await?;
            }
            let before = absences();
            let result = self.call_unguarded(call.clone()).await;
            let is_absent = match &result {
                Ok(found) => matches!(found, FsResult::Size(None)),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            // Many removals find no file, and one that is missed only leaves a leftover.
            if !is_absent || matches!(call, FsCall::Remove(_)) {
                return result;
            }
            for guard in &guards {
                guard.check(&self.io).await;
            }
            if absences() == before && !guards.iter().any(|guard| guard.is_gone()) {
                return result;
            }
        }
    }
}
