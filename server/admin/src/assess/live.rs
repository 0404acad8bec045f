//! Asks a running etcd, without loading it (AS2).
//!
//! Each endpoint gets `Status` and `GET /metrics`, and one of them `MemberList`. These give the
//! bytes that the store uses. Its memory in Ringbolt also depends on how many versions those bytes
//! are, which the metrics bound. Only without them is a sample read from a few narrow ranges.

use std::time::Duration;

use ringbolt_client::{Code, Endpoint, Status, http_get};
use ringbolt_connect::flags::{COMMAND_TIMEOUT_DEFAULT, ConnectionOptions, Settings};
use ringbolt_connect::text::shell_word;
use ringbolt_health::metrics::Metrics;
use ringbolt_health::{Call, Client};
use ringbolt_proto::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusRequest, StatusResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_server::disk::Needs;

use super::limits::{DATABASE_BYTES_MAX, REFUSAL_BYTES_MAX, SAMPLE_KEYS_MAX, SAMPLE_PREFIXES};
use super::{Alarms, Store, release};
use crate::client::{settings, warn_of_flags};

/// What runs at the endpoints.
pub enum Answer {
    /// etcd runs at one of them at least.
    Etcd(Box<Store>),
    /// All that have answered run Ringbolt.
    Ringbolt {
        /// The command that shows their state.
        next: String,
    },
}

/// An endpoint that has answered.
struct Probe {
    url: String,
    client: Client,
    status: StatusResponse,
    header: ResponseHeader,
    /// `None` if the endpoint does not serve the member's own metrics, as a proxy does not.
    metrics: Option<Metrics>,
    is_ringbolt: bool,
}

/// Asks the endpoints of `connection`. `budget` is `--memory-budget`.
///
/// # Errors
/// No endpoint answers, or they belong to different clusters.
pub fn ask(connection: ConnectionOptions, budget: u64) -> Result<Answer, String> {
    let mut settings = settings(connection)?;
    let endpoints = Endpoint::list(&mut settings)?;
    warn_of_flags(&settings);
    let (mut probes, mut failures) = (Vec::new(), Vec::new());
    for (endpoint, given) in endpoints.into_iter().zip(&settings.endpoints) {
        match Probe::new(given.url.to_string(), endpoint, &settings) {
            Ok(probe) => probes.push(probe),
            Err(error) => failures.push(format!("{}: {error}", given.url)),
        }
    }
    let Some(first) = probes.first() else { return Err(failures.join(". ")) };
    if let Some(other) = probes.iter().find(|it| it.header.cluster_id != first.header.cluster_id) {
        let (first, other) = (&first.url, &other.url);
        return Err(format!("{first} and {other} are in different clusters; assess one at a time"));
    }
    let next = command("ringbolt-admin status", &first.url);
    let (ours, etcds): (Vec<_>, Vec<_>) = probes.into_iter().partition(|it| it.is_ringbolt);
    let mut obstacles = Vec::from_iter(failures.iter().map(|it| format!("cannot ask {it}")));
    obstacles.extend(etcds.iter().filter(|it| it.status.leader == 0).map(|it| {
        format!("{} has no leader; start the members that are down before you move one", it.url)
    }));
    let version = etcds.iter().filter_map(Probe::cluster_release).min();
    let Some(mut largest) = etcds.into_iter().max_by_key(Probe::used_bytes) else {
        return Ok(Answer::Ringbolt { next });
    };
    let mut store = largest.describe(budget)?;
    store.etcd_version = version.map(|(major, minor)| format!("{major}.{minor}"));
    store.obstacles.splice(0..0, obstacles);
    store.warnings.extend(ours.iter().map(|it| format!("{} runs Ringbolt already", it.url)));
    Ok(Answer::Etcd(Box::new(store)))
}

