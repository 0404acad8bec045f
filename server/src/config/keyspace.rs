//! Keyspace settings. A keyspace is one etcd-compatible store, and a process can serve several.
//!
//! Example: `--keyspace events,listen-client-urls=http://127.0.0.1:2479,fsync=memory`. A URL list
//! continues after a comma: `listen-client-urls=unix://e.sock,http://127.0.0.1:2479`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use super::limits::KEYSPACE_NAME_CHARS_MAX;
use super::number::parse_int;
use super::retention::{self, AutoCompaction};
use super::url::{BindAddress, Url};
use super::{Input, size};

/// The name of the keyspace that is configured by etcd's flags.
pub const DEFAULT_NAME: &str = "default";
/// The folder of the data directory that holds the store, under the name that etcd's has.
pub const MEMBER: &str = "member";
/// The folder in it that holds the directories of the keyspaces.
pub const KEYSPACES: &str = "keyspaces";
/// etcd's default for `--quota-backend-bytes`.
pub const QUOTA_DEFAULT_BYTES: i64 = 2 * 1024 * 1024 * 1024;
/// Keys whose values are lists of URLs.
const LISTS: [&str; 2] = ["listen-client-urls", "advertise-client-urls"];

/// The durability mode, which determines the failures that an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Writes survive a process crash and a power loss.
    Safe,
    /// Writes survive a process crash. A power loss can drop the most recent ones.
    NoFsync,
    /// There is no WAL, so all data is lost when the process exits.
    Memory,
}

impl Fsync {
    /// Parses a value of `--fsync`.
    #[must_use]
    pub fn parse(word: &str) -> Option<Fsync> {
        [Fsync::Safe, Fsync::NoFsync, Fsync::Memory].into_iter().find(|mode| mode.as_str() == word)
    }

    /// Returns the mode as a value of `--fsync`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Fsync::Safe => "safe",
            Fsync::NoFsync => "unsafe-no-fsync",
            Fsync::Memory => "memory",
        }
    }
}

/// The settings of one keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Unique within the process. Also used as a directory name and a metric label.
    pub name: String,
    /// The directory for its checkpoints, and for its WAL unless a WAL directory is configured.
    pub directory: PathBuf,
    /// The `wal-dir=` part of `--keyspace`, as typed. It does not inherit `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// The addresses on which it serves clients.
    pub listen_client_urls: Vec<Url>,
    /// The default Unix socket among `listen_client_urls`, if there is one. The user did not
    /// request it, so a failure to bind it does not stop the server.
    pub optional_url: Option<Url>,
    /// The client URLs shown in its member list.
    pub advertise_client_urls: Vec<Url>,
    /// The durability mode.
    pub fsync: Fsync,
    /// The size at which writes fail with NOSPACE, or `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// How much history is kept.
    pub auto_compaction: AutoCompaction,
}

/// Returns the default directory of a keyspace.
#[must_use]
pub fn directory(data_dir: &Path, name: &str) -> PathBuf {
    data_dir.join(MEMBER).join(KEYSPACES).join(name)
}

/// Interprets a quota as etcd does: 0 means 2 GiB, and a negative value means no quota.
#[must_use]
pub fn quota(bytes: i64) -> Option<u64> {
    let bytes = if bytes == 0 { QUOTA_DEFAULT_BYTES } else { bytes };
    u64::try_from(bytes).ok()
}

