//! `ringbolt recover`: repairs a corrupt WAL that prevents a keyspace from starting.
//!
//! ```text
//! ringbolt recover --dry-run|--accept-loss --directory=DIR [--wal-directory=DIR] [--fsync=MODE]
//! ```
//! DIR is the directory of one keyspace, as named by the startup error. A separate WAL directory is
//! found through the record in DIR, unless it is given. A lost WAL is begun anew at the checkpoint.
//!
//! The command discards the first corrupt entry that no checkpoint covers, and all later entries.
//! The next start skips ahead in revisions (the revision fence), so that no revision is reused and
//! every watcher and cache lists again. `--dry-run` only reports how many writes that would lose.

pub(super) mod report;
mod target;

use std::error::Error;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use ringbolt_engine::store::{
    LossReport, MEMBER_FILE, StorePaths, accept_loss, listed_members, preview_loss,
};
use ringbolt_engine::wal::{Mode, OpenError, Recovered, Wal, WalConfig};
use ringbolt_engine::{advice, checkpoint, replica};
use ringbolt_io::{Io, is_media_error};

use super::progress;
use crate::config::secret::hide_in_urls;
use crate::disk::data_dir::offline::{self, Located};
use crate::disk::data_dir::verdict::{Action, Command};
use crate::disk::data_dir::{migration, owner, wal_dir};
use crate::process::fatal::recover_command;

const MOUNT: &str = "If the WAL's disk is not mounted, mount it, and no repair is needed";
const START: &str = "No repair is needed. Start the server, which drops that write.";
const USAGE: &str = "usage: ringbolt recover --dry-run|--accept-loss --directory=DIR \
                     [--wal-directory=DIR] [--fsync=safe|unsafe-no-fsync]\n\
                     DIR is the directory of one keyspace, as named in the startup error, for \
                     example default.ringbolt/member/keyspaces/default";

struct Options {
    directory: PathBuf,
    wal: Option<PathBuf>,
    mode: Mode,
    is_dry_run: bool,
}

/// Runs the command with the arguments after `recover`. Exits with 2 for wrong arguments and with 1
/// if the WAL could not be recovered.
pub fn run(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|word| ["-h", "-help", "--help"].contains(&word.as_str())) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let options = match parse(arguments) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("ringbolt recover: {}\n{USAGE}", hide_in_urls(&error));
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
    let (mut is_dry_run, mut wal, mut arguments) = (false, None, arguments.iter());
    while let Some(argument) = arguments.next() {
        let (name, mut value) = argument.split_once('=').unwrap_or((argument, ""));
        if ["--directory", "--wal-directory", "--fsync"].contains(&argument.as_str()) {
            value = arguments.next().filter(|next| !next.starts_with('-')).map_or("", |next| next);
        }
        match (name.trim_start_matches('-'), value) {
            ("accept-loss", "") => accepted = true,
            ("dry-run", "") => is_dry_run = true,
            ("directory", path) if !path.is_empty() => {
                directory = Some(migration::paths::current(path.as_ref()))
            }
            ("wal-directory", path) if !path.is_empty() => wal = Some(path.into()),
            ("fsync", "safe") => mode = Mode::Safe,
            ("fsync", "unsafe-no-fsync") => mode = Mode::NoFsync,
            _ => return Err(format!("unknown or invalid argument {argument:?}")),
        }
    }
    if !accepted && !is_dry_run {
        let next = "see how many with --dry-run, and confirm with --accept-loss";
        return Err(format!("recovery discards acknowledged writes; {next}"));
    }
    let directory = directory.ok_or("--directory is missing")?;
    Ok(Options { directory, wal, mode, is_dry_run })
}

fn recover(options: Options) -> Result<String, String> {
    target::check(&options.directory)?;
    offline::lock(&options.directory)?;
    let Located { paths, pair, action } =
        offline::find(&options.directory, options.wal.as_deref(), Command::Recover)?;
    let (wal, config) = (paths.wal_path().to_path_buf(), paths.wal_config(options.mode));
    let is_lost = action == Action::BeginAnew;
    // The folders that are created for a new WAL belong to the keyspace's owner too.
    let created = wal.ancestors().take_while(|it| !it.exists() && it.file_name().is_some()).last();
    let written = [&options.directory, created.unwrap_or(&wal)].map(Path::to_path_buf);
    let owner = owner::Owner::of(&options.directory).filter(|_| !options.is_dry_run);
    let result = offline::run(|io| async move {
        let shown = options.directory.display();
        // A keyspace in memory mode has no WAL. Opening it here would create one, which the next
        // start in memory mode would reject.
        if matches!(Wal::last_mode(&io, &wal).await, Ok(Mode::Memory)) {
            return Err(format!("{shown}: a keyspace of --fsync=memory has no log to recover"));
        }
        let bar = progress::count("reading the WAL and the checkpoint", None);
        bar.enable_steady_tick(Duration::from_millis(100));
        let loss = preview_loss(&io, &wal, config.clone()).await;
        drop(bar);
        if options.is_dry_run {
            return loss.map(|loss| dry_run(&paths, &loss, is_lost)).map_err(|error| {
                format!("cannot tell what would be lost, and nothing was changed: {error}")
            });
        }
        let loss = match loss {
            Err(error @ replica::OpenError::Checkpoint(_)) => return Err(error.to_string()),
            Err(error) if is_lost => return Err(error.to_string()),
            // Other failures of the preview do not stop the repair, which overwrites unreadable
            // blocks.
            loss => loss.ok(),
        };
        let is_damaged = loss.as_ref().is_none_or(|loss| loss.damage.is_some());
        let caveat =
            if is_damaged { check_member_file(&options.directory)? } else { String::new() };
        if is_lost {
            wal_dir::begin_anew(&pair)?;
        }
        let report = repair(&io, &wal, config, loss).await.map_err(|error| error.to_string())?;
        Ok(format!("{report}{caveat}"))
    });
    let mut written = written.iter().filter(|it| it.exists());
    let given = owner.map_or(Ok(()), |owner| written.try_for_each(|it| owner.give_tree(it)));
    result.and_then(|report| given.map(|()| report))
}

