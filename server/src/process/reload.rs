//! Values that are loaded from files again when the files change, or on SIGHUP.
//!
//! One thread polls the files' metadata. `stat(2)` follows symbolic links, so it also sees the link
//! swap by which Kubernetes updates a secret.
//!
//! ```text
//! changed ─► unchanged for RELOAD_SETTLE_TIME ─► load ─► still unchanged ─► current
//!                                                  └─ failed: keep the old value, warn, retry
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::{fs, io, thread};

use crate::limits::{RELOAD_POLL_INTERVAL, RELOAD_SETTLE_TIME};
use crate::log;

/// The watched files of the process. Clones share them.
#[derive(Clone, Default)]
pub struct Reloader {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    watches: Mutex<Vec<Watch>>,
    is_requested: Mutex<bool>,
    requested: Condvar,
}

/// The last value that was loaded without an error. Any thread may read it.
pub struct Reloadable<T> {
    value: Mutex<Arc<T>>,
    generation: AtomicU64,
}

/// Makes a loaded value the current one.
type Commit = Box<dyn FnOnce()>;
type Loader = Box<dyn Fn() -> Result<Commit, String> + Send>;

struct Watch {
    what: &'static str,
    files: Vec<PathBuf>,
    load: Loader,
    retries: bool,
    /// The files at the last load, whether or not it succeeded.
    versions: Vec<Option<FileVersion>>,
    /// The error of the last load, which has been logged.
    failure: Option<String>,
}

/// Differs after a file is written, replaced or made readable.
#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    device: u64,
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl Reloader {
    /// Creates a reloader without files. Nothing is reloaded before `start`.
    #[must_use]
    pub fn new() -> Reloader {
        Reloader::default()
    }

    /// Calls `load` now, and again whenever one of `files` changes. `what` names the value in the
    /// log. A later failure keeps the old value and warns once.
    ///
    /// # Errors
    /// The error of the first `load`.
    pub fn watch<T: Send + Sync + 'static>(
        &self,
        what: &'static str,
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Arc<Reloadable<T>>, String> {
        let versions = versions(&files);
        let reloadable = Reloadable::new(load()?);
        let load = loader(reloadable.clone(), load);
        let watch = Watch { what, files, load, retries: true, versions, failure: None };
        lock(&self.shared.watches).push(watch);
        Ok(reloadable)
    }

    /// Like [`Reloader::watch`], but replaces `target` only after a [`Reloader::request`].
    pub fn on_request<T: Send + Sync + 'static>(
        &self,
        what: &'static str,
        target: Arc<Reloadable<T>>,
        load: impl Fn() -> Result<T, String> + Send + Sync + 'static,
    ) {
        let (files, versions, load) = (Vec::new(), Vec::new(), loader(target, load));
        let watch = Watch { what, files, load, retries: false, versions, failure: None };
        lock(&self.shared.watches).push(watch);
    }

    /// Spawns the polling thread, unless nothing is watched. Call it after the last `watch`.
    ///
    /// # Errors
    /// The thread could not be spawned.
    pub fn start(&self) -> io::Result<()> {
        if lock(&self.shared.watches).is_empty() {
            return Ok(());
        }
        let reloader = self.clone();
        let run = move || {
            loop {
                reloader.wait();
                reloader.poll(|| thread::sleep(RELOAD_SETTLE_TIME));
            }
        };
        thread::Builder::new().name("reload".to_owned()).spawn(run).map(|_| ())
    }

    /// Has the thread load all files now, changed or not. Does not wait for it.
    pub fn request(&self) {
        *lock(&self.shared.is_requested) = true;
        self.shared.requested.notify_one();
    }

    fn wait(&self) {
        let Shared { is_requested, requested, .. } = &*self.shared;
        drop(requested.wait_timeout_while(lock(is_requested), RELOAD_POLL_INTERVAL, |is| !*is));
    }

    /// Reloads what is due. `settle` gives a writer time to show that it has not finished.
    pub(crate) fn poll(&self, settle: impl FnOnce()) {
        let is_requested = std::mem::take(&mut *lock(&self.shared.is_requested));
        let mut watches = lock(&self.shared.watches);
        let mut due = Vec::new();
        for watch in watches.iter_mut() {
            let found = versions(&watch.files);
            if is_requested || found != watch.versions {
                watch.failure = None;
            } else if watch.failure.is_none() || !watch.retries {
                continue;
            }
            // A failed load is retried even if the files have not changed, because its cause may be
            // EMFILE or EIO. Files that are loaded only on request are not retried, because they
            // may be half edited.
            due.push((watch, found));
        }
        if !due.is_empty() {
            settle();
        }
        for (watch, found) in due {
            watch.reload(found);
        }
    }
}

