//! `ringbolt recover`: what an operator does with a log that does not open.
//!
//! ```text
//! ringbolt recover --accept-loss --directory=DIR [--fsync=safe|unsafe-no-fsync]
//! ```
//! DIR is the directory of one keyspace, as the refused start named it; a separate WAL directory is
//! found through the record there. The first damaged entry
//! that no checkpoint covers is given up, and all behind it. The next start jumps ahead in
//! revisions, so that no revision is given out twice and every watcher and cache lists again.

mod target;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use ringbolt_engine::checkpoint;
use ringbolt_engine::replica::{WalDirectory, accept_loss, check_entry};
use ringbolt_engine::wal::{CheckpointDirectory, Mode, OpenError, Recovered, Wal, WalConfig};
use ringbolt_io::{Executor, Io, error_text, is_media_error, make_driver, process};

use crate::data_dir::MARKER;
use crate::data_dir::wal_dir;

const USAGE: &str = "usage: ringbolt recover --accept-loss --directory=DIR \
                     [--fsync=safe|unsafe-no-fsync]\n\
                     DIR is the directory of one keyspace, as the refused start named it, for \
                     example default.ringbolt/keyspaces/default";

struct Options {
    directory: PathBuf,
    mode: Mode,
}

/// Runs the command with what stands behind `recover`. Gives 2 for wrong arguments, 1 when the log
/// could not be recovered.
#[must_use]
pub fn run(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|word| ["-h", "-help", "--help"].contains(&word.as_str())) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let options = match parse(arguments) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("ringbolt recover: {why}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match recover(options) {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("ringbolt recover: {why}");
            ExitCode::FAILURE
        }
    }
}

fn parse(arguments: &[String]) -> Result<Options, String> {
    let (mut accepted, mut directory, mut mode) = (false, None, Mode::Safe);
    for argument in arguments {
        let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
        match (name.trim_start_matches('-'), value) {
            ("accept-loss", "") => accepted = true,
            ("directory", path) if !path.is_empty() => directory = Some(PathBuf::from(path)),
            ("fsync", "safe") => mode = Mode::Safe,
            ("fsync", "unsafe-no-fsync") => mode = Mode::NoFsync,
            _ => return Err(format!("{argument:?} is not understood")),
        }
    }
    if !accepted {
        return Err("it gives up acknowledged writes, so --accept-loss must be said".to_owned());
    }
    let directory = directory.ok_or("--directory is missing")?;
    Ok(Options { directory, mode })
}

/// Refuses to touch the log of a server that runs.
fn lock(directory: &Path) -> Result<(), String> {
    // The log is in `keyspaces/<name>` of a data directory, unless a flag led it elsewhere.
    let marker = directory.join("../..").join(MARKER);
    match process::lock_until_exit(&marker, Duration::ZERO) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            Err(format!("{}: a server runs on it; stop it first", directory.display()))
        }
        _ => Ok(()),
    }
}

fn recover(options: Options) -> Result<String, String> {
    let separate = target::wal_directory(&options.directory)?;
    lock(&options.directory)?;
    let mut config = WalConfig { validate_entry: check_entry, ..WalConfig::new(options.mode) };
    let mut wal = options.directory.clone();
    if let Some(path) = separate {
        let WalDirectory { path, shares_file_system } = wal_dir::describe(&options.directory, path);
        let checkpoints =
            CheckpointDirectory { path: options.directory.clone(), shares_file_system };
        (wal, config.checkpoints) = (path, Some(checkpoints));
    }
    let (driver, _) = make_driver(ringbolt_io::Engine::Auto, process::seed())
        .map_err(|error| error.to_string())?;
    let executor = Executor::new(driver);
    let io = executor.io();
    executor.run(async move {
        let place = options.directory.display();
        // To open it here would begin a log that the next start in memory mode refuses.
        if matches!(Wal::last_mode(&io, &wal).await, Ok(Mode::Memory)) {
            return Err(format!("{place}: a keyspace of --fsync=memory has no log to recover"));
        }
        open(&io, &wal, config).await.map_err(|error| error.to_string())
    })
}

/// Opens the log as it is, and only if that is refused for its damage, without what is damaged.
async fn open(io: &Io, wal: &Path, config: WalConfig) -> Result<String, Box<dyn Error>> {
    let place = config.checkpoint_directory(wal);
    match Wal::open(io, wal, config.clone()).await {
        Ok((writer, recovered)) => {
            close(&writer, wal).await?;
            if let Some(checkpoint) = &recovered.checkpoint {
                checkpoint::load(io, place, &checkpoint.file, Some(checkpoint.root), |_, _| Ok(()))
                    .await?;
            }
            return Ok(format!("{}: nothing is damaged, nothing was given up", place.display()));
        }
        Err(OpenError::Corrupt(corruption)) => println!("wal {corruption}"),
        Err(OpenError::Missing(_)) => println!("{}: no mark file", wal.display()),
        Err(OpenError::Io { file, source }) if is_media_error(&source) => {
            println!("{}: {}", file.display(), error_text(&source));
        }
        Err(other) => return Err(other.into()),
    }
    let (writer, recovered) = accept_loss(io, wal, config.clone()).await?;
    close(&writer, wal).await?;
    Ok(outcome(place, &recovered))
}

async fn close(writer: &Wal, place: &Path) -> Result<(), OpenError> {
    writer.close().await.map_err(|failure| OpenError::Io {
        file: place.to_path_buf(),
        source: std::io::Error::other(failure.to_string()),
    })
}

fn outcome(place: &Path, recovered: &Recovered) -> String {
    let entry = recovered.entries.last().map_or(0, |entry| entry.index.0);
    let checkpoint = recovered.checkpoint.as_ref().map_or(0, |named| named.index.0);
    let last = entry.max(checkpoint);
    format!(
        "{}: gave up what could not be kept; the last entry kept is {last}. Start the server: \
         its revision jumps ahead once, so that every watcher and cache lists again",
        place.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    /// Nothing is given up by accident.
    #[test]
    fn accept_loss_and_directory_are_required() {
        assert!(parse(&words("--directory=d")).is_err());
        assert!(parse(&words("--accept-loss")).is_err());
        assert!(parse(&words("--accept-loss --directory=d --sure")).is_err());
        let options = parse(&words("--accept-loss --directory=d --fsync=unsafe-no-fsync"));
        assert!(options.is_ok_and(|options| options.mode == Mode::NoFsync));
    }
}
