//! What becomes of etcd's start line, for `ringbolt-admin assess`.
//!
//! The line may be that of another machine or of a container. So this leaves out the checks of
//! directories and addresses, and reads certificates only if all of them are here.

use std::path::Path;

use ringbolt_io::process;
use serde_json::Value as Json;

use super::{listeners, report, take_cause};
use crate::api::auth::Tokens;
use crate::config::keyspace::Fsync;
use crate::config::limits::CONFIG_FILE_BYTES_MAX;
use crate::config::notice::{Audience, Level, Notice};
use crate::config::table::{self, Kind, flags};
use crate::config::{self, Config, Input, Outcome, removed, validate};
use crate::log::human::plain;
use crate::log::output;
use crate::log::rotation::Rotation;
use crate::net::tls::Tls;
use crate::process::fatal;

/// The findings about a start line. The texts may have control characters and URLs with passwords.
#[derive(Default)]
pub struct Review {
    /// The configuration without the refused flags, if it can be built.
    pub config: Option<Box<Config>>,
    /// The flags that are refused whatever the other settings are, each with the cause.
    pub refused_flags: Vec<String>,
    /// Why the remaining settings are refused.
    pub refusal: Option<String>,
    /// The settings that have no effect, each with the reason.
    pub without_effect: Vec<(String, String)>,
    /// The settings that behave differently than in etcd, each with the difference.
    pub different: Vec<(String, String)>,
    /// What could not be checked, and why.
    pub gaps: Vec<String>,
    /// The other warnings of a start.
    pub warnings: Vec<String>,
}

/// Reviews the settings in `input`, whose program is `ringbolt`.
#[must_use]
pub fn review(input: &Input<'_>) -> Review {
    let mut review = Review::default();
    let arguments = review.accepted_arguments(input);
    let notices = match config::load(&Input { arguments: &arguments, ..*input }) {
        Outcome::Run(config, notices) => {
            review.refusal = review.check(&config).err();
            review.different = differences(&config);
            review.config = Some(config);
            notices
        }
        Outcome::Exit(exit) if exit.code == 0 => {
            review.refusal = Some("--help or --version starts no server; remove it".to_owned());
            Vec::new()
        }
        Outcome::Exit(mut exit) => {
            review.refusal = Some(take_cause(&mut exit));
            exit.notices
        }
    };
    let is_shown = |it: &&Notice| it.level >= Level::Warn && it.audience != Audience::Programs;
    notices.iter().filter(is_shown).for_each(|notice| review.sort_in(notice));
    review
}

/// Whether the file at `path` holds text, as settings do and a snapshot does not.
#[must_use]
pub fn is_text_file(path: &Path) -> bool {
    let is_text = |text: String| !text.is_empty() && !text.contains('\0');
    path.is_file() && process::read_text(path, CONFIG_FILE_BYTES_MAX).is_ok_and(is_text)
}

