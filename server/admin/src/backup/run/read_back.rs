//! Finds out whether what the runner stores can be read again, by the path that a restore takes.
//!
//! At its start the runner reads the beginning of the newest full backup at the location. It then
//! reads each full backup that it stores, until one has come back with the digest that it was
//! written with. Only stored bytes are compared, so no private key is needed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ringbolt_server::log;

use super::chain::Target;
use super::limits::{FULL_RETRY_MAX, FULL_RETRY_MIN};
use super::schedule::Backoff;
use crate::backup::archive::{Archive, Fingerprint, Object, ReadError};

/// What reading back has shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Readability {
    /// Nothing has been read yet.
    #[default]
    Unknown,
    /// The last backup that was read has come back.
    Readable,
    /// The credentials may read no backup, which says nothing about the backups.
    WriteOnly,
    /// The last backup that was read has not come back, or with other bytes.
    Unreadable,
}

/// The backup that is to be read next.
#[derive(Default)]
pub(super) struct ReadBack {
    state: Mutex<State>,
    /// Held during a check, so that a pruning waits for its result.
    checking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    waiting: Option<Fingerprint>,
    has_started: bool,
    /// A whole backup of this process has come back, so no further one is read.
    is_proven: bool,
    /// The name of that backup, until a pruning has relied on it.
    just_read: Option<String>,
}

impl ReadBack {
    /// Notes the newest full backup at the location. Only the first call has an effect.
    pub fn found(&self, full: Option<&Object>) {
        let mut state = self.state();
        if !std::mem::replace(&mut state.has_started, true) {
            state.waiting = full.map(|full| Fingerprint { object: full.clone(), digest: None });
        }
    }

    /// Notes a full backup that this process has stored.
    pub fn stored(&self, full: Fingerprint) {
        self.state().waiting = Some(full);
    }

    /// The name of the backup that has just come back intact. It is returned only once, so that a
    /// later pruning reads the backup again.
    pub fn take_just_read(&self) -> Option<String> {
        self.state().just_read.take()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks in the background. While the store fails, it tries again ever more rarely.
pub(super) async fn check_forever(target: Target) {
    let mut backoff = Backoff::new(FULL_RETRY_MIN, FULL_RETRY_MAX);
    loop {
        if check(&target).await != Readability::Unreadable {
            backoff.succeed();
        }
        tokio::time::sleep(backoff.fail()).await;
    }
}

/// Reads back the full backup that is waiting to be checked, if there is one, and returns the
/// latest verdict.
pub(super) async fn check(target: &Target) -> Readability {
    let _alone = target.read_back.checking.lock().await;
    let waiting = {
        let mut state = target.read_back.state();
        state.waiting.take().filter(|_| !state.is_proven)
    };
    if let Some(full) = waiting
        && let Some(found) = read(target, full).await
    {
        target.metrics.values().readability = found;
    }
    target.metrics.values().readability
}

/// Reads a backup, and logs the result. Returns `None` if the backup has been deleted meanwhile.
async fn read(target: &Target, full: Fingerprint) -> Option<Readability> {
    let (archive, name) = (&target.archive, full.object.name.clone());
    let cause = match archive.read_back(full.clone()).await {
        Ok(()) => {
            if full.digest.is_some() {
                let mut state = target.read_back.state();
                (state.is_proven, state.just_read) = (true, Some(name.clone()));
            }
            log::info("the stored backup is readable", vec![("name", name.into())]);
            return Some(Readability::Readable);
        }
        Err(ReadError::Deleted) if is_unlisted(archive, &full.object).await => {
            log::warn("the backup to be read back is gone", vec![("name", name.into())]);
            return None;
        }
        Err(ReadError::Fatal(cause)) if archive.is_write_only(&full.object).await => {
            let text = "these credentials cannot read the backups, so nothing has checked that \
                        they can be restored; run `backup verify` with credentials that can";
            log::warn(text, vec![("error", cause.into())]);
            return Some(Readability::WriteOnly);
        }
        Err(ReadError::Deleted) => {
            target.read_back.state().waiting.get_or_insert(full);
            format!("{name} is listed, but not found")
        }
        Err(ReadError::Fatal(cause)) => {
            target.read_back.state().waiting.get_or_insert(full);
            cause
        }
        // Reading the same object again would give the same wrong bytes, so it is not queued again.
        // The next check waits for another backup.
        Err(ReadError::Key(cause) | ReadError::Object(cause)) => format!("{name} {cause}"),
    };
    let text = "the stored backup cannot be read back, so A RESTORE MAY FAIL; backups go on, but \
                none is pruned; check the location with `backup verify`";
    log::warn(text, vec![("error", cause.into())]);
    Some(Readability::Unreadable)
}

async fn is_unlisted(archive: &Archive, full: &Object) -> bool {
    archive.fulls().await.is_ok_and(|fulls| fulls.iter().all(|other| other.name != full.name))
}
