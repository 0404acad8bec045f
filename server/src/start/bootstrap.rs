//! Decides how the default keyspace finds its cluster. The engine ignores this once it has data.

use ringbolt_engine::replica::{Bootstrap, InitialMember};

use crate::cluster::discovery;
use crate::config::Config;
use crate::config::initial_cluster::InitialCluster;
use crate::disk::data_dir::DirectoryState;
use crate::net::tls::Tls;
use crate::process::fatal::{Kind, Refusal};

/// The bootstrap for a data directory in the state `found`. Blocks while an empty one runs
/// discovery or resolves host names.
///
/// # Errors
/// The directory is empty, and its initial members are wrong or cannot be discovered.
pub fn plan(config: &Config, found: DirectoryState, tls: &Tls) -> Result<Bootstrap, Refusal> {
    let members = match found {
        DirectoryState::Empty => {
            discovery::initial_members(config, tls).map_err(|it| Kind::Settings.failed(it))?
        }
        // The files may be those of a first start that was interrupted before it stored the
        // members. Such a member must not found a cluster of its own.
        DirectoryState::Member | DirectoryState::Etcd => match listed_members(config) {
            Some(members) => members,
            None => return Ok(Bootstrap::Existing(Vec::new())),
        },
    };
    let members = members.into_iter().map(|(name, peer_urls)| InitialMember { name, peer_urls });
    Ok(match config.cluster.is_joining() {
        true => Bootstrap::Existing(members.collect()),
        false => Bootstrap::New(members.collect()),
    })
}

/// The members of `--initial-cluster`, if it is in use and names this member. As in etcd, a wrong
/// value does not stop a member that has data.
fn listed_members(config: &Config) -> Option<Vec<(String, Vec<String>)>> {
    let members = InitialCluster::parse(&config.cluster.initial_cluster).ok()?.members();
    let is_listed = members.iter().any(|(name, _)| *name == config.name);
    (is_listed && config.cluster.discovery.is_none()).then_some(members)
}
