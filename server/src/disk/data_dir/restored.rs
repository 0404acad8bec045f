//! Keeps a restore that lacked the cluster's flags from splitting the cluster.
//!
//! Without `--initial-cluster`, a restore makes a store of one member. If that is done on each
//! member of a cluster, each serves a store of its own, and every lock can have several holders. So
//! the first start is refused if the store cannot belong to the cluster that the flags describe.
//!
//! Later starts are not checked, because etcd too serves with an outdated `--initial-cluster`.
//! Neither is a conversion, which must start wherever etcd did.

use std::path::Path;

use ringbolt_engine::state::Members;
use ringbolt_engine::store::Jump;
use ringbolt_io::shell_word;

use super::reset::{asks_for_other_cluster, names, stored_members};
use super::{MEMBER, etcd, is_unstarted};
use crate::config::Config;
use crate::process::fatal::{Kind, Refusal, quoted};

/// Refuses the first start of a restored keyspace that would serve apart from the other members.
pub(super) fn check(config: &Config) -> Result<(), Refusal> {
    let default = &config.default_keyspace().directory;
    let Some(cluster) = stored_members(default).filter(|_| !config.cluster.force_new_cluster)
    else {
        return Ok(());
    };
    let member = config.data_dir.join(MEMBER);
    let is_new = is_unstarted(&config.data_dir) && !member.join(etcd::CONVERTED).exists();
    if is_new && asks_for_other_cluster(config, &cluster) {
        let wanted = match config.cluster.discovery {
            None => &config.cluster.initial_cluster,
            Some(_) => "NAME=URL,...",
        };
        let next = format!(
            "to form that cluster, move {} away on each member, and restore again with that \
             member's flags, which here are: {}. All members need the same token, of your \
             choice, and in a backup restore the same --to-point. To serve the store as it was \
             restored, remove --initial-cluster and any discovery flags",
            quoted(&member),
            flags(config, wanted)
        );
        return Err(refuse("this store", &cluster, next));
    }
    // The flags may be outdated by now, so a further keyspace is compared with `default`.
    for keyspace in config.keyspaces.iter().filter(|it| is_restored(&it.directory)) {
        let stored = stored_members(&keyspace.directory);
        let Some(stored) = stored.filter(|it| it.len() == 1 && cluster.len() > 1) else { continue };
        let urls = cluster.iter().flat_map(|member| {
            member.peer_urls.iter().map(move |url| format!("{}={url}", member.label()))
        });
        let next = format!(
            "restore it again on each member, into a new directory and with that member's flags, \
             which here are: {}",
            flags(config, &Vec::from_iter(urls).join(","))
        );
        return Err(refuse(&format!("the keyspace {}", keyspace.name), &stored, next));
    }
    Ok(())
}

/// Whether the keyspace in `directory` was restored, and has not been ready since.
fn is_restored(directory: &Path) -> bool {
    Jump::ALL.iter().any(|jump| directory.join(jump.file()).exists())
}

fn flags(config: &Config, initial_cluster: &str) -> String {
    format!(
        "--name={} --initial-cluster={} --initial-cluster-token={}",
        shell_word(&config.name),
        shell_word(initial_cluster),
        shell_word(&config.cluster.initial_cluster_token)
    )
}

fn refuse(subject: &str, stored: &Members, next: String) -> Refusal {
    let cause = format!(
        "{subject} was restored for a cluster of {}, but this member's cluster has other members, \
         and they would serve as separate stores",
        names(stored).join(",")
    );
    Kind::DataDirectory.refuse(cause, next)
}