impl Probe {
    fn new(url: String, endpoint: Endpoint, settings: &Settings) -> Result<Probe, String> {
        let mut client = Client::open(endpoint.clone(), settings)?;
        let status: StatusResponse =
            client.call(Name::Status, &StatusRequest {}).map_err(with_own_advice)?;
        let Some(header) = status.header.filter(|_| release(&status.version).is_some()) else {
            return Err("its status is not that of etcd; give a client URL of a member".to_owned());
        };
        let timeout = settings.command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT);
        let metrics = http_get(&endpoint, "/metrics", timeout).map(|text| Metrics::parse(&text));
        let metrics = metrics.ok().filter(|it| it.member_id() == Some(header.member_id));
        let is_ringbolt = match &metrics {
            Some(metrics) => metrics.value("ringbolt_store_stored_bytes").is_some(),
            None => serves_activity(&mut client, timeout),
        };
        Ok(Probe { url, client, status, header, metrics, is_ringbolt })
    }

    /// The cluster's version is that of its oldest member, which need not be this one.
    fn cluster_release(&self) -> Option<(u32, u32)> {
        let metrics = self.metrics.as_ref();
        let measured = metrics.and_then(|it| it.info("etcd_cluster_version", "cluster_version"));
        let told = [self.status.version.as_str(), self.status.storage_version.as_str()];
        told.into_iter().chain(measured).filter_map(release).min()
    }

    fn used_bytes(&self) -> u64 {
        let StatusResponse { db_size, db_size_in_use, .. } = self.status;
        let bytes = if db_size_in_use > 0 { db_size_in_use } else { db_size };
        bytes.unsigned_abs().min(DATABASE_BYTES_MAX)
    }

    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn count(&self, name: &str) -> Option<u64> {
        self.metrics.as_ref()?.value(name).map(|value| value as u64)
    }

    fn describe(&mut self, budget: u64) -> Result<Store, String> {
        let list = self.client.call(Name::MemberList, &MemberListRequest { linearizable: false });
        let MemberListResponse { members, .. } =
            list.map_err(|error| format!("{}: {}", self.url, with_own_advice(error)))?;
        let mut warnings = Vec::new();
        let keys = self.count("etcd_debugging_mvcc_keys_total");
        let versions = match keys {
            Some(keys) => self.versions_by_metrics(keys),
            None => {
                warnings.push(format!(
                    "{} does not serve etcd's metrics, so the upper bounds are loose, and the \
                     other members were not checked",
                    self.url
                ));
                self.versions_by_sample()
            }
        };
        if self.status.downgrade_info.as_ref().is_some_and(|downgrade| downgrade.enabled) {
            warnings.push("a downgrade of etcd is in progress; finish or cancel it first".into());
        }
        let has = |alarm: &str| self.status.errors.iter().any(|error| error.contains(alarm));
        let live_keys = keys.unwrap_or(versions).min(versions);
        let mut snapshot_commands = vec![command("etcdctl snapshot save before.db", &self.url)];
        snapshot_commands.push("ringbolt-admin assess before.db".to_owned());
        Ok(Store {
            source: self.url.clone(),
            is_live: true,
            etcd_version: None,
            members: members.len(),
            voters: members.iter().filter(|member| !member.is_learner).count(),
            revision: self.header.revision,
            keys,
            database_bytes: self.status.db_size.unsigned_abs().min(DATABASE_BYTES_MAX),
            needs: Needs::at_most(self.used_bytes(), live_keys, versions, budget),
            alarms: Alarms { no_space: has("NOSPACE"), corrupt: has("CORRUPT") },
            obstacles: members.iter().filter_map(|member| self.absence(member)).collect(),
            warnings,
            snapshot_commands,
        })
    }

    /// Takes the higher of two counts, each of which covers what the other misses. The first allows
    /// a put and a delete for each revision of the history, and misses large transactions. The
    /// second goes by the size of the puts.
    fn versions_by_metrics(&self, keys: u64) -> u64 {
        let compacted = self.count("etcd_debugging_mvcc_compact_revision").unwrap_or(0);
        let revisions = self.header.revision.unsigned_abs().saturating_sub(compacted);
        let by_revisions = keys.saturating_add(revisions.saturating_mul(2));
        let put_bytes = self.count("etcd_debugging_mvcc_total_put_size_in_bytes");
        let (put_bytes, puts) = put_bytes.zip(self.count("etcd_mvcc_put_total")).unwrap_or((0, 0));
        let by_size = versions_by_puts(self.used_bytes(), puts, put_bytes);
        by_revisions.max(by_size).min(versions_of_size(self.used_bytes(), 1))
    }

    /// Gives all versions the size of the smallest one in the sample. A range that is empty or may
    /// not be read adds nothing, and without any sample the versions count as one byte each.
    fn versions_by_sample(&mut self) -> u64 {
        let sample = |prefix: &str| {
            let request = RangeRequest {
                key: prefix.to_owned().into(),
                range_end: format!("{}0", prefix.trim_end_matches('/')).into(),
                limit: SAMPLE_KEYS_MAX,
                serializable: true,
                ..RangeRequest::default()
            };
            self.client.call::<RangeResponse>(Name::Range, &request).unwrap_or_default().kvs
        };
        let sample = SAMPLE_PREFIXES.into_iter().flat_map(sample);
        let smallest = sample.map(|pair| (pair.key.len() + pair.value.len()) as u64).min();
        versions_of_size(self.used_bytes(), smallest.unwrap_or(1))
    }

    /// With a member down, stopping another for its conversion may cost the quorum.
    fn absence(&self, member: &Member) -> Option<String> {
        let metrics = self.metrics.as_ref().filter(|_| member.id != self.header.member_id)?;
        let is_active = metrics.of_member("etcd_network_active_peers", "Remote", member.id);
        let (id, name) = (member.id, &member.name);
        let name = if name.is_empty() { format!("{id:x}") } else { format!("{name} ({id:x})") };
        is_active.is_none_or(|active| active == 0.0).then(|| {
            format!(
                "{} cannot reach the member {name}; start it, or remove it from the cluster",
                self.url
            )
        })
    }
}

