//! Checks in the background that the store still has the objects of the chain. Listing a month of
//! segments takes longer than `--max-lag`, so the log is shipped meanwhile.

use ringbolt_proto::ringboltpb::Position;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::Instant;

use super::chain::{Chain, Target};
use super::limits::{CATALOG_AGE_MAX, POLL_RETRY_MAX, POLL_RETRY_MIN};
use super::schedule::Backoff;

/// The checks of one chain. Dropping it ends the one in progress.
pub(super) struct Audit {
    /// Why the last listing has failed, until one succeeds.
    pub failure: Option<String>,
    running: Option<Listing>,
    /// When the next check begins. `None` while one runs and no further one is requested.
    due: Option<Instant>,
    backoff: Backoff,
}

struct Listing {
    /// Returns whether the position at which the chain ended when this listing began can be
    /// restored.
    task: JoinHandle<Result<bool, String>>,
    /// The newest full backup when this listing began.
    newest_full: Option<Position>,
}

impl Audit {
    /// An audit for a chain that has just been read from the store, so no check is due at once.
    pub fn new() -> Audit {
        Audit {
            failure: None,
            running: None,
            due: Some(Instant::now() + CATALOG_AGE_MAX),
            backoff: Backoff::new(POLL_RETRY_MIN, POLL_RETRY_MAX),
        }
    }

    /// Has a check begin as soon as none runs.
    pub fn request(&mut self) {
        self.due = Some(Instant::now());
    }

    /// Returns true if a check has ended and found that `chain` cannot be restored. Starts the next
    /// check if it is due, and never waits for a listing. Must not be called while a full backup is
    /// in progress.
    pub async fn finds_loss(&mut self, target: &Target, chain: &Chain) -> bool {
        if let Some(mut ended) = self.running.take_if(|listing| listing.task.is_finished()) {
            let result = (&mut ended.task).await.unwrap_or_else(|error| Err(error.to_string()));
            self.failure = result.clone().err();
            let pause = match result {
                // A loss counts only if no full backup was stored during the check. After a new
                // one, a pruning may rightly have deleted what the check looked for.
                Ok(false) if ended.newest_full == chain.newest_full => return true,
                Ok(_) => {
                    self.backoff.succeed();
                    CATALOG_AGE_MAX
                }
                Err(_) => {
                    target.metrics.values().poll_errors += 1;
                    self.backoff.fail()
                }
            };
            self.due.get_or_insert(Instant::now() + pause);
        }
        if self.running.is_none() && self.due.take_if(|due| *due <= Instant::now()).is_some() {
            let (archive, end) = (target.archive.clone(), chain.head.or(chain.newest_full));
            let task = tokio::spawn(async move {
                let catalog = archive.catalog().await?;
                Ok(block_in_place(move || end.is_none_or(|end| catalog.reaches(&end))))
            });
            self.running = Some(Listing { task, newest_full: chain.newest_full });
        }
        false
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.task.abort();
    }
}
