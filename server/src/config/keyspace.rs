//! Keyspaces: one etcd-compatible store each, several in one process.
//!
//! `--keyspace events,listen-client-urls=http://127.0.0.1:2479,fsync=memory`. A URL list goes on
//! behind a comma: `listen-client-urls=unix://e.sock,http://127.0.0.1:2479`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use super::limits::KEYSPACE_NAME_CHARS_MAX;
use super::number::parse_int;
use super::size;
use super::url::{BindAddress, Url};

/// The keyspace that etcd's own flags configure.
pub const DEFAULT_NAME: &str = "default";
/// Bytes of quota when none is given.
pub const QUOTA_DEFAULT_BYTES: i64 = 2 * 1024 * 1024 * 1024;
/// Keys whose values are lists of URLs.
const LISTS: [&str; 2] = ["listen-client-urls", "advertise-client-urls"];

/// What an acknowledged write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Any crash and power loss.
    Safe,
    /// The death of the process; after power loss the last moments are gone.
    NoFsync,
    /// Nothing: there is no log.
    Memory,
}

impl Fsync {
    /// Reads the word of `--fsync`.
    #[must_use]
    pub fn parse(word: &str) -> Option<Fsync> {
        [Fsync::Safe, Fsync::NoFsync, Fsync::Memory].into_iter().find(|mode| mode.as_str() == word)
    }

    /// The word of `--fsync`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Fsync::Safe => "safe",
            Fsync::NoFsync => "unsafe-no-fsync",
            Fsync::Memory => "memory",
        }
    }
}

/// One store's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// Directory of its own log and checkpoints.
    pub directory: PathBuf,
    /// The `wal-dir=` part of `--keyspace`, as typed. It does not inherit `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// Its client listeners.
    pub listen_client_urls: Vec<Url>,
    /// The one of them that nobody asked for: where it cannot be had the server does without it.
    pub optional_url: Option<Url>,
    /// Client URLs its member list shows.
    pub advertise_client_urls: Vec<Url>,
    /// What an acknowledged write survives.
    pub fsync: Fsync,
    /// Size at which writes stop, in bytes; `None`: never.
    pub quota_bytes: Option<u64>,
}

/// The directory a keyspace has when none is named.
#[must_use]
pub fn directory(data_dir: &Path, name: &str) -> PathBuf {
    data_dir.join("keyspaces").join(name)
}

/// etcd's reading of a quota: 0 stands for 2 GiB, a negative one for none.
#[must_use]
pub fn quota(bytes: i64) -> Option<u64> {
    let bytes = if bytes == 0 { QUOTA_DEFAULT_BYTES } else { bytes };
    u64::try_from(bytes).ok()
}

/// Reads one `--keyspace` value. What it does not say it takes from `default`; it announces where
/// it listens, and `default_host` where that is every address.
///
/// # Errors
/// A text that names the part that is wrong.
pub fn parse(
    text: &str,
    data_dir: &Path,
    default: &Keyspace,
    default_host: &dyn Fn() -> Option<Ipv4Addr>,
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
    if keyspace.listen_client_urls.is_empty() {
        return Err(error("listen-client-urls is required".to_owned()));
    }
    if keyspace.advertise_client_urls.is_empty() {
        let listens = keyspace.listen_client_urls.iter();
        keyspace.advertise_client_urls =
            listens.map(|url| advertised_url(url, default_host)).collect();
    }
    Ok(keyspace)
}

/// How others reach a listener: one on every address would send them to themselves.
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
        other => {
            let others = ["fsync", "data-dir", "wal-dir", "quota-backend-bytes"];
            let known = [&LISTS[..], &others].concat();
            let next = match super::help::nearest_of(other, known.iter().copied()) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None => format!("a keyspace has {}", known.join(", ")),
            };
            return Err(format!("unknown key {other:?}; {next}"));
        }
    }
    Ok(())
}

/// A name is also a directory and a metric label: letters, digits, `-`, `_` and `.`.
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
