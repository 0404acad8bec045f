//! v3 discovery: the members register in another etcd or Ringbolt cluster. Source: etcd's
//! discovery protocol.
//!
//! ```text
//! /_etcd/registry/<token>/_config/size    the number of members, written by the operator
//! /_etcd/registry/<token>/members/<id>    name=url,name=url, written by each member
//! ```
//! The first `size` members by create revision form the cluster.

use std::collections::BTreeSet;

use ringbolt_engine::state::members::bootstrap_member_id;
use ringbolt_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use ringbolt_proto::mvccpb::KeyValue;

use super::client::Client;
use super::limits::POLL_INTERVAL;
use crate::config::initial_cluster::InitialCluster;
use crate::config::url::to_strings;
use crate::config::{Config, DiscoveryService};
use crate::log;
use crate::net::tls::Tls;

/// Registers this member, and waits until the cluster is complete.
///
/// # Errors
/// The size is missing, the cluster is full, or the service rejects a request.
pub fn join(
    config: &Config,
    service: &DiscoveryService,
    tls: &Tls,
) -> Result<InitialCluster, String> {
    let mut client = Client::new(service, tls)?;
    let root = format!("/_etcd/registry/{}", service.token.trim_matches('/'));
    let urls = &config.cluster.initial_advertise_peer_urls;
    let id = bootstrap_member_id(&to_strings(urls), &service.token);
    let key = format!("{root}/members/{id}");
    let value = InitialCluster::of_member(&config.name, urls).to_string();
    let size = read_size(&mut client, &root)?;
    let mut logged = 0;
    loop {
        let members = read_members(&mut client, &root, size)?;
        let own = members.iter().find(|member| member.key == key);
        if own.is_none() && members.len() == size {
            return Err("discovery: cluster is full; add this member with `etcdctl member add` \
                        and replace the --discovery flags with those that it prints, \
                        or use a new --discovery-token for a new cluster"
                .to_owned());
        }
        if own.is_none_or(|own| own.value != value) {
            register(&mut client, &key, &value)?;
        } else if members.len() == size {
            return cluster(&members);
        } else if members.len() != logged {
            logged = members.len();
            let fields = vec![("clusterSize", size.into()), ("found-peers", logged.into())];
            log::notable("waiting for peers from discovery service", fields);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn range(client: &mut Client<'_>, key: String, end: String) -> Result<Vec<KeyValue>, String> {
    let request = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    client.call("/etcdserverpb.KV/Range", &request).map(|response: RangeResponse| response.kvs)
}

fn read_size(client: &mut Client<'_>, root: &str) -> Result<usize, String> {
    let key = format!("{root}/_config/size");
    let word = ringbolt_connect::text::shell_word(&key);
    let next = format!("store the number of members in the service with: etcdctl put {word} 3");
    let found = range(client, key, String::new())?;
    let found = found.first().ok_or_else(|| format!("discovery: size key not found; {next}"))?;
    let size = String::from_utf8_lossy(&found.value).parse().ok().filter(|size| *size > 0);
    size.ok_or_else(|| format!("discovery: size key is bad; {next}"))
}

/// Returns the first `size` registrations. As in etcd, a value without `=` is not one.
fn read_members(client: &mut Client<'_>, root: &str, size: usize) -> Result<Vec<KeyValue>, String> {
    // `0` is the byte after `/`.
    let mut members = range(client, format!("{root}/members/"), format!("{root}/members0"))?;
    members.retain(|member| member.value.contains(&b'='));
    members.sort_by_key(|member| member.create_revision);
    members.truncate(size);
    Ok(members)
}

fn register(client: &mut Client<'_>, key: &str, value: &str) -> Result<(), String> {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    let _: PutResponse = client.call("/etcdserverpb.KV/Put", &request)?;
    let fields = vec![("memberKey", key.into()), ("memberInfo", value.into())];
    log::info("register member itself successfully", fields);
    Ok(())
}

fn cluster(members: &[KeyValue]) -> Result<InitialCluster, String> {
    let values: Vec<_> = members.iter().map(|one| String::from_utf8_lossy(&one.value)).collect();
    let text = values.join(",");
    // Two members with the same name would be mistaken for one member with several URLs.
    let mut names = BTreeSet::new();
    if !values.iter().all(|value| names.insert(value.split('=').next())) {
        return Err(format!(
            "discovery: two members of {text} have the same name; give each its own --name"
        ));
    }
    let list = InitialCluster::parse(&text)
        .map_err(|reason| format!("discovery: invalid peer URL in {text}: {reason}"))?;
    log::info("discovery joined cluster successfully", vec![("cluster", text.into())]);
    Ok(list)
}
