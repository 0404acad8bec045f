//! Finds the members of a cluster for a member that has no data yet.

mod limits;

use ringbolt_io::process;

use crate::config::Config;
use crate::config::initial_cluster::InitialCluster;
use crate::log;

/// Returns the name and the sorted peer URLs of each initial member, including this one, after
/// etcd's checks. Blocks the calling thread. Ids derive from
/// `config.cluster.initial_cluster_token`.
///
/// # Errors
/// The `error` field of the "discovery failed" log line.
pub fn initial_members(config: &Config) -> Result<Vec<(String, Vec<String>)>, String> {
    if config.cluster.discovery.is_some() {
        return Err("this build does not support discovery; use --initial-cluster".to_owned());
    }
    let list = InitialCluster::parse(&config.cluster.initial_cluster)?;
    let on_failure = |host: &str| {
        log::warn("failed to resolve URL Host", vec![("host", host.into())]);
    };
    list.check(config, &process::retrying_resolver(limits::RESOLVE_TIME_MAX, on_failure))?;
    Ok(list.members())
}
