//! Objects as files. Each is written under a temporary name, synced, and renamed into its folder,
//! which is then synced too. Files have mode 0600 and new directories 0700.
//!
//! `object_store` is not used here, because it cannot set those modes or tell a temporary file in
//! use from a leftover.

use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::task::block_in_place;

use super::super::limits::{LEFTOVER_FILE_AGE, OBJECTS_MAX};
use super::super::name::{DIGESTS, FULL, LOG, UPLOADS};
use super::volume::Volume;
use super::{Listed, upload_name, upload_time_ns};

/// The directory of a local location.
#[derive(Clone)]
pub struct Directory {
    root: Arc<Path>,
    /// Known once the directory has been created.
    volume: Arc<OnceLock<Volume>>,
}

/// A file that is being written. It is locked, so that pruning leaves it alone.
pub struct TemporaryFile(Arc<Unfinished>);

struct Unfinished {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Directory {
        Directory { root: root.components().collect::<PathBuf>().into(), volume: Arc::default() }
    }

    /// Creates the directory and its folders. Storing does not, so that it fails when the
    /// file system is no longer mounted, and does not fill the one below.
    pub(super) async fn create(&self) -> Result<(), String> {
        let volume = block_in_place(|| Volume::of(&self.root))?;
        self.volume.get_or_init(|| volume);
        for folder in [FULL, LOG, UPLOADS] {
            blocking("create", self.root.join(folder), create_durably).await?;
        }
        Ok(())
    }

    pub(super) async fn list(&self, folder: &'static str) -> Result<Vec<Listed>, String> {
        self.require_volume()?;
        blocking("list", self.root.to_path_buf(), move |root| list(root, folder)).await
    }

    pub(super) async fn read(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, String> {
        let read = move |path: &Path| {
            let Some(mut file) = unless_missing(File::open(path))? else { return Ok(None) };
            let size = range.end - range.start;
            let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
            file.seek(SeekFrom::Start(range.start))?;
            file.take(size).read_to_end(&mut bytes)?;
            Ok(Some(bytes.into()))
        };
        blocking("read", self.root.join(name), read).await
    }

    pub(super) async fn begin(&self, name: &str) -> Result<TemporaryFile, String> {
        self.require_volume()?;
        let target = self.root.join(name);
        let create = move |path: &Path| {
            let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
            // Where the file system has no locks, `leftovers` cannot take one either.
            let _ = file.try_lock();
            Ok(TemporaryFile(Arc::new(Unfinished { file, path: path.to_owned(), target })))
        };
        let file = blocking("create", self.root.join(upload_name()), create).await?;
        // Only a location with encrypted backups has this folder.
        if name.starts_with(DIGESTS) {
            blocking("create", self.root.join(DIGESTS), create_durably).await?;
        }
        Ok(file)
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), String> {
        self.require_volume()?;
        let delete = move |root: &Path| {
            for name in names {
                unless_missing(fs::remove_file(root.join(name)))?;
            }
            [LOG, FULL].iter().try_for_each(|at| unless_missing(sync(&root.join(at))).map(drop))
        };
        blocking("delete in", self.root.to_path_buf(), delete).await
    }

    pub(super) async fn leftovers(&self) -> Result<Vec<Listed>, String> {
        let find = |root: &Path| {
            let mut files = list(root, UPLOADS)?;
            files.retain(|file| {
                upload_time_ns(&file.name).is_some() && is_abandoned(&root.join(&file.name))
            });
            Ok(files)
        };
        blocking("list", self.root.to_path_buf(), find).await
    }

    /// The disk below a lost volume may have the same folders, so their presence proves nothing.
    fn require_volume(&self) -> Result<(), String> {
        match self.volume.get() {
            Some(volume) => volume.require_mounted(),
            None => Volume::of(&self.root).map(drop),
        }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "file://{}", self.root.display())
    }
}

impl TemporaryFile {
    pub(super) async fn append(&self, bytes: Bytes) -> Result<(), String> {
        let this = self.0.clone();
        // Sync after each part. One large sync at the end could stall a WAL on the same disk.
        let append = move |_: &Path| (&this.file).write_all(&bytes).and(this.file.sync_data());
        blocking("write", self.0.path.clone(), append).await
    }

    pub(super) async fn finish(self, rest: Bytes) -> Result<(), String> {
        let target = self.0.target.clone();
        let finish = move |target: &Path| {
            (&self.0.file).write_all(&rest)?;
            self.0.file.sync_all()?;
            ringbolt_io::process::rename(&self.0.path, target)?;
            sync(target.parent().expect("an object is in a folder"))
        };
        blocking("write", target, finish).await
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Errors are ignored. After the rename there is nothing to remove, and a file that cannot
        // be removed is left to a later pruning.
        let _ = fs::remove_file(&self.path);
    }
}

/// Runs `work` on a thread that may block, and names the action and the path in its error.
async fn blocking<T: Send + 'static>(
    action: &'static str,
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let describe = move || {
        work(&path).map_err(|error| {
            let next = match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                    "; add space, or keep less with --keep, --keep-log and --keep-resets"
                }
                _ => "",
            };
            format!("cannot {action} {}: {error}{next}", path.display())
        })
    };
    tokio::task::spawn_blocking(describe).await.map_err(|error| error.to_string())?
}

/// A scan may miss a file that is added meanwhile, yet show a later one. So a first scan finds
/// the last name, and a second one everything up to it.
fn list(root: &Path, folder: &str) -> io::Result<Vec<Listed>> {
    fs::read_dir(root)?;
    let path = root.join(folder);
    let Some(first_scan) = unless_missing(fs::read_dir(&path))? else { return Ok(Vec::new()) };
    let mut last = None;
    for entry in first_scan {
        last = last.max(Some(entry?.file_name()));
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(&path)? {
        let entry = entry?;
        if files.len() == OBJECTS_MAX {
            return Err(io::Error::other(format!("{folder} has more than {OBJECTS_MAX} files")));
        }
        let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
        let Some(metadata) = unless_missing(fs::metadata(entry.path()))? else { continue };
        if Some(entry.file_name()) <= last && metadata.is_file() {
            files.push(Listed { name, bytes: metadata.len() });
        }
    }
    Ok(files)
}

fn is_abandoned(path: &Path) -> bool {
    let Ok(file) = OpenOptions::new().write(true).open(path) else { return false };
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    let age = modified.ok().and_then(|time| time.elapsed().ok());
    age.is_some_and(|age| age >= LEFTOVER_FILE_AGE) && file.try_lock().is_ok()
}

fn create_durably(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_durably(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if !path.is_dir() => Err(error),
        _ => sync(parent),
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
