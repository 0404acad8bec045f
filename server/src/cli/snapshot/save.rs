//! `ringbolt snapshot save`: etcd's database file, with its digest, from a stopped store. It takes
//! the place of copying `member/snap/db`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use clap::ValueHint;
use ringbolt_engine::etcd_files::export::DatabaseFile;
use ringbolt_engine::replica::OpenError;
use ringbolt_engine::state::State;
use ringbolt_engine::store::{OfflineStore, StorePaths};
use ringbolt_engine::wal;
use ringbolt_io::{Io, error_text, process};

use super::{EXIT_BAD_ARGUMENTS, Failure, warn};
use crate::cli::progress;
use crate::cli::recover::report;
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::resolve_path;
use crate::disk::convert::new_writes;
use crate::disk::data_dir::migration;
use crate::disk::data_dir::offline::{self, Located};
use crate::disk::data_dir::verdict::Command;
use crate::limits::SNAPSHOT_MESSAGE_BYTES;
use crate::process::fatal::io_error_text;
use crate::version::storage_version;

const ACCEPT: &str = "if the WAL has its own disk, check its mount and --wal-dir. Otherwise, to \
    save the last whole state that is left, add --accept-loss";

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// The file to write; - for standard output.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// The data directory; its server must be stopped. For a running one, use etcdctl.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
    /// The server's --wal-dir, if the WAL has moved since the server last ran.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    wal_dir: Option<PathBuf>,
    /// The name of the keyspace, or the path of one that has its own data-dir.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NAME, value_hint = ValueHint::Other)]
    keyspace: PathBuf,
    /// Save the last intact state, even if the WAL is damaged or lost. The store is not changed.
    #[arg(long)]
    accept_loss: bool,
}

/// Saves, and returns the report.
pub(super) fn run(options: &Options) -> Result<String, Failure> {
    let [path] = &options.files[..] else {
        let message = "name exactly one file to write, or - for standard output".to_owned();
        return Err(Failure { code: EXIT_BAD_ARGUMENTS, message });
    };
    let is_stdout = path == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err("standard output is a terminal; name a file".to_owned().into());
    }
    if !is_stdout {
        check_target(&options.data_dir, path)?;
    }
    let directory = match options.keyspace.components().count() {
        1 => migration::locate(&options.data_dir).keyspaces.join(&options.keyspace),
        _ => migration::paths::current(&options.keyspace),
    };
    let Located { paths, pair, .. } =
        offline::locate(&options.data_dir, &directory, options.wal_dir.as_deref(), Command::Save)?;
    pair.warning().into_iter().for_each(warn);
    let state = match options.accept_loss {
        true => offline::run(|io| surviving_state(io, paths)),
        false => offline::run(|io| newest_state(io, paths)),
    }?;
    if is_stdout {
        let written = write(&state, &mut io::stdout().lock());
        written.map_err(|error| format!("standard output: {}", error_text(&error)))?;
        return Ok(String::new());
    }
    write_file(&state, path)?;
    Ok(format!("Snapshot of revision {} saved at {}", state.mvcc.revision(), path.display()))
}

/// Checks that the snapshot may be written to `path`. Like etcdctl, the command replaces an
/// existing file, so the path must not be inside a store.
fn check_target(data_dir: &Path, path: &Path) -> Result<(), String> {
    offline::check_output(Some(data_dir), path)?;
    let (resolved, shown) = (resolve_path(path), path.display());
    if resolved.exists() && !resolved.is_file() {
        return Err(format!("{shown} is not a regular file; name one, or - for standard output"));
    }
    Ok(())
}

/// The state after applying all entries of the log, also those not known to be committed. A member
/// learns of a commit late, so such an entry may already have been acknowledged to a client.
async fn newest_state(io: Io, paths: StorePaths) -> Result<State, String> {
    let store = OfflineStore::read(&io, &paths).await.map_err(|error| match error {
        OpenError::Wal(error @ (wal::OpenError::Corrupt(_) | wal::OpenError::Missing(_))) => {
            format!("{}; {ACCEPT}", report::damage(&error))
        }
        OpenError::StaleWal { .. } => format!("{error}; {ACCEPT}"),
        error => error.to_string(),
    })?;
    let OfflineStore { mut state, entries, may_have_lost, .. } = store;
    let committed = state.mvcc.revision();
    new_writes::replay(&mut state, &entries)?;
    if state.mvcc.revision() > committed {
        warn(format_args!("this member did not know yet if the revisions after {committed} count"));
    }
    if state.members.len() > 1 {
        warn("this is one member of a cluster; the others may have later writes");
    }
    if may_have_lost {
        warn("the store may have lost its last writes");
    }
    Ok(state)
}

/// The state that `recover --accept-loss` would keep.
async fn surviving_state(io: Io, paths: StorePaths) -> Result<State, String> {
    let read = OfflineStore::read_surviving(&io, &paths).await;
    let (loss, state) = read.map_err(|error| error.to_string())?;
    if let Some(damage) = &loss.damage {
        warn(format_args!("{}\n{}", report::damage(damage), report::loss(&loss)));
        warn("the store has lost its last writes");
    } else if loss.is_last_write_doubted {
        warn(format_args!("{}; the snapshot lacks it", report::DOUBTED_WRITE));
    }
    Ok(state)
}

/// Writes a file beside `path`, and renames it once it is durable.
fn write_file(state: &State, path: &Path) -> Result<(), String> {
    let mut part = path.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    let created = File::options().write(true).create_new(true).mode(0o600).open(&part);
    let mut file = created.map_err(|error| io_error_text(part.as_ref(), &error))?;
    let written = write(state, &mut file).and_then(|()| file.sync_all());
    written.and_then(|()| process::rename(part.as_ref(), path)).map_err(|error| {
        let _holds_nothing_whole = fs::remove_file(&part);
        io_error_text(path, &error)
    })?;
    let directory = resolve_path(path.parent().unwrap_or(path).join(".").as_ref());
    // A directory that cannot be opened for reading cannot be synced.
    let synced = File::open(&directory).map_or(Ok(()), |directory| directory.sync_all());
    synced.map_err(|error| io_error_text(&directory, &error))
}

fn write(state: &State, out: &mut impl Write) -> io::Result<()> {
    let mut file = DatabaseFile::new(state, storage_version(&state.cluster_version));
    let mut remaining_bytes = loop {
        if let Some(size) = file.measure_step(&state.mvcc) {
            break size;
        }
    };
    let bar = progress::bytes("saving", Some(remaining_bytes));
    let (mut digest, mut piece) = (Context::new(&SHA256), Vec::new());
    while remaining_bytes > 0 {
        let count = usize::try_from(remaining_bytes).unwrap_or(usize::MAX);
        let count = count.min(SNAPSHOT_MESSAGE_BYTES);
        piece.clear();
        while !file.read_step(&state.mvcc, count, &mut piece) {}
        digest.update(&piece);
        out.write_all(&piece)?;
        remaining_bytes -= count as u64;
        bar.inc(count as u64);
    }
    bar.finish_and_clear();
    out.write_all(digest.finish().as_ref())?;
    out.flush()
}
