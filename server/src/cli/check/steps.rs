//! The checks of a start that need no open port, no write and no other server.

use std::path::Path;

use ringbolt_io::process;
use rustix::fs::{Access, access};

use super::listeners;
use crate::api::auth::Tokens;
use crate::config::initial_cluster::InitialCluster;
use crate::config::notice::Notice;
use crate::config::{Config, removed, resolve_path, validate};
use crate::disk::convert;
use crate::disk::data_dir::{self, DirectoryState, claim, nearby, teardown, unused, wal_dir};
use crate::log::output;
use crate::log::rotation::Rotation;
use crate::net::tls::{CertificateInfo, Tls};
use crate::net::unix_access::{SocketUse, UnixAccess};
use crate::process::fatal::{self, io_error_text};
use crate::process::memory_limit;
use crate::process::pinning::Pinning;

/// The warning for etcd's data directory.
pub const WILL_CONVERT: &str = "the data directory is etcd's, and a start converts it";

/// What the checks have found so far.
pub struct Findings {
    /// The lines that a start would log.
    pub notices: Vec<Notice>,
    /// The certificates of all configured files.
    pub certificates: Vec<CertificateInfo>,
}

/// Runs the checks until one fails.
///
/// # Errors
/// The cause and the next step.
pub fn run(config: &Config, findings: &mut Findings) -> Result<(), String> {
    let notices = &mut findings.notices;
    log_outputs(config, notices)?;
    validate::start(config)?;
    notices.extend(Pinning::plan(config)?.iter().flat_map(Pinning::notices));
    Tokens::check(config).map_err(fatal::auth_token)?;
    notices.extend(memory_limit::notice(config));
    notices.extend(Tls::notices(config));
    findings.certificates = Tls::check(config)?;
    let now_s = i64::try_from(process::wall_now().as_secs()).unwrap_or(i64::MAX);
    notices.extend(findings.certificates.iter().filter_map(|info| info.warning(now_s)));
    for sockets in [SocketUse::Clients, SocketUse::Peers] {
        notices.extend(UnixAccess::resolve(config, sockets)?.hidden_sockets(config));
    }
    listeners::check(config)?;
    notices.extend(listeners::warnings(config));
    if directories(config, notices)? == DirectoryState::Empty && config.cluster.discovery.is_none()
    {
        removed::check_first_start(&config.settings)?;
        InitialCluster::parse(&config.cluster.initial_cluster)?.check(config, &process::resolve)?;
    }
    Ok(())
}

fn log_outputs(config: &Config, notices: &mut Vec<Notice>) -> Result<(), String> {
    let rotation = config.log.rotation.as_deref().map(|text| Rotation::parse(text, notices));
    let rotates = rotation.transpose()?.is_some();
    for name in &config.log.outputs {
        // A rotated log file is not checked, because a start does not fail if it cannot open one.
        if let Some(file) = output::file_of(name)?.filter(|_| !rotates) {
            let file = resolve_path(&file);
            let target = file.parent().filter(|_| !file.exists()).unwrap_or(&file);
            access(target, Access::WRITE_OK).map_err(|errno| {
                format!("open sink {name:?}: {}", io_error_text(target, &errno.into()))
            })?;
        }
    }
    Ok(())
}

fn directories(config: &Config, notices: &mut Vec<Notice>) -> Result<DirectoryState, String> {
    let wals = wal_dir::all_paths(config);
    let found = data_dir::identify(&config.data_dir, &wals, notices)?;
    nearby::check(config, found)?;
    if found == DirectoryState::Etcd {
        convert::check(config)?;
        notices.push(Notice::warn(
            WILL_CONVERT,
            vec![("preview-with", convert::command(config, "--dry-run").into())],
        ));
    }
    // Skipped if an unfinished store is left over, because a start would remove that first.
    if !teardown::has_leftovers(&config.data_dir) {
        claim::check(config, found)?;
    }
    // A start replaces a plain file named `member` by the folder, so that file is no obstacle.
    let member = resolve_path(&config.data_dir.join(data_dir::MEMBER));
    let is_kept = |path: &Path| path.is_dir() || (path.exists() && path != member);
    for directory in
        [config.data_dir.clone()].into_iter().chain(wal_dir::keyspace_directories(config))
    {
        let directory = resolve_path(&directory);
        let existing = directory.ancestors().find(|path| is_kept(path)).unwrap_or(&directory);
        // The final dot makes the call fail for anything but a directory.
        access(existing.join("."), Access::WRITE_OK | Access::EXEC_OK).map_err(|errno| {
            format!("cannot write to {}", io_error_text(&directory, &errno.into()))
        })?;
    }
    notices.extend(unused::notices(config));
    Ok(found)
}
