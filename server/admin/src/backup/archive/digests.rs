//! The digests of encrypted full backups, which let a pruning check such a backup without its key.
//!
//! `digests/NAME` holds the 32 bytes of the SHA-256 of the stored object `full/NAME`. It is written
//! before the backup appears, and deleted after it. No restore needs it, and releases up to 0.5.0
//! neither write nor read it.

use aws_lc_rs::digest::SHA256_OUTPUT_LEN;
use bytes::Bytes;

use super::limits::DELETE_OBJECTS_MAX;
use super::name::{DIGESTS, FULL, Object};
use super::store::{Piece, Store};

/// The SHA-256 of an object's stored bytes.
pub type Digest = [u8; SHA256_OUTPUT_LEN];

pub(super) async fn put(store: &Store, full: &Object, digest: &Digest) -> Result<(), String> {
    store.begin(&name_of(full)).await?.finish(Bytes::copy_from_slice(digest)).await
}

/// The digest of a full backup, if it has one.
pub(super) async fn get(store: &Store, full: &Object) -> Result<Option<Digest>, String> {
    Ok(match store.read(&name_of(full), 0..SHA256_OUTPUT_LEN as u64).await? {
        Piece::Read(Some(bytes)) => bytes[..].try_into().ok(),
        Piece::Read(None) | Piece::Deferred(_) => None,
    })
}

/// Deletes the digests whose backups are not among `fulls`. A digest that is newer than all backups
/// of its cluster stays, because its backup may be about to appear.
pub(super) async fn delete_unused(store: &Store, fulls: &[Object]) -> Result<(), String> {
    let is_unused = |name: &String| {
        Object::parse(&name.replacen(DIGESTS, FULL, 1), 0).is_some_and(|its| {
            let mut others = fulls.iter().filter(|it| it.end.cluster_id == its.end.cluster_id);
            others.clone().all(|other| other.name != its.name)
                && others.any(|other| other.own_order() > its.own_order())
        })
    };
    let names = store.list(DIGESTS).await?.into_iter().map(|listed| listed.name);
    for names in Vec::from_iter(names.filter(is_unused)).chunks(DELETE_OBJECTS_MAX) {
        store.delete(names.to_vec()).await?;
    }
    Ok(())
}

fn name_of(full: &Object) -> String {
    full.name.replacen(FULL, DIGESTS, 1)
}
