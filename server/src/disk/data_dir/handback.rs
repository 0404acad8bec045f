//! Replaces Ringbolt's store with newly written files for etcd, for `convert --to-etcd`.
//!
//! The member must not lose what it has acknowledged, even if the command is killed. So etcd's new
//! folder is written beside the store, and takes its place only when it is complete:
//!
//! ```text
//! write member.to-etcd/
//! in a separate WAL directory: etcd's old segments ─► set-aside-N/, the new one in their place
//! rename member.to-etcd/ to member.etcd.N/
//! ```
//! The remaining steps are those of an undo (`teardown`). Until then the store is unchanged, so
//! `member.to-etcd/` is only a copy, which the next start or the next attempt removes.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ringbolt_engine::etcd_files::log::FIRST_SEGMENT;
use ringbolt_io::process;

use super::etcd::{self, Converted, WalPlace};
use super::owner::Owner;
use super::pairing::{Listing, is_etcd_segment};
use super::teardown::Teardown;
use super::{MEMBER, TO_ETCD, files, kept};
use crate::config::resolve_path;
use crate::process::fatal::{io_error_text, quoted};

/// Where etcd will look for its WAL.
#[derive(Clone, Debug)]
pub enum WalTarget {
    /// At this path below `member/`.
    Inside(PathBuf),
    /// In this separate directory.
    Outside(PathBuf),
}

/// A folder for etcd that is being written. Dropping it without `commit` removes its files.
pub struct Handback {
    data_dir: PathBuf,
    target: WalTarget,
}

impl WalTarget {
    /// The place that etcd's `--wal-dir` names.
    ///
    /// # Errors
    /// The path leads into a kept folder that etcd will not get back, instead of into `member/`.
    pub fn of(data_dir: &Path, wal_dir: Option<&Path>) -> Result<WalTarget, String> {
        let Some(wal_dir) = wal_dir else { return Ok(WalTarget::Inside(etcd::WAL.into())) };
        let Some(rest) = etcd::below_member(data_dir, wal_dir) else {
            return Ok(WalTarget::Outside(wal_dir.into()));
        };
        let is_member = |path: &Path| {
            path.ends_with(MEMBER)
                && path.parent().map(resolve_path) == Some(resolve_path(data_dir))
        };
        if std::path::absolute(wal_dir).is_ok_and(|path| path.ancestors().any(is_member)) {
            return Ok(WalTarget::Inside(rest.into()));
        }
        Err(format!(
            "--wal-dir leads into a folder that etcd will not get back; give --wal-dir {}, here \
             and to etcd",
            quoted(&data_dir.join(MEMBER).join(rest))
        ))
    }

    /// The separate directory, if there is one.
    #[must_use]
    pub fn outside(&self) -> Option<&Path> {
        match self {
            WalTarget::Inside(_) => None,
            WalTarget::Outside(path) => Some(path),
        }
    }
}

impl Handback {
    /// Creates the empty folders. The caller has locked the store, and has called `discard`.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn begin(data_dir: &Path, target: WalTarget) -> Result<Handback, String> {
        let handback = Handback { data_dir: data_dir.into(), target };
        for path in [handback.member_dir().join(etcd::SNAP), handback.wal_dir()] {
            process::create_private_dir(&path).map_err(|error| io_error_text(&path, &error))?;
        }
        Ok(handback)
    }

    /// The folder that becomes `member/`.
    #[must_use]
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join(TO_ETCD)
    }

    /// The folder in which the segment is written.
    #[must_use]
    pub fn wal_dir(&self) -> PathBuf {
        match &self.target {
            WalTarget::Inside(rest) => self.member_dir().join(rest),
            WalTarget::Outside(root) => root.join(TO_ETCD),
        }
    }

    /// Creates the file at `path` with etcd's mode, lets `fill` write it, and syncs it and the
    /// folders that lead to it.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn write(
        &self,
        path: &Path,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<(), String> {
        let created = File::options().write(true).create_new(true).mode(0o600).open(path);
        let written = created.and_then(|mut file| fill(&mut file).and_then(|()| file.sync_all()));
        written.map_err(|error| io_error_text(path, &error))?;
        let (member, wal) = (self.member_dir(), self.wal_dir());
        let is_new = |folder: &&Path| folder.starts_with(&member) || *folder == wal;
        path.ancestors().skip(1).take_while(is_new).try_for_each(files::sync_directory)
    }

    /// Gives etcd the directory, and sets `store` aside, whose `--wal-dir` is `wal_root`. Returns
    /// the folder to which etcd's old segments were moved, if there were any, and the folders of
    /// the store.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn commit(
        self,
        store: Teardown,
        wal_root: Option<&Path>,
    ) -> Result<(Option<PathBuf>, Vec<PathBuf>), String> {
        if let Some(owner) = Owner::of(&self.data_dir) {
            [self.member_dir(), self.wal_dir()].iter().try_for_each(|it| owner.give_tree(it))?;
            self.target.outside().iter().try_for_each(|root| owner.give_folder(root))?;
        }
        let aside = self.target.outside().map(replace_segments).transpose()?.flatten();
        // Moving the kept folders out may rename one, so the next free name is chosen afterwards.
        kept::move_out(&self.data_dir)?;
        let record = Converted::next(&self.data_dir, WalPlace::Configured);
        files::rename(&self.member_dir(), &self.data_dir.join(&record.kept))?;
        store.keeping_files().run(&record, wal_root).map(|folders| (aside, folders))
    }
}

impl Drop for Handback {
    fn drop(&mut self) {
        let _next_start_removes_it = discard(&self.data_dir, self.target.outside());
    }
}

/// Removes what an unfinished `Handback` has written.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn discard(data_dir: &Path, wal_root: Option<&Path>) -> Result<(), String> {
    if let Some(folder) = wal_root.map(|root| root.join(TO_ETCD)).filter(|it| it.is_dir()) {
        files::remove_file(&folder.join(FIRST_SEGMENT))?;
        let _has_other_files = fs::remove_dir(folder);
    }
    let folder = data_dir.join(TO_ETCD);
    match folder.is_dir().then(|| fs::remove_dir_all(&folder)) {
        Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
            Err(io_error_text(&folder, &error))
        }
        _ => Ok(()),
    }
}

/// Makes the new segment the only one in `root`. Returns the folder that has the others.
fn replace_segments(root: &Path) -> Result<Option<PathBuf>, String> {
    let mut old = Listing::of(root)?.names;
    old.retain(|name| is_etcd_segment(name));
    let aside = (!old.is_empty()).then(|| root.join(kept::next_aside(root)));
    if let Some(aside) = &aside {
        process::create_private_dir(aside).map_err(|error| io_error_text(aside, &error))?;
        files::sync_directory(root)?;
        // The oldest go first, so what is left after a kill is still the end of that log.
        old.iter().try_for_each(|name| files::rename(&root.join(name), &aside.join(name)))?;
    }
    files::rename(&root.join(TO_ETCD).join(FIRST_SEGMENT), &root.join(FIRST_SEGMENT))?;
    Ok(aside)
}
