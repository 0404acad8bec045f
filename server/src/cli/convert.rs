//! `ringbolt convert`: previews or undoes the conversion of etcd's data directory, or gives a
//! member back to etcd. The conversion itself is part of a start, which has the TLS settings to ask
//! the peers with.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Parser, ValueHint};
use ringbolt_connect::quantity::size_text;
use ringbolt_engine::state::quota::effective_quota_bytes;
use ringbolt_engine::store::NewStore;
use ringbolt_io::process;

use super::{check, progress};
use crate::config::secret::{hide_in_urls, print_usage_error};
use crate::config::{Config, Input, Personality};
use crate::disk::convert;
use crate::disk::convert::resources::{Needs, free_bytes};
use crate::disk::convert::to_etcd::{self, Intent, Returned};
use crate::disk::convert::undo::{self, Outcome, Request};
use crate::disk::data_dir::{kept, offline};
use crate::process::fatal::quoted;

/// Preview or undo the conversion of etcd's data directory, or give a member back to etcd.
#[derive(Debug, Parser)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
#[command(name = "convert", bin_name = "ringbolt convert")]
#[command(group(ArgGroup::new("action").required(true)))]
#[command(
    after_help = "To check the start line too, give all of etcd's flags after --dry-run, and \
    export its variables. To convert, stop etcd and start ringbolt with the same flags."
)]
pub struct Options {
    /// Read etcd's files, and report the store and the memory and disk space that it needs
    #[arg(long, group = "action")]
    dry_run: bool,
    /// Restore etcd's old files, if Ringbolt has accepted no write and was never in a cluster with
    /// etcd members
    #[arg(long, group = "action")]
    undo: bool,
    /// Convert a member of a mixed etcd and Ringbolt cluster back to etcd, with all its data. Not
    /// possible after ringbolt-admin finish
    #[arg(long, group = "action")]
    to_etcd: bool,
    /// The data directory; its server must be stopped
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
    /// The server's --wal-dir, if it has one
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    wal_dir: Option<PathBuf>,
    /// With --undo: the hash that another member's undo has printed. It proves that a member that
    /// was behind has only caught up, and has no new writes
    #[arg(long, value_name = "HASH", conflicts_with_all = ["dry_run", "to_etcd", "accept_loss"])]
    state_hash: Option<String>,
    /// With --undo: discard the writes that Ringbolt has accepted
    #[arg(long, conflicts_with_all = ["dry_run", "to_etcd"])]
    accept_loss: bool,
    /// With --to-etcd: the other members are down, but will return with their data
    #[arg(long, conflicts_with_all = ["dry_run", "undo", "force_new_cluster"])]
    rejoin: bool,
    /// With --to-etcd: the other members are lost; remove them, and keep every logged write
    #[arg(long, conflicts_with_all = ["dry_run", "undo"])]
    force_new_cluster: bool,
}

/// Runs the command; `input` has the whole command line. Exits with 2 for wrong arguments, and with
/// 1 if a check of the dry run has failed, or the directory was not given back.
pub fn run(input: &Input<'_>) -> ExitCode {
    let result = match Options::try_parse_from(&input.arguments[1..]) {
        Ok(options) if options.undo => run_undo(&options),
        Ok(options) if options.to_etcd => run_to_etcd(&options),
        Ok(Options { data_dir, wal_dir, .. }) => {
            print("The start line and ETCD_* are not checked; for that, give --dry-run -- FLAGS.");
            dry_run(&data_dir, wal_dir.as_deref(), None)
        }
        Err(error) => match start_line(input).filter(|_| error.use_stderr()) {
            Some(arguments) if matches!(&arguments[..], [_, file] if Path::new(file).is_file()) => {
                Err(advice_for_file(Path::new(&arguments[1])))
            }
            Some(arguments) => match check::verify(&Input { arguments: &arguments, ..*input }) {
                Ok(config) => dry_run(&config.data_dir, config.wal_dir.as_deref(), Some(&config)),
                Err(code) => return code,
            },
            None => {
                print_usage_error(&error);
                return ExitCode::from(if error.use_stderr() { 2 } else { 0 });
            }
        },
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ringbolt convert: {}", hide_in_urls(&error));
            ExitCode::FAILURE
        }
    }
}

fn advice_for_file(path: &Path) -> String {
    let check = match check::review::is_text_file(path) {
        true => "a file of settings, run: ringbolt-admin assess --settings",
        false => "a snapshot, run: ringbolt-admin assess",
    };
    let file = quoted(path);
    format!("a dry run reads a data directory, which --data-dir names; to check {check} {file}")
}

