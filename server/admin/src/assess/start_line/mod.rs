//! Finds etcd's command line and environment in the files with which people start it.
//!
//! | file | job |
//! |---|---|
//! | `pod` | the manifest of a pod, or of a workload with a pod template |
//! | `unit` | systemd's units and environment files |
//! | `shell` | variables, and finding etcd behind `sh -c` and other wrappers |
//!
//! The files may hold secrets, so no message here quotes a value.

mod pod;
mod shell;
#[cfg(test)]
mod tests;
mod unit;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ringbolt_io::{error_text, process};
use ringbolt_server::cli::check::review::{Review, review};
use ringbolt_server::config::Input;
use ringbolt_server::config::limits::CONFIG_FILE_BYTES_MAX;
use ringbolt_server::config::yaml_document::{Content, Document};

/// Stands for a value that is known only when etcd starts, such as the address of its pod. It is
/// valid as a name, as a host and in a path. Source: RFC 5737.
pub const UNKNOWN: &str = "192.0.2.254";

const NO_SETTING: &str = "no setting of etcd was found; give --settings etcd's own manifest, its \
    configuration file, or its unit together with any environment file, or check its flags with: \
    ringbolt config check FLAGS";

type Variables = BTreeMap<String, String>;

/// How etcd is started.
#[derive(Default)]
pub struct StartLine {
    /// The files of `--settings`.
    pub given: Vec<PathBuf>,
    /// All files that were read.
    pub files: Vec<PathBuf>,
    /// The memory limit of the container or the unit.
    pub memory_limit_bytes: Option<u64>,
    /// How long a startup probe waits.
    pub startup_s: Option<f64>,
    /// Why some settings may be missing.
    pub gaps: Vec<String>,
    /// The paths in a container, each with the path of the host that is mounted there.
    mounts: Vec<(PathBuf, PathBuf)>,
    /// The arguments, without the program.
    flags: Vec<String>,
    environment: Variables,
    /// The path of the configuration file as etcd is given it, and its text.
    config: Option<(PathBuf, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pod,
    Unit,
    Environment,
    Config,
}

/// A file of `--settings`.
struct File {
    path: PathBuf,
    kind: Kind,
    /// With Unix line endings.
    text: String,
}

impl StartLine {
    /// Reads the files at `paths`, which describe one member, and the files that they name.
    ///
    /// # Errors
    /// A file cannot be read, does not start etcd, or does not belong to the others.
    pub fn read(paths: &[PathBuf]) -> Result<StartLine, String> {
        let mut files = paths.iter().map(|path| File::read(path)).collect::<Result<Vec<_>, _>>()?;
        let mut line =
            StartLine { given: paths.to_vec(), files: paths.to_vec(), ..Self::default() };
        let mut take = |kind| Vec::from_iter(files.extract_if(.., |file| file.kind == kind));
        let (pods, units) = (take(Kind::Pod), take(Kind::Unit));
        let (environments, configs) = (take(Kind::Environment), take(Kind::Config));
        match (&pods[..], &units[..]) {
            ([], []) => unit::read_environment(&environments, &mut line)?,
            ([], units) => unit::read(units, environments, &mut line)?,
            ([pod], []) if environments.is_empty() => {
                pod::read(&pod.text, &mut line).map_err(|cause| at(&pod.path, &cause))?;
            }
            _ => return Err("give --settings the files of one member: a manifest or a unit".into()),
        }
        line.config = match (line.config_path(), &configs[..]) {
            (None, []) => None,
            (Some(path), []) => {
                let here = line.on_host(&path);
                let text = read_text(&here).map_err(|error| missing(&here, &error))?;
                line.files.push(here);
                Some((path, text))
            }
            (Some(path), [config]) => Some((path, config.text.clone())),
            (None, [config]) if paths.len() == 1 => {
                line.flags = vec![format!("--config-file={}", config.path.display())];
                Some((config.path.clone(), config.text.clone()))
            }
            (_, [.., config]) => {
                return Err(at(
                    &config.path,
                    "the other files do not make etcd read it; give it alone",
                ));
            }
        };
        Ok(line)
    }

    /// Where the host has the file that etcd sees at `path`.
    pub fn on_host(&self, path: &Path) -> PathBuf {
        let inside = self
            .mounts
            .iter()
            .filter_map(|(at, host)| Some((host, path.strip_prefix(at).ok()?.components())));
        match inside.min_by_key(|(_, rest)| rest.clone().count()) {
            Some((host, rest)) => host.components().chain(rest).collect(),
            None => path.to_owned(),
        }
    }

