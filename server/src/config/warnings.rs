//! The warnings about a valid configuration: settings that are ignored, replaced or risky.

use super::keyspace::{Fsync, Keyspace};
use super::limits::{BCRYPT_COSTS, REQUEST_BYTES_MAX, RETENTION_BYTES_USUAL_MIN};
use super::notice::{Audience, Notice};
use super::prefix_limit::PrefixLimit;
use super::retention::Retention;
use super::table::find;
use super::url::{BindAddress, Url};
use super::value::Source;
use super::{Config, Personality, effect};

/// Returns all warnings about `config`, in the order in which they are logged.
pub(super) fn all(config: &Config) -> Vec<Notice> {
    let mut notices = deprecated(config);
    notices.extend(effect::warnings(config));
    notices.extend(replaced_values(config));
    notices.extend(plaintext_listeners(config));
    notices.extend(unused_auto_tls(config));
    notices.extend(unix_sockets(config));
    notices.extend(durability(config));
    notices.extend(config.keyspaces.iter().filter_map(tiny_retention));
    notices.extend(config.prefix_limits.iter().filter_map(PrefixLimit::warning));
    notices
}

fn deprecated(config: &Config) -> Vec<Notice> {
    let (settings, mut notices) = (&config.settings, Vec::new());
    // Only for the default value, because any other already gets the warning that the flag has no
    // effect.
    let flag = find("max-snapshots").expect("it is in the table");
    if settings.is_set(flag.name) && settings.is_default(&flag) {
        let text = "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.";
        notices.push(Notice::warn(text, vec![]));
    }
    if settings.is_set("v2-deprecation") {
        let text = "--v2-deprecation is deprecated and scheduled for removal in v3.8. \
             The default value is enforced, ignoring user input.";
        notices.push(Notice::warn(text, vec![]));
    }
    notices
}

fn replaced_values(config: &Config) -> Vec<Notice> {
    let (settings, mut notices) = (&config.settings, Vec::new());
    // etcd accepts any size. Here each WAL segment must hold the largest request.
    let (size, max) = (settings.uint("max-request-bytes"), REQUEST_BYTES_MAX);
    if size > max {
        let text = "--max-request-bytes is above this server's limit; larger requests are refused";
        let fields = vec![("max-request-bytes", size.into()), ("limit-bytes", max.into())];
        notices.push(Notice::warn(text, fields));
    }
    if settings.uint("bcrypt-cost") != config.bcrypt_cost {
        let fields = vec![
            ("min-cost", (*BCRYPT_COSTS.start()).into()),
            ("max-cost", (*BCRYPT_COSTS.end()).into()),
            ("default-cost", config.bcrypt_cost.into()),
            ("given-cost", settings.uint("bcrypt-cost").into()),
        ];
        let text = "use default bcrypt cost instead of the invalid given cost";
        notices.push(Notice::warn(text, fields));
    }
    // With an empty flag etcd rejects every Host header, whereas we allow all, so warn. In a file,
    // an empty key just means the default.
    if settings.source("host-whitelist") == Source::CommandLine && config.host_whitelist.is_empty()
    {
        let text = "an empty --host-whitelist allows every host; list the hosts to allow";
        notices.push(Notice::warn(text, vec![("flag", "--host-whitelist".into())]));
    }
    notices
}

/// etcd's warnings about the listeners that the TLS flags do not protect. Like etcd, this leaves
/// out the metrics listeners, which are usually plaintext on purpose.
fn plaintext_listeners(config: &Config) -> Vec<Notice> {
    let is_metrics = |url: &&Url| config.listen_metrics_urls.contains(url);
    let clients: Vec<&Url> = config.client_side_urls().filter(|url| !is_metrics(url)).collect();
    let peers: Vec<&Url> = config.listen_peer_urls.iter().collect();
    let mut notices = Vec::new();
    for (side, urls, scheme, prefix, key) in [
        (&config.security.peer, peers, "HTTP", "peer-", "peer-url"),
        (&config.security.client, clients, "http or unix", "", "client-url"),
    ] {
        let urls: Vec<String> =
            urls.into_iter().filter(|u| !u.is_tls()).map(Url::to_string).collect();
        let files = "key and cert files are present; ignoring key and cert files".to_owned();
        let auth = format!(
            "--{prefix}client-cert-auth is enabled; ignoring client cert auth for this URL"
        );
        for (is_set, text) in [(side.has_files(), files), (side.client_cert_auth, auth)] {
            if is_set && !urls.is_empty() {
                let fields = vec![(key, urls.join(",").into())];
                notices.push(Notice::warn(&format!("scheme is {scheme} while {text}"), fields));
            }
        }
    }
    notices
}

fn unused_auto_tls(config: &Config) -> Vec<Notice> {
    let security = &config.security;
    let sides =
        [(&security.client, "client", "auto-tls"), (&security.peer, "peer", "peer-auto-tls")];
    let unused = sides.into_iter().filter(|(side, _, flag)| {
        side.auto_tls && side.has_files() && effect::reason(flag, config).is_none()
    });
    let text = |name| format!("ignoring {name} auto TLS since certs given");
    unused.map(|(_, name, _)| Notice::warn(&text(name), vec![])).collect()
}

fn unix_sockets(config: &Config) -> Vec<Notice> {
    let mut notices = Vec::new();
    if config.personality == Personality::Ringbolt
        && !config.settings.is_set("listen-client-urls")
        && config.default_keyspace().optional_url.is_none()
    {
        let text = "there is no Unix socket: its path in the data directory would be too long";
        let fields = vec![("data-dir", config.data_dir.display().to_string().into())];
        notices.push(Notice::warn(text, fields));
    }
    let is_abstract = |url: &&Url| matches!(url.bind_address(), BindAddress::Abstract(_));
    if config.sockets.unix_allow.is_empty() {
        for url in config.client_side_urls().filter(is_abstract) {
            let text = "every local user can reach an abstract socket; name those who may with \
                 --unix-allow";
            notices.push(Notice::warn(text, vec![("url", url.to_string().into())]));
        }
    }
    notices
}

fn durability(config: &Config) -> Vec<Notice> {
    let mut notices = Vec::new();
    for keyspace in &config.keyspaces {
        let lost = match keyspace.fsync {
            Fsync::Safe => continue,
            Fsync::NoFsync => "the last flush interval, when the power fails",
            Fsync::Memory => "everything, when the process ends",
        };
        let fields = vec![
            ("keyspace", keyspace.name.as_str().into()),
            ("fsync", keyspace.fsync.as_str().into()),
            ("can-be-lost", lost.into()),
        ];
        // People read this in the summary of the start.
        let warning = Notice::warn("acknowledged writes can be lost", fields);
        notices.push(warning.to(Audience::Programs));
    }
    notices
}

/// Warns about a tiny retention in size mode, where a number that was meant as hours or revisions
/// is silently read as bytes.
fn tiny_retention(keyspace: &Keyspace) -> Option<Notice> {
    let Ok(Retention::Bytes(bytes @ 1..RETENTION_BYTES_USUAL_MIN)) =
        keyspace.auto_compaction.parse()
    else {
        return None;
    };
    let text = "--auto-compaction-retention keeps so little history that watchers will be \
                cancelled; in size mode it counts bytes, so write a unit, as 512MiB";
    let fields = vec![("keyspace", keyspace.name.as_str().into()), ("bytes", bytes.into())];
    Some(Notice::warn(text, fields))
}