/// The server's command line, if the arguments are those of a dry run with etcd's flags. They may
/// follow `--` and the name of the program.
fn start_line(input: &Input<'_>) -> Option<Vec<String>> {
    let [program, _, words @ ..] = input.arguments else { return None };
    let action = words.iter().position(|word| word == "--dry-run")?;
    let flags = [&words[..action], &words[action + 1..]].concat();
    let is_own = |flag: &String| {
        ["--undo", "--to-etcd", "--accept-loss", "--state-hash"]
            .iter()
            .any(|own| flag.starts_with(own))
    };
    let has_variables = input.environment.iter().any(|(name, _)| name.starts_with("ETCD_"));
    if flags.iter().any(is_own) || (flags.is_empty() && !has_variables) {
        return None;
    }
    let is_preamble = |word: &&String| {
        *word == "--" || Personality::of(word) == Personality::Etcd && !word.starts_with('-')
    };
    Some([program].into_iter().chain(flags.iter().skip_while(is_preamble)).cloned().collect())
}

/// A closed pipe must not change the exit code.
fn print(text: &str) {
    let _closed = writeln!(std::io::stdout(), "{text}");
}

/// A callback that draws a bar until it is dropped.
fn reading_bar() -> impl FnMut(u64, u64) {
    let bar = progress::bytes("reading etcd's files", Some(0));
    move |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    }
}

fn dry_run(data_dir: &Path, wal_dir: Option<&Path>, config: Option<&Config>) -> Result<(), String> {
    let budget = config.map_or(0, |config| config.memory_budget_bytes);
    let quota =
        config.map_or(effective_quota_bytes(0), |config| config.default_keyspace().quota_bytes);
    let assess = "To see the memory and the disk space that the store needs, run: ringbolt-admin \
                  assess";
    let loaded = match convert::inspect(data_dir, wal_dir, &mut reading_bar())? {
        Ok(loaded) => loaded,
        // Without a start line, nothing at all has been checked.
        Err(in_use) if config.is_none() => return Err(format!("{in_use}\n{assess}")),
        Err(_) => {
            print(&format!(
                "etcd is running, so its store was not checked. Repeat this command once etcd is \
                 stopped.\n{assess}"
            ));
            return Ok(());
        }
    };
    let (NewStore { identity, state, entries, .. }, needs) =
        (&loaded.store, Needs::of(&loaded.store, budget));
    let rows = [
        ("etcd version", loaded.version.clone()),
        ("cluster id", identity.cluster_id.to_string()),
        ("member id", identity.member_id.to_string()),
        ("members", state.members.len().to_string()),
        ("revision", state.mvcc.revision().to_string()),
        ("compacted revision", state.mvcc.compacted().to_string()),
        ("hashkv", state.mvcc.hash_now().hash.to_string()),
        ("keys", state.mvcc.keys_count().to_string()),
        ("leases", state.leases.len().to_string()),
        ("users", state.auth.user_names().count().to_string()),
        ("pending entries", entries.len().to_string()),
    ];
    print_rows(&rows, &needs, data_dir);
    warn(loaded.warnings.iter().cloned().chain(needs.warnings(quota)));
    needs.check(data_dir, wal_dir)?;
    let condition = match state.is_mixed() {
        true => "also while the other members run etcd 3.6 or 3.7",
        false => "once etcd is stopped on all members",
    };
    print(&format!("The directory can be converted, {condition}. Nothing was changed."));
    Ok(())
}

fn print_rows(rows: &[(&str, String)], needs: &Needs, data_dir: &Path) {
    let of = |needed: u64, available: Option<u64>| match available {
        Some(available) => format!("{} of {}", size_text(needed), size_text(available)),
        None => size_text(needed),
    };
    let needed = [
        ("memory needed", of(needs.memory_bytes, process::memory_bytes())),
        ("disk space needed", of(needs.disk_bytes(), free_bytes(data_dir))),
    ];
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.add_rows(rows.iter().chain(&needed).map(|(name, value)| [*name, value]));
    print(&table.trim_fmt());
}

fn warn(warnings: impl Iterator<Item = String>) {
    warnings.for_each(|warning| eprintln!("warning: {}", hide_in_urls(&warning)));
}