    /// What Ringbolt makes of these settings.
    ///
    /// # Errors
    /// The files have no setting of etcd.
    pub fn review(&self) -> Result<Review, String> {
        let arguments = [&["ringbolt".to_owned()], &self.flags[..]].concat();
        let environment = Vec::from_iter(self.environment.clone());
        let read_file = &|path: &Path| match &self.config {
            Some((named, text)) if named == path => Ok(text.clone()),
            _ => Err("it is not among the settings".to_owned()),
        };
        let review = review(&Input {
            arguments: &arguments,
            environment: &environment,
            read_file,
            default_host: &|| None,
            translate_path: |_, path| path.to_owned(),
        });
        if !review.is_empty() {
            return Ok(review);
        }
        let gaps = String::from_iter(self.gaps.iter().map(|gap| format!(". Note that {gap}")));
        Err(at(&self.given[0], &format!("{NO_SETTING}{gaps}")))
    }

    fn config_path(&self) -> Option<PathBuf> {
        let of_flag = |(index, word): (usize, &String)| match word
            .strip_prefix('-')?
            .trim_start_matches('-')
            .strip_prefix("config-file")?
        {
            "" => self.flags.get(index + 1).map(PathBuf::from),
            rest => rest.strip_prefix('=').map(PathBuf::from),
        };
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        let flag = self.flags.iter().enumerate().rev().find_map(of_flag).filter(is_set);
        flag.or_else(|| self.environment.get("ETCD_CONFIG_FILE").map(PathBuf::from)).filter(is_set)
    }
}

impl File {
    fn read(path: &Path) -> Result<File, String> {
        let text = read_text(path).map_err(|error| {
            let advice = "--settings takes a manifest, a unit or a configuration file";
            at(path, &format!("{}; {advice}", error_text(&error)))
        })?;
        let kind = Kind::of(&text).map_err(|cause| at(path, &cause))?;
        Ok(File { path: path.to_owned(), kind, text })
    }
}

impl Kind {
    /// The content decides, because a pipe has no name and a copy may have any.
    fn of(text: &str) -> Result<Kind, String> {
        const UNKNOWN_KIND: &str =
            "it is no pod manifest, systemd unit, environment file or configuration file of etcd";
        let mut lines = text.lines().map(str::trim).filter(|line| !unit::is_comment(line));
        if text.trim().is_empty() {
            return Err("it is empty; check the command that has written it".to_owned());
        } else if text.starts_with("#!") {
            return Err(format!(
                "{UNKNOWN_KIND}; check the flags of a script with: ringbolt config check FLAGS"
            ));
        } else if lines.clone().any(|line| line == "[Service]") {
            return Ok(Kind::Unit);
        } else if lines.next().is_none_or(|line| unit::assignment(line).is_some()) {
            return Ok(Kind::Environment);
        }
        let document =
            Document::parse(text).map_err(|cause| format!("{UNKNOWN_KIND}: as YAML, {cause}"))?;
        match document.root.map(|root| &document.node(root).content) {
            Some(Content::Map(keys)) if keys.contains_key("kind") => Ok(Kind::Pod),
            // A file of Docker Compose may have a `name`, which would pass for etcd's.
            Some(Content::Map(keys)) if keys.contains_key("services") => Err(NO_SETTING.to_owned()),
            Some(Content::Map(_)) => Ok(Kind::Config),
            // Helm's output may begin with an empty document.
            _ if document.ignored_line.is_some() => Ok(Kind::Pod),
            _ => Err(UNKNOWN_KIND.to_owned()),
        }
    }
}

fn read_text(path: &Path) -> std::io::Result<String> {
    process::read_text(path, CONFIG_FILE_BYTES_MAX)
        .map(|text| text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn at(path: &Path, cause: &str) -> String {
    format!("{}: {cause}", path.display())
}

/// The error for a file that the settings name.
fn missing(path: &Path, error: &std::io::Error) -> String {
    format!(
        "etcd also reads {}, which cannot be read here: {}; give a copy with another --settings",
        path.display().to_string().replace(UNKNOWN, "VARIABLE"),
        error_text(error)
    )
}