impl Watch {
    /// Loads the files, unless their versions differ from `found` before or after the load. In that
    /// case the next poll sees the change and tries again.
    fn reload(&mut self, found: Vec<Option<FileVersion>>) {
        if versions(&self.files) != found {
            return;
        }
        let loaded = (self.load)();
        if versions(&self.files) != found {
            return;
        }
        self.versions = found;
        let files: Vec<String> = self.files.iter().map(|file| file.display().to_string()).collect();
        let mut fields = vec![("what", self.what.into()), ("files", files.into())];
        match loaded {
            Ok(commit) => {
                commit();
                self.failure = None;
                log::notable("reloaded files", fields);
            }
            Err(error) if self.failure.as_ref() == Some(&error) => {}
            Err(error) => {
                fields.push(("error", error.as_str().into()));
                log::warn("failed to reload files; the previous contents stay in use", fields);
                self.failure = Some(error);
            }
        }
    }
}

impl<T> Reloadable<T> {
    /// A value that has not been reloaded yet.
    pub fn new(value: T) -> Arc<Reloadable<T>> {
        Arc::new(Reloadable { value: Mutex::new(Arc::new(value)), generation: AtomicU64::new(0) })
    }

    /// The current value. It takes a lock that all threads share.
    #[must_use]
    pub fn current(&self) -> Arc<T> {
        lock(&self.value).clone()
    }

    /// The number of reloads so far, by one atomic load. A later `current` is at least as new.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn replace(&self, value: T) {
        let old = std::mem::replace(&mut *lock(&self.value), Arc::new(value));
        self.generation.fetch_add(1, Ordering::Release);
        // Freeing a large value must not happen under the lock, where a shard would wait for it.
        drop(old);
    }
}

fn loader<T: Send + Sync + 'static>(
    target: Arc<Reloadable<T>>,
    load: impl Fn() -> Result<T, String> + Send + 'static,
) -> Loader {
    Box::new(move || {
        let (value, target) = (load()?, target.clone());
        Ok(Box::new(move || target.replace(value)))
    })
}

fn versions(files: &[PathBuf]) -> Vec<Option<FileVersion>> {
    files.iter().map(|file| version(file)).collect()
}

fn version(file: &Path) -> Option<FileVersion> {
    let found = fs::metadata(file).ok()?;
    let changed = (found.ctime(), found.ctime_nsec());
    Some(FileVersion { device: found.dev(), inode: found.ino(), size: found.size(), changed })
}

/// Poisoning is harmless, because every change under these locks is a single assignment.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::scratch::Scratch;

    fn number(reloader: &Reloader, file: &Path) -> Result<Arc<Reloadable<u32>>, String> {
        let path = file.to_owned();
        reloader.watch("number", vec![file.to_owned()], move || {
            let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
            text.parse().map_err(|_| format!("not a number: {text}"))
        })
    }

    /// A change is loaded once. A broken or missing file keeps the value.
    #[test]
    fn only_valid_contents_replace_the_value() {
        let (scratch, reloader) = (Scratch::new("reload-valid"), Reloader::new());
        assert!(number(&reloader, &scratch.0.join("n")).is_err());
        let file = scratch.write("n", "1");
        let value = number(&reloader, &file).unwrap();
        reloader.poll(|| panic!("nothing is due"));
        for (text, expected) in [("22", (22, 1)), ("bad", (22, 1)), ("4444", (4444, 2))] {
            scratch.write("n", text);
            reloader.poll(|| ());
            reloader.poll(|| ());
            assert_eq!((*value.current(), value.generation()), expected);
        }
        fs::remove_file(&file).unwrap();
        reloader.poll(|| ());
        assert_eq!(*value.current(), 4444);
    }

    /// A valid prefix of a file is not used while its writer continues.
    #[test]
    fn a_growing_file_is_not_loaded() {
        let (scratch, reloader) = (Scratch::new("reload-growing"), Reloader::new());
        let value = number(&reloader, &scratch.write("n", "1")).unwrap();
        scratch.write("n", "23");
        reloader.poll(|| drop(scratch.write("n", "234")));
        assert_eq!(*value.current(), 1);
        reloader.poll(|| ());
        assert_eq!(*value.current(), 234);
    }

    /// The layout of a Kubernetes secret: the file is a link through a link to a directory.
    #[test]
    fn a_swapped_link_is_a_change() {
        let (scratch, reloader) = (Scratch::new("reload-link"), Reloader::new());
        let at = |name: &str| scratch.0.join(name);
        scratch.write("old/n", "1");
        scratch.write("new/n", "2");
        for (target, link) in [("old", "..data"), ("new", "..next"), ("..data/n", "n")] {
            symlink(target, at(link)).unwrap();
        }
        let value = number(&reloader, &at("n")).unwrap();
        fs::rename(at("..next"), at("..data")).unwrap();
        reloader.poll(|| ());
        assert_eq!(*value.current(), 2);
    }

    /// A request loads unchanged files, and a failure is retried until it passes.
    #[test]
    fn requests_and_failures_need_no_change() {
        let (reloader, calls) = (Reloader::new(), AtomicU64::new(0));
        let load = move || match calls.fetch_add(1, Ordering::SeqCst) {
            1 => Err("too many open files".to_owned()),
            call => Ok(call),
        };
        let value = reloader.watch("calls", Vec::new(), load).unwrap();
        reloader.request();
        for expected in [0, 2, 2] {
            reloader.poll(|| ());
            assert_eq!(*value.current(), expected);
        }
    }
}