fn run_undo(options: &Options) -> Result<(), String> {
    let request = Request {
        data_dir: &options.data_dir,
        wal_dir: options.wal_dir.as_deref(),
        accept_loss: options.accept_loss,
        state_hash: options.state_hash.as_deref(),
    };
    let (outcome, store) =
        offline::as_owner(&options.data_dir, || undo::undo(&request, &mut reading_bar()))?;
    let what = match outcome {
        Outcome::NotConverted => "is not converted".to_owned(),
        Outcome::Interrupted => "is etcd's again, after an interrupted conversion or undo".into(),
        Outcome::Discarded => "is etcd's again; Ringbolt's writes are discarded.\nUndo all other \
                               members, if there are any, before you start etcd"
            .to_owned(),
        Outcome::Verified { revision, state_hash: None } if !store.is_empty() => {
            format!("is etcd's again, at revision {revision}; the WAL had no new write")
        }
        Outcome::Verified { revision, state_hash: None } => {
            format!("is etcd's again, at revision {revision}; no write was lost")
        }
        Outcome::Verified { revision, state_hash: Some(hash) } => format!(
            "is etcd's again; this member had no new write up to revision {revision}.\nUndo all \
             other members before you start etcd. One that was behind needs: --state-hash {hash}"
        ),
    };
    conclude(&options.data_dir, &what, &store);
    print_kept(&options.data_dir, &store);
    Ok(())
}

fn run_to_etcd(options: &Options) -> Result<(), String> {
    let (data_dir, bar) = (&options.data_dir, progress::bytes("", Some(0)));
    let mut report = move |step: &'static str, done, total| {
        bar.set_message(step);
        bar.set_length(total);
        bar.set_position(done);
    };
    let intent = match options {
        Options { rejoin: true, .. } => Intent::Rejoin,
        Options { force_new_cluster: true, .. } => Intent::Force,
        _ => Intent::Unstated,
    };
    let work = move || to_etcd::run(data_dir, options.wal_dir.as_deref(), intent, &mut report);
    let Returned { revision, hash, term, pending_count, version, wal_dir, set_aside, store } =
        match offline::as_owner(data_dir, work)? {
            to_etcd::Outcome::NotConverted => {
                conclude(data_dir, "is etcd's already", &[]);
                return Ok(());
            }
            to_etcd::Outcome::Interrupted => {
                conclude(data_dir, "is etcd's again, after an interrupted command", &[]);
                return Ok(());
            }
            to_etcd::Outcome::Returned(returned) => returned,
        };
    let flag = wal_dir.map(|wal| format!(", with --wal-dir {}", quoted(&wal))).unwrap_or_default();
    let what = format!(
        "is etcd's again: revision {revision}, hashkv {hash}, term {}, pending entries \
         {pending_count}.\nStart etcd {version} on it{flag}",
        term.0
    );
    conclude(data_dir, &what, &store);
    if intent == Intent::Force {
        print("It is the only member now; add others with: etcdctl member add");
    } else if pending_count > 0 {
        print(
            "Do not give etcd --force-new-cluster before it has rejoined: that drops the \
             pending entries",
        );
    }
    print_kept(data_dir, &store);
    let outdated = kept::list(data_dir, kept::is_etcd_name).into_iter().chain(set_aside);
    let outdated = Vec::from_iter(outdated.map(|path| quoted(&moved(data_dir, &path)))).join(" ");
    if !outdated.is_empty() {
        print(&format!("etcd's earlier files are outdated; delete them with: rm -r {outdated}"));
    }
    Ok(())
}

fn print_kept(data_dir: &Path, store: &[PathBuf]) {
    if store.is_empty() {
        return;
    }
    let store = Vec::from_iter(store.iter().map(|path| quoted(&moved(data_dir, path)))).join(" ");
    print(&format!(
        "Ringbolt's files are kept; once etcd serves all keys, delete them with: rm -r {store}"
    ));
}

/// Finishes giving `data_dir` back to etcd: moves the leftover folders (see `kept`) into etcd's
/// `member/`, prints the directory's name followed by `what`, and lists the folders that were set
/// aside. Those in `store` are left out, because `print_kept` reports them.
fn conclude(data_dir: &Path, what: &str, store: &[PathBuf]) {
    let moves = kept::move_in(data_dir, &[]);
    print(&format!("{} {what}", data_dir.display()));
    let mut others = kept::list(data_dir, kept::is_aside_name);
    others.retain(|folder| store.iter().all(|path| moved(data_dir, path) != *folder));
    for folder in others {
        print(&format!("{} has files that were set aside; they are kept", folder.display()));
    }
    warn(moves.into_iter().filter_map(Result::err));
}

/// Where the folder that was set aside at `path` is after `conclude`.
fn moved(data_dir: &Path, path: &Path) -> PathBuf {
    match path.file_name().filter(|_| !path.exists()) {
        Some(name) => kept::find(data_dir, &name.to_string_lossy()),
        None => path.to_owned(),
    }
}
