//! Finds the members of a cluster for a member that has no data yet: in `--initial-cluster`, in
//! DNS (`srv`), or through a discovery service (`registry`). All I/O here blocks.

mod client;
mod connect;
mod limits;
mod registry;
mod srv;

pub(crate) use connect::connect_socket;

use ringbolt_connect::dns;
use ringbolt_io::process;

use crate::config::initial_cluster::InitialCluster;
use crate::config::{Config, Discovery, removed};
use crate::log;
use crate::net::tls::Tls;

/// Returns the name and the sorted peer URLs of each initial member, including this one, after
/// etcd's checks. Ids derive from `config.cluster.initial_cluster_token`. With a discovery service
/// it waits, without a time limit, until all members have registered.
///
/// # Errors
/// The `error` field of the "discovery failed" log line.
pub fn initial_members(config: &Config, tls: &Tls) -> Result<Vec<(String, Vec<String>)>, String> {
    removed::check_first_start(&config.settings)?;
    let on_failure = |host: &str| {
        log::warn("failed to resolve URL Host", vec![("host", host.into())]);
    };
    let resolve = process::retrying_resolver(limits::RESOLVE_TIME_MAX, on_failure);
    let list = match &config.cluster.discovery {
        None => InitialCluster::parse(&config.cluster.initial_cluster)?,
        Some(Discovery::Service(_)) if config.cluster.is_joining() => {
            let reason = "discovery URL should not be set when joining existing initial cluster";
            return Err(format!("{reason}; replace the --discovery flags with --initial-cluster"));
        }
        Some(Discovery::Service(service)) => registry::join(config, service, tls)
            .map_err(|reason| format!("failed to join discovery cluster ({reason})"))?,
        Some(Discovery::Srv { domain, service_suffix }) => {
            let resolver = dns::Resolver::of_system();
            srv::targets(|name| resolver.srv(name), domain, service_suffix)
                .and_then(|targets| srv::cluster(config, &targets, &resolve, &process::resolve))
                .map_err(|reason| {
                    format!("error setting up initial cluster: {reason}; check the SRV records")
                })?
        }
    };
    list.check(config, &resolve)?;
    Ok(list.members())
}
