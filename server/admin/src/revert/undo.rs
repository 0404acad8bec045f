//! The point in the cluster's history to which `--undo` takes a revert back.

use aws_lc_rs::digest::{SHA256, digest};

use super::cluster::Cluster;
use super::view::View;

/// The value for `--undo`: the revision before a revert, with a checksum. With a mistyped revision,
/// or on a cluster with the same id, an undo would mistake the writes of other clients for the
/// revert's.
pub fn point(cluster: &Cluster, revision: i64) -> String {
    point_in(cluster.id, cluster.history_id, revision)
}

fn point_in(cluster_id: u64, history_id: Option<u64>, revision: i64) -> String {
    let history = history_id.map(|id| format!(":{id}")).unwrap_or_default();
    let sum = digest(&SHA256, format!("{cluster_id}:{revision}{history}").as_bytes());
    format!("{revision}:{:08x}", bytes::Buf::get_u32(&mut sum.as_ref()))
}

/// The cluster at a [`point`].
pub fn view<'a>(cluster: &'a Cluster, given: &str) -> Result<View<'a>, String> {
    let revision = given.split_once(':').and_then(|(revision, _)| revision.parse().ok());
    // The user who ran the revert may not have been allowed to read the history id.
    let is_printed = |revision: &i64| {
        [cluster.history_id, None].iter().any(|id| point_in(cluster.id, *id, *revision) == given)
    };
    let revision = revision.filter(is_printed).ok_or(
        "no revert of this cluster has printed that --undo; copy its whole command, and check \
         --endpoints and --user",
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
