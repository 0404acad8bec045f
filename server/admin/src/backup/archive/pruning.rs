//! Deletes old backups, for `backup prune` and for the runner.
//!
//! `retention` judges by names what has expired, but a name does not prove that its object is
//! intact. So an expired object is deleted only after the full backup that replaces it has been
//! read to its end. That is the last full backup that stays from before the next reset.
//!
//! | the replacing backup | its proof |
//! |---|---|
//! | is not encrypted, or its key was given | the checksum inside it |
//! | is encrypted, and its key was not given | its stored digest |
//! | is hidden from write-only credentials | none, beyond the checksum of its upload |
//!
//! The log needs no proof. Whatever continues the replacing backup stays, so an older object could
//! not make up for a damaged segment.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::limits::DELETE_OBJECTS_MAX;
use super::name::now_ns;
use super::store::Listed;
use super::{
    Archive, Chains, Fingerprint, Identities, Object, ReadError, Reader, Resets, Retention, digests,
};

/// What a pruning can use to check a backup.
#[derive(Default)]
pub struct Evidence {
    /// The private keys for encrypted backups.
    pub identities: Identities,
    /// The name of a full backup that the caller has just read back.
    pub read_back: Option<String>,
}

/// What a pruning will delete.
#[derive(Default)]
pub struct Expired {
    /// Full backups and segments, in an order of deletion that keeps the rest restorable.
    pub objects: Vec<Object>,
    /// Why other objects stay although they have expired: one message for each failed proof.
    failed_proofs: Vec<String>,
    /// The credentials may not read backups, so `objects` has expired by names alone.
    pub is_unchecked: bool,
    leftovers: Vec<Listed>,
}

/// How much a pruning deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The number of full backups.
    pub fulls: usize,
    /// The number of log segments.
    pub segments: usize,
    /// The number of uploads whose writer was killed.
    pub leftovers: usize,
    /// The size of all these, without the parts of multipart uploads.
    pub bytes: u64,
}

impl Expired {
    /// Finds what `retention` does not keep and an intact backup replaces, and the leftovers of
    /// killed uploads.
    ///
    /// # Errors
    /// The store failed.
    pub async fn find(
        archive: &Archive,
        retention: &Retention,
        evidence: &Evidence,
    ) -> Result<Expired, String> {
        let mut found = Expired::default();
        if retention.is_set() {
            for chains in archive.catalog().await?.chains() {
                let expired = block_in_place(|| retention.expired(chains, now_ns()));
                found.add_proven(archive, evidence, chains, expired).await;
            }
        }
        found.leftovers = archive.store.leftovers().await?;
        Ok(found)
    }

    /// Deletes the objects, and counts them on `progress`.
    ///
    /// # Errors
    /// The store failed. What is left can be restored.
    pub async fn delete(&self, archive: &Archive, progress: &ProgressBar) -> Result<(), String> {
        // The objects of one batch are deleted in any order. The log must go before the full
        // backups (RT4), so a batch never mixes the two kinds.
        let kinds = self.objects.chunk_by(|a, b| a.is_full() == b.is_full());
        for objects in kinds.flat_map(|kind| kind.chunks(DELETE_OBJECTS_MAX)) {
            let names: Vec<_> = objects.iter().map(|object| object.name.clone()).collect();
            archive.store.delete(names).await?;
            progress.inc(objects.len() as u64);
        }
        for leftover in &self.leftovers {
            archive.store.delete_leftover(leftover).await?;
        }
        if self.objects.iter().any(|object| object.is_full() && object.is_encrypted()) {
            digests::delete_unused(&archive.store, &archive.fulls().await?).await?;
        }
        Ok(())
    }

    /// Checks that all that the retention flags do not keep could be deleted.
    ///
    /// # Errors
    /// One line for each backup that has not proved to be intact.
    pub fn require_proofs(&self) -> Result<(), String> {
        if self.failed_proofs.is_empty() { Ok(()) } else { Err(self.failed_proofs.join("\n")) }
    }