impl Review {
    /// Whether the start line sets nothing, as when its files are not etcd's.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let mut all = flags().chain(removed::flags()).filter(|flag| flag.name != "config-file");
        let sets_none = |config: &Config| !all.any(|flag| config.settings.is_set(flag.name));
        self.refused_flags.is_empty() && self.config.as_deref().is_some_and(sets_none)
    }

    /// A start stops at the first bad flag. To find all of them, this tries each flag alone.
    fn accepted_arguments(&mut self, input: &Input<'_>) -> Vec<String> {
        let (program, mut words) = input.arguments.split_at(input.arguments.len().min(1));
        let mut accepted = program.to_vec();
        while let [first, rest @ ..] = words {
            let has_value = rest.first().is_some_and(|next| is_value_of(first, next));
            let flag;
            (flag, words) = words.split_at(1 + usize::from(has_value));
            let arguments = [program, flag].concat();
            let read_file = &|_: &_| Ok(String::new());
            match config::load(&Input {
                arguments: &arguments,
                environment: &[],
                read_file,
                ..*input
            }) {
                Outcome::Exit(mut exit) if exit.code == 2 => {
                    self.refused_flags.push(take_cause(&mut exit));
                }
                _ => accepted.extend_from_slice(flag),
            }
        }
        accepted
    }

    fn check(&mut self, config: &Config) -> Result<(), String> {
        config.log.rotation.as_ref().map(|it| Rotation::parse(it, &mut Vec::new())).transpose()?;
        config.log.outputs.iter().try_for_each(|name| output::file_of(name).map(drop))?;
        validate::start(config)?;
        listeners::check(config)?;
        Tls::check_flags(config)?;
        self.warnings.extend(Tls::notices(config).iter().map(report::sentence));
        let is_missing = |path: &Path| std::fs::File::open(path).is_err();
        let gap = |what: &str, path: &Path| {
            format!("{what} were not checked, because {} cannot be read here", path.display())
        };
        if let Err(cause) = Tokens::check(config) {
            let keys = config.auth_token.split(',').filter_map(|part| part.split_once("-key="));
            let mut blamed = keys.map(|(_, path)| path).filter(|path| cause.contains(path));
            match blamed.find(|path| !path.is_empty() && is_missing(Path::new(path))) {
                Some(path) => self.gaps.push(gap("the keys of --auth-token", Path::new(path))),
                None => return Err(fatal::auth_token(cause).into()),
            }
        }
        let is_file = |name: &str| ["-file", "cert", "-key"].iter().any(|end| name.ends_with(end));
        let files = flags().filter(|it| is_file(it.name) && it.name != "config-file");
        let mut files = files.filter_map(|flag| config.settings.path(flag.name));
        if let Some(missing) = files.find(|path| is_missing(path)) {
            self.gaps.push(gap("the certificates", &missing));
            return Ok(());
        }
        let now_s = i64::try_from(process::wall_now().as_secs()).unwrap_or(i64::MAX);
        let expiring = Tls::check(config)?.into_iter().filter_map(|info| info.warning(now_s));
        self.warnings.extend(expiring.map(|notice| report::sentence(&notice)));
        Ok(())
    }

    /// The fields of a warning tell its kind.
    fn sort_in(&mut self, notice: &Notice) {
        let field = |name: &str| {
            let found: Option<&(_, Json)> = notice.fields.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| plain(value))
        };
        if let Some(assignment) = field("environment-variable") {
            // The value of an unknown variable may be a secret, whatever its name.
            let name = assignment.split('=').next().unwrap_or_default().to_owned();
            return self.without_effect.push((name, "it is no setting of etcd 3.7".to_owned()));
        }
        let flag = field("flag")
            .or_else(|| field("max-request-bytes").map(|_| "--max-request-bytes".into()));
        let gates = Vec::from_iter(["gates", "unknown-gates"].into_iter().filter_map(field));
        match (flag, field("reason").or_else(|| field("no-effect"))) {
            (Some(flag), Some(reason)) if gates.is_empty() => {
                self.without_effect.push((flag, reason))
            }
            (Some(flag), Some(reason)) => {
                self.without_effect.push((format!("{flag}={}", gates.join(",")), reason));
            }
            // A removed flag whose successor takes its value usually works as before.
            (Some(flag), None) if field("successor").is_some() => {
                self.different.extend(field("difference").map(|text| (flag, text)));
            }
            (Some(flag), None) => self.different.push((flag, notice.message.clone())),
            (None, _) => self.warnings.push(report::sentence(notice)),
        }
    }
}

/// Whether the word `next` is the value of the word `flag`. A value may be a secret that begins
/// with a dash, so after an unknown flag only a word that is clearly a flag counts as one.
fn is_value_of(flag: &str, next: &str) -> bool {
    let find = |word: &str| {
        let name = word.strip_prefix('-')?.trim_start_matches('-').split('=').next()?;
        table::find(name).or_else(|| removed::find(name))
    };
    let is_open = flag.starts_with('-') && !flag.contains('=');
    let is_no_flag = || !next.starts_with("--") && find(next).is_none();
    is_open && find(flag).map_or_else(is_no_flag, |known| known.kind != Kind::Bool)
}

/// The differences about which a start does not warn.
fn differences(config: &Config) -> Vec<(String, String)> {
    let name = &config.name;
    let default_directory = format!(
        "it is not set, and the default is {name}.ringbolt; set it to etcd's directory, {name}.etcd"
    );
    let rows = [
        (config.data_dir_is_default, "--data-dir", default_directory.as_str()),
        (
            config.cluster.force_new_cluster,
            "--force-new-cluster",
            "it acts only once, and is refused while other members run; remove it before the move",
        ),
        (
            config.default_keyspace().fsync == Fsync::NoFsync,
            "--unsafe-no-fsync",
            "every write is synced until the move is finished; later, a member does not vote \
             after a power loss until it has caught up",
        ),
    ];
    let applying = rows.into_iter().filter(|(applies, ..)| *applies);
    applying.map(|(_, flag, text)| (flag.to_owned(), text.to_owned())).collect()
}
