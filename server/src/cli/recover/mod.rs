//! `ringbolt recover`: repairs a corrupt WAL that prevents a keyspace from starting.
//!
//! ```text
//! ringbolt recover --accept-loss --directory=DIR [--fsync=safe|unsafe-no-fsync]
//! ```
//! DIR is the directory of one keyspace, as named by the startup error. A separate WAL directory is
//! found through the record in DIR.
//!
//! The command discards the first corrupt entry that no checkpoint covers, and all later entries.
//! The next start skips ahead in revisions (the revision fence), so that no revision is reused and
//! every watcher and cache lists again.

mod target;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ringbolt_engine::checkpoint;
use ringbolt_engine::replica::accept_loss;
use ringbolt_engine::wal::{Mode, OpenError, Recovered, Wal, WalConfig};
use ringbolt_io::{Io, error_text, is_media_error};

use crate::data_dir::offline;

const USAGE: &str = "usage: ringbolt recover --accept-loss --directory=DIR \
                     [--fsync=safe|unsafe-no-fsync]\n\
                     DIR is the directory of one keyspace, as named in the startup error, for \
                     example default.ringbolt/keyspaces/default";

struct Options {
    directory: PathBuf,
    mode: Mode,
}

/// Runs the command with the arguments after `recover`. Exits with 2 for wrong arguments and with 1
/// if the WAL could not be recovered.
#[must_use]
pub fn run(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|word| ["-h", "-help", "--help"].contains(&word.as_str())) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let options = match parse(arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringbolt recover: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match recover(options) {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("ringbolt recover: {error}");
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
            _ => return Err(format!("unknown or invalid argument {argument:?}")),
        }
    }
    if !accepted {
        return Err("recovery discards acknowledged writes; confirm with --accept-loss".to_owned());
    }
    let directory = directory.ok_or("--directory is missing")?;
    Ok(Options { directory, mode })
}

fn recover(options: Options) -> Result<String, String> {
    let paths = target::paths(&options.directory)?;
    offline::lock(&options.directory)?;
    let (wal, config) = (paths.wal_path().to_path_buf(), paths.wal_config(options.mode));
    offline::run(|io| async move {
        let shown = options.directory.display();
        // Opening it here would create a WAL, which the next start in memory mode would reject.
        if matches!(Wal::last_mode(&io, &wal).await, Ok(Mode::Memory)) {
            return Err(format!("{shown}: a keyspace of --fsync=memory has no log to recover"));
        }
        open(&io, &wal, config).await.map_err(|error| error.to_string())
    })
}

/// Tries a normal open first. Data is discarded only if that fails because of corruption.
async fn open(io: &Io, wal: &Path, config: WalConfig) -> Result<String, Box<dyn Error>> {
    let directory = config.checkpoint_directory(wal);
    match Wal::open(io, wal, config.clone()).await {
        Ok((writer, recovered)) => {
            close(&writer, wal).await?;
            if let Some(checkpoint) = &recovered.checkpoint {
                checkpoint::load(io, directory, &checkpoint.file, Some(checkpoint.root), |_, _| {
                    Ok(())
                })
                .await?;
            }
            return Ok(format!(
                "{}: nothing is damaged, nothing was discarded",
                directory.display()
            ));
        }
        Err(OpenError::Corrupt(corruption)) => println!("wal {corruption}"),
        Err(OpenError::Missing(_)) => {
            println!("{}: the manifest (the file mark) is missing", wal.display())
        }
        Err(OpenError::Io { file, source }) if is_media_error(&source) => {
            println!("{}: {}", file.display(), error_text(&source));
        }
        Err(other) => return Err(other.into()),
    }
    let (writer, recovered) = accept_loss(io, wal, config.clone()).await?;
    close(&writer, wal).await?;
    Ok(outcome(directory, &recovered))
}

async fn close(writer: &Wal, directory: &Path) -> Result<(), OpenError> {
    writer.close().await.map_err(|failure| OpenError::Io {
        file: directory.to_path_buf(),
        source: std::io::Error::other(failure.to_string()),
    })
}

fn outcome(directory: &Path, recovered: &Recovered) -> String {
    let entry = recovered.entries.last().map_or(0, |entry| entry.index.0);
    let checkpoint = recovered.checkpoint.as_ref().map_or(0, |named| named.index.0);
    let last = entry.max(checkpoint);
    format!(
        "{}: discarded the unrecoverable entries; the last entry kept is {last}. Start the server: \
         its revision jumps ahead once, so that every watcher and cache lists again",
        directory.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    /// The command discards data, so it has no defaults that could run it by accident.
    #[test]
    fn accept_loss_and_directory_are_required() {
        assert!(parse(&words("--directory=d")).is_err());
        assert!(parse(&words("--accept-loss")).is_err());
        assert!(parse(&words("--accept-loss --directory=d --sure")).is_err());
        let options = parse(&words("--accept-loss --directory=d --fsync=unsafe-no-fsync"));
        assert!(options.is_ok_and(|options| options.mode == Mode::NoFsync));
    }
}