/// Parses one `--keyspace` value. `fsync`, the quota and the compaction are inherited from
/// `default` if omitted. The advertised URLs default to the listen URLs, with the default host
/// in place of a wildcard address.
///
/// # Errors
/// A message that names the invalid part.
pub fn parse(
    text: &str,
    data_dir: &Path,
    default: &Keyspace,
    input: &Input<'_>,
) -> Result<Keyspace, String> {
    let mut parts = text.split(',').map(str::trim);
    let name = parts.next().unwrap_or_default();
    check_name(name)?;
    let error = |reason: String| format!("--keyspace {name}: {reason}");
    let mut keyspace = Keyspace {
        name: name.to_owned(),
        directory: directory(data_dir, name),
        wal_dir: None,
        listen_client_urls: Vec::new(),
        optional_url: None,
        advertise_client_urls: Vec::new(),
        fsync: default.fsync,
        quota_bytes: default.quota_bytes,
        auto_compaction: default.auto_compaction.clone(),
    };
    let mut given = Vec::new();
    let mut list = None;
    for part in parts {
        let (key, value) = match (part.split_once('='), list) {
            (Some((key, value)), _) if !key.contains("://") => (key, value),
            (_, Some(list)) => (list, part),
            _ => return Err(error(format!("expected key=value, found {part:?}"))),
        };
        list = LISTS.into_iter().find(|name| *name == key);
        if list.is_none() && given.contains(&key) {
            return Err(error(format!("{key} is given twice")));
        }
        given.push(key);
        set(&mut keyspace, key, value).map_err(error)?;
    }
    keyspace.directory = (input.translate_path)(data_dir, &keyspace.directory);
    keyspace.wal_dir = keyspace.wal_dir.map(|wal| (input.translate_path)(data_dir, &wal));
    if keyspace.listen_client_urls.is_empty() {
        return Err(error("listen-client-urls is required".to_owned()));
    }
    if keyspace.auto_compaction != default.auto_compaction {
        keyspace.auto_compaction.parse().map_err(error)?;
    }
    if keyspace.advertise_client_urls.is_empty() {
        let listens = keyspace.listen_client_urls.iter();
        keyspace.advertise_client_urls =
            listens.map(|url| advertised_url(url, input.default_host)).collect();
    }
    Ok(keyspace)
}

/// Replaces a wildcard address, which would make remote clients connect to their own machine.
fn advertised_url(listens: &Url, default_host: &dyn Fn() -> Option<Ipv4Addr>) -> Url {
    match listens.bind_address() {
        BindAddress::Tcp(host, port)
            if host.parse().is_ok_and(|host: IpAddr| host.is_unspecified()) =>
        {
            let host = default_host().map_or("localhost".to_owned(), |host| host.to_string());
            Url { host: format!("{host}:{port}"), ..listens.clone() }
        }
        _ => listens.clone(),
    }
}

fn set(keyspace: &mut Keyspace, key: &str, value: &str) -> Result<(), String> {
    match key {
        "listen-client-urls" => keyspace.listen_client_urls.push(Url::parse(value)?),
        "advertise-client-urls" => {
            let url = Url::parse(value)?;
            url.check_host()?;
            keyspace.advertise_client_urls.push(url);
        }
        "fsync" => {
            let words = "safe, unsafe-no-fsync or memory";
            let mode = Fsync::parse(value);
            keyspace.fsync = mode.ok_or_else(|| format!("fsync is {words}, not {value:?}"))?;
        }
        "data-dir" if !value.is_empty() => keyspace.directory = PathBuf::from(value),
        "data-dir" => return Err("data-dir is empty".to_owned()),
        "wal-dir" if !value.is_empty() => keyspace.wal_dir = Some(PathBuf::from(value)),
        "wal-dir" => return Err("wal-dir is empty".to_owned()),
        "quota-backend-bytes" => {
            let bytes = parse_int(value).or_else(|reason| size::parse(value).ok_or(reason));
            let bytes = bytes
                .map_err(|reason| format!("{key} {value:?}: {reason}; write {}", size::FORMS))?;
            keyspace.quota_bytes = quota(bytes);
        }
        "auto-compaction-mode" => {
            retention::check_mode(value)?;
            value.clone_into(&mut keyspace.auto_compaction.mode);
        }
        "auto-compaction-retention" => value.clone_into(&mut keyspace.auto_compaction.retention),
        other => {
            let others = ["fsync", "data-dir", "wal-dir", "quota-backend-bytes"];
            let compaction = ["auto-compaction-mode", "auto-compaction-retention"];
            let known = [&LISTS[..], &others, &compaction].concat();
            let next = match super::help::nearest_of(other, known.iter().copied()) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None => format!("a keyspace has {}", known.join(", ")),
            };
            return Err(format!("unknown key {other:?}; {next}"));
        }
    }
    Ok(())
}

/// Restricts the characters, because the name is also a directory name and a metric label.
fn check_name(name: &str) -> Result<(), String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let starts_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let short = name.len() <= KEYSPACE_NAME_CHARS_MAX;
    if !starts_valid || !short || !name.chars().all(is_valid) {
        let rule = format!("1 to {KEYSPACE_NAME_CHARS_MAX} letters, digits, '-', '_' or '.'");
        return Err(format!("--keyspace {name:?}: a name is {rule}, a letter or digit first"));
    }
    if name == DEFAULT_NAME {
        let reason = "the default keyspace is configured by the other flags";
        return Err(format!("--keyspace {name}: {reason}"));
    }
    Ok(())
}
