//! Turns a verdict into a message for the operator. The message gives the cause and the next step,
//! and it uses the flags of the command that was run, because the commands name the WAL
//! differently.

use std::path::Path;

use ringbolt_engine::wal::MANIFEST_FILE;

use super::{Command, LastUser, Pair, Verdict, WalFacts, may_adopt};
use crate::disk::data_dir::pairing::{ADOPT, DATA_RECORD, Listing, WAL_RECORD};
use crate::disk::data_dir::{started, unpaired};
use crate::process::fatal::{quoted, recover_command};

impl Pair {
    /// Why `command` refuses the directories, and what to do about it.
    #[must_use]
    pub fn refusal(&self, command: Command<'_>) -> String {
        match &self.facts.wal {
            None => self.refusal_alone(command),
            Some(wal) if wal.has_wal || self.verdict == Verdict::InUse => {
                self.refusal_of_wal(wal, command)
            }
            Some(wal) => self.refusal_of_directory(wal, command),
        }
    }

    /// Why a snapshot saved from the data directory and the WAL directory can lack writes, if it
    /// can.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let (data, wal) = (self.data_path().display(), self.wal_path()?.display());
        let cause = match self.verdict {
            Verdict::Outdated => format!(
                "WAL directory {wal} is an outdated copy, so the snapshot can lack writes of this \
                 WAL and of the current one. Keep both"
            ),
            Verdict::StaleCopy => format!(
                "WAL directory {wal} differs from {}, which this keyspace used last, so the \
                 snapshot can lack the last writes. Save again without --wal-dir to get them. If \
                 you need this snapshot, keep both WALs",
                self.recorded_path().display()
            ),
            Verdict::OlderData => format!(
                "{data} is an earlier copy than its WAL in {wal}, so the snapshot can lack writes \
                 or have later ones than you expect. Keep both"
            ),
            _ => return None,
        };
        Some(format!("{cause}, restore into another directory, and check the keys"))
    }

    /// The refusal of a keyspace for which no WAL directory is named.
    fn refusal_alone(&self, command: Command<'_>) -> String {
        let (data, shown) = (&self.facts.data, self.data_path().display());
        let (verb, flag) = (command.verb(), command.flag_name());
        if self.verdict == Verdict::WrongKind {
            return format!("{shown} is a WAL directory; name the keyspace's own directory");
        }
        if let Some(advice) = self.advice_for_copy() {
            return format!("no WAL directory is set; {advice}");
        }
        if data.wants_adoption {
            return format!(
                "its WAL is being moved out of {shown}; {verb} {flag}, or move the files back and \
                 remove {}",
                quoted(&self.data_path().join(ADOPT))
            );
        }
        let Some(ours) = &data.record else {
            return format!("its WAL is not in {shown}; {verb} the {flag} that holds it");
        };
        let (last, flag) = (ours.path.display(), self.flag(command, &ours.path));
        if matches!(command, Command::Start { is_memory: true, .. }) {
            return format!(
                "it has a WAL in {last}, which --fsync=memory would abandon; start with another \
                 --fsync and {flag}, or move {shown} and {last} away first"
            );
        }
        let refusal = format!("its WAL was in {last}, and no WAL directory is set; {verb} {flag}");
        let is_ours = |it: &&WalFacts| it.id() == Some(ours.id) && it.last_user == LastUser::This;
        let Some(recorded) = self.facts.recorded.as_ref().filter(is_ours) else {
            return format!("{refusal}, or with the path that the WAL has now");
        };
        let records = [ours.path.join(DATA_RECORD), self.data_path().join(WAL_RECORD)];
        let remove = format!("rm {}", records.map(|file| quoted(&file)).join(" "));
        if recorded.has_wal {
            let moved = move_command(&recorded.listing, self.data_path());
            return format!("{refusal}, or move the WAL back with: {moved} && {remove}");
        }
        format!("{refusal}, or, if the WAL was moved back to {shown}, finish that with: {remove}")
    }

    /// The refusal of the WAL that is in `wal`.
    fn refusal_of_wal(&self, wal: &WalFacts, command: Command<'_>) -> String {
        let (data, shown) = (self.data_path().display(), wal.listing.path.display());
        let (remedy, adopt) = (self.remedy(command), self.adopt_hint(wal));
        let foreign = format!("WAL directory {shown} belongs to another store{}", last_use(wal));
        match self.verdict {
            Verdict::Moved | Verdict::Adopting => format!(
                "the records do not prove yet that {shown} belongs to {data}; start the server \
                 once on these directories, stop it, and try again"
            ),
            Verdict::Outdated => format!(
                "WAL directory {shown} is an outdated copy; {remedy}. If it is back after a repair \
                 without it, its mount may hide the current WAL. Keep its files: they may be the \
                 only copy of the writes that the repair gave up. If the current WAL is gone, save \
                 what is left with `ringbolt snapshot save FILE --data-dir DATA_DIR --keyspace \
                 NAME --wal-dir {} --accept-loss`",
                quoted(&wal.listing.path)
            ),
            Verdict::StaleCopy => format!(
                "WAL directory {shown} differs from {last}, which this keyspace used last; copy it \
                 again while the server is stopped, or move {last} away if it is the outdated one",
                last = self.recorded_path().display()
            ),
            Verdict::OlderData => format!(
                "{data} is an earlier copy than its WAL in {shown}; restore both from the same \
                 copy, or put the newer one back. This one fits only if no checkpoint was written \
                 since. {adopt}"
            ),
            Verdict::Shared | Verdict::InUse => {
                format!("{foreign}, not to {data}; {}", self.way_to_own_wal(command))
            }
            Verdict::Foreign if wal.id() == self.facts.data.id() => {
                format!("{foreign}, not to {data}; {remedy}. {adopt}")
            }
            Verdict::Foreign => {
                let way_back = self.way_back(wal).unwrap_or_default();
                format!("{foreign}, not to {data}; {remedy}{way_back}")
            }
            Verdict::Unproven if self.facts.data.record.is_some() => format!(
                "the file {DATA_RECORD} in {shown} is missing or damaged, so the WAL may not be \
                 that of {data}. {adopt}"
            ),
            Verdict::Unclaimed => self.refusal_of_unclaimed(wal),
            _ => self.refusal_of_directory(wal, command),
        }
    }

    fn refusal_of_unclaimed(&self, wal: &WalFacts) -> String {
        let (data, shown) = (self.data_path().display(), wal.listing.path.display());
        if self.facts.data.has_wal {
            return format!(
                "both {data} and {shown} hold a WAL; start without the WAL directory, or choose an \
                 empty one"
            );
        }
        let found = format!("WAL directory {shown} holds a WAL{}", last_use(wal));
        if !self.facts.data.listing.names.is_empty() {
            let adopt = self.adopt_hint(wal);
            return format!("{found} that {data} has no record of; check both paths. {adopt}");
        }
        let join = match wal.was_used_here() {
            true => {
                " To join a running cluster, give --initial-cluster-state=existing, which sets \
                 that WAL aside."
            }
            false => "",
        };
        format!(
            "{found}, but {data} is missing or empty; mount or restore the data directory, or \
             correct --data-dir.{join} To start an empty store, move {shown} away or choose \
             another WAL directory"
        )
    }

    /// The refusal of a WAL directory that is not where the keyspace has its WAL.
    fn refusal_of_directory(&self, wal: &WalFacts, command: Command<'_>) -> String {
        let path = &wal.listing.path;
        let (data, shown) = (self.data_path().display(), path.display());
        let empty = format!("WAL directory {shown} is missing or empty, but {data} has data");
        match (self.verdict, &self.facts.subfolder) {
            (Verdict::WrongKind, _) if wal.is_keyspace => {
                format!("{shown} is a keyspace's directory; choose another WAL directory")
            }
            (Verdict::WrongKind, _) => Pair::refusal_of_etcd_wal(path),
            (Verdict::StrayFiles, _) => format!(
                "{data} holds WAL files although its WAL is recorded as separate; move them to \
                 {shown} if they came from there, otherwise move them away"
            ),
            (Verdict::StillInside | Verdict::BeingMoved, _) => format!(
                "its WAL is in {data}, not in {shown}; start without the WAL directory, or move \
                 the WAL while no server runs, with: mkdir -p -m 700 {} && touch {} && {}",
                quoted(path),
                quoted(&self.data_path().join(ADOPT)),
                move_command(&self.facts.data.listing, path)
            ),
            (Verdict::Unproven, _) => format!(
                "{} is damaged; check {shown}. {}",
                self.data_path().join(WAL_RECORD).display(),
                self.adopt_hint(wal)
            ),
            (Verdict::Untraceable, _) => format!(
                "{empty}; name the directory that holds its WAL, or restore both from a copy"
            ),
            (Verdict::InSubfolder, Some(folder)) => {
                let next = self.way_back(wal).unwrap_or_else(|| {
                    let (verb, flag) = (command.verb(), self.flag(command, folder));
                    format!(". Its WAL is in {}; {verb} {flag}", folder.display())
                });
                format!("WAL directory {shown} lacks the WAL of {data}{next}")
            }
            _ => format!(
                "{empty}, and its WAL was in {}; {}{}",
                self.recorded_path().display(),
                self.remedy(command),
                self.advice_for_loss(path)
            ),
        }
    }

    /// The refusal of a WAL directory at `path` that has etcd's segments.
    #[must_use]
    pub fn refusal_of_etcd_wal(path: &Path) -> String {
        format!(
            "WAL directory {} belongs to etcd (it holds etcd's *.wal files); to convert that \
             store, give etcd's --data-dir and --wal-dir; otherwise choose another WAL directory",
            path.display()
        )
    }

    /// How to get at the WAL that the keyspace's record names.
    fn remedy(&self, command: Command<'_>) -> String {
        if self.facts.is_at_recorded_path {
            return "mount its disk, name the path that the WAL has now, or restore both from a \
                    copy"
                .to_owned();
        }
        self.advice_for_copy().unwrap_or_else(|| {
            let last = self.recorded_path();
            let (verb, flag) = (command.verb(), self.flag(command, last));
            format!("{verb} {flag}, or move {} there", last.display())
        })
    }

    /// The advice for a keyspace that was given a WAL directory which another one needs (VE3).
    fn way_to_own_wal(&self, command: Command<'_>) -> String {
        match (self.advice_for_copy(), &self.facts.data.record) {
            (Some(advice), _) if matches!(command, Command::Recover | Command::Save) => format!(
                "{advice}. If the WAL was copied too, name that copy with {}; if it was not, name \
                 an empty directory",
                command.flag_name()
            ),
            (Some(advice), _) => advice,
            (None, Some(ours)) => format!("{} {}", command.verb(), self.flag(command, &ours.path)),
            (None, None) => {
                "correct --data-dir, or give this store a WAL directory of its own".to_owned()
            }
        }
    }

    /// The advice for a keyspace whose record names a WAL that another directory needs (VE3).
    fn advice_for_copy(&self) -> Option<String> {
        let recorded = self.facts.recorded.as_ref()?;
        let theirs = recorded.record.as_ref().filter(|_| recorded.last_user == LastUser::Active)?;
        let [data, original, wal] =
            [self.data_path(), &theirs.path, &recorded.listing.path].map(quoted);
        Some(format!(
            "{data} had its WAL in {wal}, which is in use with {original}. A copy needs its own \
             copy of the WAL: copy both directories while their server is stopped, and give both \
             new paths. Only if that other store is to be given up, move {original} away and try \
             again"
        ))
    }

    /// The last sentence about an empty WAL directory. There is none if the WAL is known to exist.
    fn advice_for_loss(&self, wal: &Path) -> String {
        match self.verdict {
            Verdict::Elsewhere => String::new(),
            _ if self.facts.data.has_checkpoint => format!(
                ". If the WAL is lost for good, give up what follows the last checkpoint with `{}`",
                recover_command(self.data_path(), Some(wal))
            ),
            _ => format!(
                ". There is no checkpoint, so if the WAL is lost for good, restore a backup, or \
                 move {} away and ask for an empty keyspace, as the server's user, with `{}`",
                quoted(self.data_path()),
                started::accept_loss_command(self.data_path())
            ),
        }
    }

    /// The advice to give if the records do not prove that the two directories are a pair.
    fn adopt_hint(&self, wal: &WalFacts) -> String {
        let request = quoted(&self.data_path().join(ADOPT));
        let release = match may_adopt(&self.facts.data, wal) {
            true => String::new(),
            false => format!("rm {} && ", quoted(&wal.listing.path.join(DATA_RECORD))),
        };
        format!(
            "If you are sure that the two belong together, pair them with: {release}touch {request}"
        )
    }

    /// How to bring the keyspace's WAL back, if a start has set it aside in `wal`.
    fn way_back(&self, wal: &WalFacts) -> Option<String> {
        unpaired::way_back(&wal.listing, DATA_RECORD, self.facts.data.id()?)
    }

    /// The flag that makes `command` look for the keyspace's WAL in `wal`.
    fn flag(&self, command: Command<'_>, wal: &Path) -> String {
        let name = match command {
            Command::Start { keyspace, .. } => keyspace.as_ref(),
            _ => self.data_path().file_name().unwrap_or_default(),
        };
        match (command, wal.parent().filter(|_| wal.ends_with(name))) {
            (Command::Start { .. }, None) => format!("wal-dir={} in its --keyspace", quoted(wal)),
            (Command::Recover, _) | (_, None) => format!("{}={}", command.flag_name(), quoted(wal)),
            (_, Some(root)) => format!("--wal-dir={}", quoted(root)),
        }
    }

    fn data_path(&self) -> &Path {
        &self.facts.data.listing.path
    }

    fn recorded_path(&self) -> &Path {
        self.facts.data.record.as_ref().map_or(self.data_path(), |ours| &ours.path)
    }
}

impl Command<'_> {
    fn verb(self) -> &'static str {
        if matches!(self, Command::Start { .. }) { "start with" } else { "give" }
    }

    fn flag_name(self) -> &'static str {
        if self == Command::Recover { "--wal-directory" } else { "--wal-dir" }
    }
}

fn last_use(wal: &WalFacts) -> String {
    let path = wal.record.as_ref().map(|theirs| theirs.path.display());
    path.map(|path| format!(" (last used with {path})")).unwrap_or_default()
}

/// The command that moves the WAL files of `from` to `to`. The manifest goes last.
fn move_command(from: &Listing, to: &Path) -> String {
    let source = quoted(&from.path);
    let segments = from.has_segments().then(|| format!("{source}/*.wal "));
    let manifest = from.has(MANIFEST_FILE).then(|| format!("{source}/{MANIFEST_FILE} "));
    let files = segments.unwrap_or_default() + &manifest.unwrap_or_default();
    format!("mv {files}{}/ && sync", quoted(to))
}
