//! The command that takes a revert back, and the point in the cluster's history that it names.

use aws_lc_rs::digest::{SHA256, digest};

use super::cluster::Cluster;
use super::view::View;
use super::{Options, command};
use crate::backup::archive::timestamp;

/// The revision before a revert, with a checksum. With a mistyped one, an undo would take the
/// writes of other clients for the revert's.
fn point(cluster: &Cluster, revision: i64) -> String {
    let sum = digest(&SHA256, format!("{}:{revision}", cluster.id).as_bytes());
    format!("{revision}:{:08x}", bytes::Buf::get_u32(&mut sum.as_ref()))
}

/// The command that takes back what this one writes after `revision`. It has its own risks, and so
/// no `--force`. An age in `--to-time` would mean another time by then.
pub fn command(options: &Options, cluster: &Cluster, revision: i64) -> String {
    let line = command::without(&["--force", "--to-time"]);
    let time = options.source.to_time.map(|it| format!(" --to-time={}", timestamp(it)));
    format!("{line}{} --undo={}", time.unwrap_or_default(), point(cluster, revision))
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
