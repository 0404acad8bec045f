//! Warns about a reset that has had no effect.
//!
//! Scripts reset an etcd member by emptying `member/snap` and `member/wal`. Ringbolt's store is in
//! `member/keyspaces`, so it survives that, and members that should have formed a new cluster go on
//! as separate stores. The start only warns, because nothing proves that the store is unwanted.

use ringbolt_engine::replica::{Bootstrap, InitialMember};
use ringbolt_engine::state::Members;

use crate::config::Config;
use crate::disk::data_dir::pairing::Listing;
use crate::disk::data_dir::{self, MEMBER, etcd, wal_dir};
use crate::log;
use crate::process::fatal::quoted;

/// Warns if the store has lost its file `member/snap`. The start then creates that file again.
pub fn warn_of_signs(config: &Config) {
    let member = config.data_dir.join(MEMBER);
    if data_dir::marker_path(&config.data_dir).starts_with(&member) && !etcd::is_kept_out(&member) {
        let message = "member/snap was deleted or replaced, as if to reset this member; its stored \
                       data is still served, and --initial-cluster is ignored";
        log::warn(message, vec![("next-step", how_to_reset(config).into())]);
    }
}

/// Warns if `--initial-cluster` cannot describe the cluster that has the `stored` members.
pub fn warn_of_other_members(config: &Config, bootstrap: &Bootstrap, stored: &Members) {
    let (Bootstrap::New(listed) | Bootstrap::Existing(listed)) = bootstrap else { return };
    let unknown = contradicting(&config.name, listed, stored);
    if unknown.is_empty() {
        return;
    }
    // A member has no name until its first start.
    let names = Vec::from_iter(stored.iter().map(|member| match member.name.is_empty() {
        true => member.peer_urls.join(","),
        false => member.name.clone(),
    }));
    let next = format!(
        "to keep this store, correct the flag, or add the members with etcdctl member add. \
         Otherwise, {}",
        how_to_reset(config)
    );
    let fields = vec![
        ("stored-members", names.into()),
        ("unknown-members", unknown.into()),
        ("next-step", next.into()),
    ];
    let message = "--initial-cluster is ignored, because the data directory belongs to a cluster \
                   with other members";
    log::warn(message, fields);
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
        "to reset this member and give up its keys, stop it and move away all of {}; delete them \
         later, unless they hold other files of yours. Emptying member/snap and member/wal is not \
         enough",
        paths.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::state::Member;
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
