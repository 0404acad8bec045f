//! Notices a reset that was written for etcd, and keeps it from splitting a cluster.
//!
//! Scripts reset an etcd member by emptying `member/snap` and `member/wal`. Ringbolt's store is in
//! `member/keyspaces`, so it survives that, and members that should have formed a new cluster would
//! go on as separate stores.
//!
//! A start is refused only if two signs agree: such files were deleted (`started`), and the flags
//! ask for another cluster than the stored one. Either sign alone gets a warning, because a copy
//! may have left a file out, and etcd too serves with an outdated `--initial-cluster`.

use std::fs;
use std::path::Path;

use ringbolt_engine::replica::InitialMember;
use ringbolt_engine::state::{Member, Members};
use ringbolt_engine::store::{MEMBER_FILE, listed_members};

use super::pairing::Listing;
use super::started::{self, STARTED};
use super::{MEMBER, etcd, migration, wal_dir};
use crate::config::Config;
use crate::config::initial_cluster::InitialCluster;
use crate::log;
use crate::process::fatal::{Kind, Refusal, quoted};

const SIGN: &str = "member/snap or member/wal was deleted or emptied, as if to reset this member";

/// Refuses to serve the old store after a reset, if the flags ask for another cluster.
pub(super) fn check(config: &Config) -> Result<(), Refusal> {
    if !started::was_reset(&config.data_dir) {
        return Ok(());
    }
    let stored = stored_members(&config.default_keyspace().directory);
    let Some(stored) = stored.filter(|it| asks_for_other_cluster(config, it)) else {
        return Ok(());
    };
    let cause = format!(
        "{SIGN}, and the flags ask for a new cluster, but the old store is still here, with the \
         members {}",
        names(&stored).join(",")
    );
    let record = quoted(&config.data_dir.join(MEMBER).join(STARTED));
    let next =
        format!("{}. Or go on serving the old store with: rm {record}", how_to_reset(config));
    Err(Kind::DataDirectory.refuse(cause, next))
}

/// The member list of the keyspace in `directory`, if it can be read.
pub(super) fn stored_members(directory: &Path) -> Option<Members> {
    listed_members(&fs::read(directory.join(MEMBER_FILE)).ok()?)
}

/// Whether the flags cannot describe the cluster that has the `stored` members.
pub(super) fn asks_for_other_cluster(config: &Config, stored: &Members) -> bool {
    // The names of a cloned or shrunken store may excuse the whole list, but a sole member would
    // still serve beside the cluster that the others form.
    let listed = listed(config);
    let wants_peers = listed.len() > 1 || config.cluster.discovery.is_some();
    (wants_peers && stored.len() == 1) || !contradicting(&config.name, &listed, stored).is_empty()
}

/// Warns of a reset that `check` has let pass. The start then creates the deleted files again.
pub(super) fn warn_of_signs(config: &Config) {
    let member = config.data_dir.join(MEMBER);
    // A store of an earlier release has no record, but has always had the file `snap`.
    let lacks_snap = migration::locate(&config.data_dir).marker.starts_with(&member)
        && !etcd::is_kept_out(&member);
    if lacks_snap || started::was_reset(&config.data_dir) {
        let message =
            format!("{SIGN}; its stored data is still served, and --initial-cluster is ignored");
        log::warn(&message, vec![("next-step", how_to_reset(config).into())]);
    }
}

/// Warns if `--initial-cluster` cannot describe the cluster that has the `stored` members.
pub fn warn_of_other_members(config: &Config, stored: &Members) {
    let listed = listed(config);
    let unknown = contradicting(&config.name, &listed, stored);
    if unknown.is_empty() {
        return;
    }
    let next = format!(
        "to keep this store, correct the flag, or add the members with etcdctl member add. \
         Otherwise, {}",
        how_to_reset(config)
    );
    let fields = vec![
        ("stored-members", names(stored).into()),
        ("unknown-members", unknown.into()),
        ("next-step", next.into()),
    ];
    let message = "--initial-cluster is ignored, because the data directory belongs to a cluster \
                   with other members";
    log::warn(message, fields);
}

/// The members in `--initial-cluster`; none if it is wrong, or discovery takes its place.
fn listed(config: &Config) -> Vec<InitialMember> {
    let cluster = InitialCluster::parse(&config.cluster.initial_cluster).ok();
    let members = cluster.filter(|_| config.cluster.discovery.is_none()).map(|it| it.members());
    members
        .into_iter()
        .flatten()
        .map(|(name, peer_urls)| InitialMember { name, peer_urls })
        .collect()
}

pub(super) fn names(members: &Members) -> Vec<String> {
    members.iter().map(Member::label).collect()
}

/// The names of the other members in `--initial-cluster` (`listed`) that the store has never had.
/// The flag is rarely updated, so it may lack members that were added, and name members that were
/// removed. The store keeps only the ids of removed members, so each removed id excuses one unknown
/// name.
fn contradicting<'a>(own: &str, listed: &'a [InitialMember], stored: &Members) -> Vec<&'a str> {
    let is_known = |listed: &InitialMember| {
        let shares_url = |urls: &[String]| urls.iter().any(|url| listed.peer_urls.contains(url));
        listed.name == own
            || stored.iter().any(|it| it.name == listed.name || shares_url(&it.peer_urls))
    };
    let unknown = Vec::from_iter(listed.iter().filter(|it| !is_known(it)).map(|it| &it.name[..]));
    let is_contradiction = !stored.is_empty() && unknown.len() > stored.removed().len();
    if is_contradiction { unknown } else { Vec::new() }
}

fn how_to_reset(config: &Config) -> String {
    let member = config.data_dir.join(MEMBER);
    let all = wal_dir::keyspace_directories(config).into_iter();
    let mut paths = vec![quoted(&member)];
    paths.extend(all.filter(|path| !path.starts_with(&member)).map(|path| quoted(&path)));
    // Also name etcd's segments that a conversion has left in `--wal-dir`, because a new store
    // would not start beside them.
    let root = wal_dir::root(config).filter(|it| Listing::of(it).is_ok_and(|it| it.has_etcd_wal()));
    paths.extend(root.map(|root| format!("{}/*-*.wal", quoted(root))));
    format!(
        "to reset this member and give up its keys, stop it and move away all of {}; put them \
         outside the data directory, and delete them later, unless they hold other files of yours. \
         Emptying member/snap and member/wal is not enough",
        paths.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::types::MemberId;

    use super::*;

    #[test]
    fn only_members_that_the_store_never_had_contradict_it() {
        let urls = |host: &str| vec![format!("http://{host}:2380")];
        let listed = |name: &str, host| InitialMember { name: name.into(), peer_urls: urls(host) };
        let named =
            |id, name: &str| Member { name: name.into(), ..Member::new(MemberId(id), urls(name)) };
        let mut stored = Members::of([named(1, "a"), named(2, "b")]);
        let unknown =
            |stored: &Members, all: &[InitialMember]| contradicting("a", all, stored).join(",");
        assert_eq!(unknown(&stored, &[listed("a", "a")]), "", "b was added");
        assert_eq!(unknown(&stored, &[listed("b", "moved"), listed("renamed", "b")]), "");
        let four = ["a", "b", "c", "d"].map(|name| listed(name, name));
        assert_eq!(unknown(&stored, &four), "c,d");
        assert_eq!(unknown(&Members::of([]), &four), "", "the member is still joining");
        stored.mark_removed(MemberId(3));
        assert_eq!(unknown(&stored, &four[..3]), "", "c was removed");
        assert_eq!(unknown(&stored, &four), "c,d");
    }
}