    /// The numbers of objects, and their size.
    #[must_use]
    pub fn counts(&self) -> Pruned {
        let fulls = self.objects.iter().filter(|object| object.is_full()).count();
        let objects = self.objects.iter().map(|object| object.bytes);
        Pruned {
            fulls,
            segments: self.objects.len() - fulls,
            leftovers: self.leftovers.len(),
            bytes: objects.chain(self.leftovers.iter().map(|leftover| leftover.bytes)).sum(),
        }
    }

    /// Adds the `expired` objects of one cluster, as far as their replacements are intact.
    async fn add_proven(
        &mut self,
        archive: &Archive,
        evidence: &Evidence,
        chains: &Chains,
        mut expired: Vec<&Object>,
    ) {
        for (full, replaced) in block_in_place(|| replacements(chains, &expired)) {
            let cause = match check(archive, evidence, full).await {
                Ok(()) => continue,
                Err(ReadError::Fatal(_)) if archive.is_write_only(full).await => {
                    self.is_unchecked = true;
                    continue;
                }
                Err(error) => failed_proof(&format!("{archive}/{}", full.name), error),
            };
            self.failed_proofs.push(cause);
            expired.retain(|object| !replaced.contains(&*object.name));
        }
        self.objects.extend(expired.into_iter().cloned());
    }
}

/// The full backups that replace `expired` objects. Each comes with the names of all objects that
/// must stay if it is damaged. These include the objects from before earlier resets, because a log
/// can lead across a reset.
fn replacements<'a>(
    chains: &'a Chains,
    expired: &[&Object],
) -> Vec<(&'a Object, BTreeSet<&'a str>)> {
    let (objects, resets) = (chains.objects(), Resets::of(chains));
    let names = BTreeSet::from_iter(expired.iter().map(|object| &*object.name));
    let is_expired = |number: &usize| names.contains(&*objects[*number].name);
    let routes = chains.routes(|_, number| !is_expired(&number));
    let mut staying = Vec::from_iter((0..objects.len()).filter(|it| routes.is_certain(*it)));
    // A backup without keys replaces nothing, if there is one with keys.
    staying.sort_by_key(|it| (!objects[*it].is_empty(), chains.order(*it), objects[*it].is_full()));
    let last_states = BTreeMap::from_iter(staying.iter().map(|it| (resets.count_before(*it), *it)));
    let replacing = |number: usize| {
        let next = last_states.range(resets.count_before(number)..).next();
        next.or(last_states.last_key_value()).map(|(count, _)| *count)
    };
    let expired = Vec::from_iter((0..objects.len()).filter(is_expired));
    let counts = BTreeSet::from_iter(expired.iter().filter_map(|number| replacing(*number)));
    let replacement = |count: usize| {
        let full = &objects[routes.to(last_states[&count])?[0]];
        let replaced = expired.iter().filter(|number| replacing(**number) <= Some(count));
        Some((full, replaced.map(|number| &*objects[*number].name).collect()))
    };
    counts.into_iter().filter_map(replacement).collect()
}

/// Reads a full backup to its end, without building its state.
async fn check(archive: &Archive, evidence: &Evidence, full: &Object) -> Result<(), ReadError> {
    if evidence.read_back.as_ref() == Some(&full.name) {
        return Ok(());
    }
    let (runtime, objects, progress) = (Handle::current(), [full], ProgressBar::hidden());
    let unpacked = block_in_place(|| {
        let mut reader = Reader::new(archive, &runtime, &objects, &evidence.identities, &progress);
        reader.full(full, &mut |_| Ok(())).map(drop)
    });
    if let Err(ReadError::Key(_)) = unpacked
        && let Some(digest) = digests::get(&archive.store, full).await.map_err(ReadError::Fatal)?
    {
        return archive.read_back(Fingerprint { object: full.clone(), digest: Some(digest) }).await;
    }
    unpacked
}

fn failed_proof(url: &str, error: ReadError) -> String {
    let cause = match error {
        ReadError::Fatal(text) => format!("{text}. Prune again when it can be read"),
        ReadError::Deleted => format!("{url} was deleted meanwhile. Prune again"),
        ReadError::Key(_) => format!(
            "{url} is encrypted and has no digest. Run `backup prune` with its private key in \
             --identity"
        ),
        ReadError::Object(text) => format!("{url} {text}. Move it away, and prune again"),
    };
    format!("older backups are kept, because the one that replaces them may be unusable: {cause}")
}