/// How many versions fit into `used_bytes`, if each has `bytes` of key and value.
fn versions_of_size(used_bytes: u64, bytes: u64) -> u64 {
    used_bytes / bytes.saturating_add(Needs::ETCD_VERSION_BYTES)
}

/// etcd counts its puts only since its start, so they tell nothing about the part of the store that
/// they cannot have filled. That part is taken to hold the smallest versions.
fn versions_by_puts(used_bytes: u64, puts: u64, put_bytes: u64) -> u64 {
    let filled = puts.saturating_mul(Needs::ETCD_VERSION_BYTES).saturating_add(put_bytes);
    let known = filled.min(used_bytes);
    versions_of_size(known, put_bytes / puts.max(1)) + versions_of_size(used_bytes - known, 1)
}

/// Whether the member has a service that only Ringbolt has. Ringbolt refuses the empty request or
/// the caller, whereas etcd does not know the service.
fn serves_activity(client: &mut Client, time_max: Duration) -> bool {
    let bytes_max = REFUSAL_BYTES_MAX;
    let call = Call { method: Name::ActivityTop, request: Vec::new(), time_max, bytes_max };
    let error = client.exchange(&call, &mut |_| Ok(())).err();
    let code = error.as_ref().and_then(Status::of).map(|status| status.code);
    matches!(code, Some(Code::InvalidArgument | Code::PermissionDenied))
}

/// The client's advice for etcd's refusal names a flag that only other commands have.
fn with_own_advice(error: String) -> String {
    match error.split_once("permission denied") {
        Some((before, _)) => format!(
            "{before}permission denied; use a --user or a --cert with the role root, or assess a \
             snapshot"
        ),
        None => error,
    }
}

/// `program` with the endpoint `url` and this process's other connection flags, without passwords.
fn command(program: &str, url: &str) -> String {
    let url = shell_word(url);
    // etcdctl refuses a flag whose variable is set.
    let mut text = match std::env::var_os("ETCDCTL_ENDPOINTS").is_some_and(|it| !it.is_empty()) {
        true => format!("ETCDCTL_ENDPOINTS={url} {program}"),
        false => format!("{program} --endpoints {url}"),
    };
    let words = crate::cli::words();
    let mut words = words.iter().map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        let (flag, inline) = word.split_once('=').map_or((&*word, None), |(a, b)| (a, Some(b)));
        if flag.starts_with("--insecure-") {
            text += &format!(" {}", shell_word(&word));
        } else if ["--cacert", "--cert", "--key", "--user"].contains(&flag) {
            let value = inline.map(Into::into).or_else(|| words.next()).unwrap_or_default();
            let end = value.find(':').filter(|_| flag == "--user").unwrap_or(value.len());
            text += &format!(" {flag} {}", shell_word(&value[..end]));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_of_versions_holds_after_a_restart() {
        let (old, each) = (768_000, 12 + Needs::ETCD_VERSION_BYTES);
        assert_eq!(versions_by_puts(old * each, 9 * old, 9 * old * 12), old);
        for (puts, size) in [(0, 0), (3, 1_000_000), (10_000, 2000)] {
            let used_bytes = old * each + puts * (size + Needs::ETCD_VERSION_BYTES);
            assert_eq!(versions_by_puts(used_bytes, puts, puts * size), puts + old * each / 42);
        }
    }
}
