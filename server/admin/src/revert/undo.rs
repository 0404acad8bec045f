//! The point in the cluster's history to which `--undo` takes a revert back.

use aws_lc_rs::digest::{SHA256, digest};

use super::cluster::Cluster;
use super::view::View;

/// The value for `--undo`: the revision before a revert, with a checksum. With a mistyped revision,
/// an undo would mistake the writes of other clients for the revert's.
pub fn point(cluster: &Cluster, revision: i64) -> String {
    let sum = digest(&SHA256, format!("{}:{revision}", cluster.id).as_bytes());
    format!("{revision}:{:08x}", bytes::Buf::get_u32(&mut sum.as_ref()))
}

/// The cluster at a [`point`].
pub fn view<'a>(cluster: &'a Cluster, given: &str) -> Result<View<'a>, String> {
    let revision = given.split_once(':').and_then(|(revision, _)| revision.parse().ok());
    let revision = revision.filter(|revision| point(cluster, *revision) == given).ok_or(
        "no revert of this cluster has printed that --undo; copy its whole command, and check \
         --endpoints",
    )?;
    let before = View::live(cluster)?.at(revision);
    if before.is_compacted()? {
        return Err(format!(
            "revision {revision}, from before that revert, is compacted; without --undo and \
             --apply, plan a revert to it from a backup"
        ));
    }
    Ok(before)
}