/// Fails if the file `members` is damaged. The entries that a repair discards may then be the only
/// record of the peers, and without them this member would start alone beside its own cluster.
///
/// Early releases did not write the file for a member without peers. So if it is missing, this only
/// returns a line for the end of the report.
fn check_member_file(directory: &Path) -> Result<String, String> {
    let path = directory.join(MEMBER_FILE);
    let shown = path.display();
    match std::fs::read(&path) {
        Ok(bytes) if listed_members(&bytes).is_some() => Ok(String::new()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(format!(
            "\nBut if other members have the data, do not start this one. {shown} is missing, so \
             this member may start alone and split the cluster. {}",
            advice::replace("ID")
        )),
        _ => Err(format!(
            "Nothing was changed, because {shown} cannot be read, and after a repair this member \
             may start alone.\nIf this member has no peers, or none of them has the data, move \
             {shown} away and run this command again.\nOtherwise this member must be replaced. {}",
            advice::replace("ID")
        )),
    }
}

fn dry_run(paths: &StorePaths, loss: &LossReport, is_wal_lost: bool) -> String {
    let directory = &paths.directory;
    let Some(damage) = &loss.damage else {
        let (shown, revision) = (directory.display(), loss.revision);
        let (term, index) = (loss.end.0.0, loss.end.1.0);
        let (found, next) = match loss.is_last_write_doubted {
            true => (format!("{}; without it,", report::DOUBTED_WRITE), format!("\n{START}")),
            false => ("nothing is damaged;".to_owned(), String::new()),
        };
        return format!(
            "{shown}: {found} the store is at revision {revision}\nIts log ends in term {term}, \
             at index {index}.{next}"
        );
    };
    let mount = if is_wal_lost { format!("{MOUNT}.\n") } else { String::new() };
    let command = recover_command(directory, paths.separate_wal());
    let next = match check_member_file(directory) {
        Ok(caveat) => format!("Nothing was changed. To accept this, run: {command}{caveat}"),
        Err(refusal) => refusal,
    };
    format!("{}\n{}\n{mount}{next}", report::damage(damage), report::loss(loss))
}

/// Repairs the WAL, and returns the report. No file is changed unless the preview `loss` or the
/// checks of a start find damage.
async fn repair(
    io: &Io,
    wal: &Path,
    config: WalConfig,
    mut loss: Option<LossReport>,
) -> Result<String, Box<dyn Error>> {
    let directory = config.checkpoint_directory(wal);
    let opened = match loss.as_mut().and_then(|loss| loss.damage.take()) {
        Some(damage) => Err(damage),
        None => Wal::open_read_only(io, wal, &config, None).await,
    };
    match opened {
        Ok((_locked, recovered)) => {
            if let Some(checkpoint) = &recovered.checkpoint {
                checkpoint::load(io, directory, &checkpoint.file, Some(checkpoint.root), |_, _| {
                    Ok(())
                })
                .await?;
            }
            let outcome = match recovered.doubt {
                None => "nothing is damaged, nothing was discarded".to_owned(),
                Some(_) => format!("{}\n{START}", report::DOUBTED_WRITE),
            };
            return Ok(format!("{}: {outcome}", directory.display()));
        }
        Err(error) => match &error {
            OpenError::Corrupt(_) | OpenError::Missing(_) => println!("{}", report::damage(&error)),
            OpenError::Io { source, .. } if is_media_error(source) => {
                println!("{}", report::damage(&error));
            }
            _ => return Err(error.into()),
        },
    }
    let (writer, recovered) = accept_loss(io, wal, config.clone()).await?;
    writer.close().await?;
    if let Some(loss) = loss {
        println!("{}", report::loss(&loss));
    }
    Ok(outcome(directory, &recovered))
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
        assert!(
            parse(&words("--accept-loss --dry-run --directory d")).is_ok_and(|it| it.is_dry_run)
        );
        assert!(parse(&words("--accept-loss --directory --dry-run")).is_err());
        let options = parse(&words("--accept-loss --directory=d --fsync=unsafe-no-fsync"));
        assert!(options.is_ok_and(|options| options.mode == Mode::NoFsync));
    }
}
