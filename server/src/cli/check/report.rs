//! The text that `ringbolt config check` prints. It is the same on a terminal and in a pipe.

use jiff::Timestamp;
use ringbolt_connect::text::printable;
use serde_json::Value as Json;

use crate::config::notice::{Level, Notice};
use crate::config::number::GoDuration;
use crate::config::table::{Flag, flags};
use crate::config::url::to_strings;
use crate::config::value::Source;
use crate::config::{Config, effect, secret};
use crate::log::human::plain;
use crate::net::tls::CertificateInfo;

/// The defaults that have a value and an effect, then all given settings with their source.
#[must_use]
pub fn settings(config: &Config) -> String {
    let (mut defaults, mut given) = (Vec::new(), Vec::new());
    for flag in flags().filter(|flag| !["config-file", "version"].contains(&flag.name)) {
        let (name, value) = (flag.name.to_owned(), value_in_effect(config, &flag));
        let has_effect = effect::reason(flag.name, config).is_none();
        let source = match config.settings.source(flag.name) {
            Source::Default => {
                defaults.extend((has_effect && !value.is_empty()).then_some([name, value]));
                continue;
            }
            Source::CommandLine => "flag",
            Source::Environment => "variable",
            Source::File => "file",
        };
        let note = if has_effect { "" } else { " (no effect)" };
        given.push([name, source.to_owned(), format!("{value}{note}")]);
    }
    section("Defaults", &defaults) + &section("Settings", &given)
}

/// The flag's value, or the one that the server derives or substitutes for it.
fn value_in_effect(config: &Config, flag: &Flag) -> String {
    let keyspace = config.default_keyspace();
    match flag.name {
        "data-dir" => config.data_dir.display().to_string(),
        "listen-client-urls" => to_strings(&keyspace.listen_client_urls).join(","),
        "initial-cluster" if config.cluster.discovery.is_some() => String::new(),
        "initial-cluster" => config.cluster.initial_cluster.clone(),
        "quota-backend-bytes" => keyspace.quota_bytes.map_or("none".into(), |n| n.to_string()),
        "max-request-bytes" => config.limits.max_request_bytes.to_string(),
        "watch-progress-notify-interval" => {
            GoDuration::from_std(config.watch_progress_notify_interval).to_string()
        }
        "bcrypt-cost" => config.bcrypt_cost.to_string(),
        "fsync" => keyspace.fsync.as_str().to_owned(),
        "unix-socket-mode" => format!("{:04o}", config.sockets.unix_mode),
        "shards" => crate::process::pinning::shard_count(config).to_string(),
        "keyspace" => config.settings.list(flag.name).join(" "),
        name => secret::of_flag(name, &config.settings.value(name).to_string()),
    }
}

/// One line for each certificate.
#[must_use]
pub fn certificates(certificates: &[CertificateInfo]) -> String {
    let row = |info: &CertificateInfo| {
        let end = Timestamp::from_second(info.not_after).unwrap_or(Timestamp::MAX);
        let file = info.file.display().to_string();
        [info.flag.to_owned(), format!("expires {end}"), file, info.subject.clone()]
    };
    section("Certificates", &certificates.iter().map(row).collect::<Vec<_>>())
}

/// One line for each warning among `notices`.
#[must_use]
pub fn warnings(notices: &[Notice]) -> String {
    let warnings = notices.iter().filter(|notice| notice.level >= Level::Warn);
    section("Warnings", &warnings.map(|notice| [sentence(notice)]).collect::<Vec<_>>())
}

/// The cause in the log line of a failed start.
#[must_use]
pub fn failure(notice: &Notice) -> String {
    match &notice.fields[..] {
        [("error", Json::String(error))] => error.clone(),
        _ => sentence(notice),
    }
}

/// The last line of a failed check.
#[must_use]
pub fn error(text: &str) -> String {
    format!("ringbolt config check: {}\n", shown(text))
}

/// A log line as one line of text.
pub fn sentence(notice: &Notice) -> String {
    let field = |(key, value): &(&str, Json)| format!("{key}: {}", plain(value));
    match notice.fields.iter().map(field).collect::<Vec<_>>().join("; ") {
        fields if fields.is_empty() => notice.message.clone(),
        fields => format!("{} ({fields})", notice.message),
    }
}

/// A title and aligned rows, or nothing if there is no row.
fn section<const N: usize>(title: &str, rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let rows: Vec<[String; N]> = rows.iter().map(|row| row.each_ref().map(|c| shown(c))).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)
    });
    let mut text = format!("{title}:\n");
    for row in &rows {
        let pad = |(cell, width): (&String, usize)| {
            format!("  {cell}{}", " ".repeat(width - cell.chars().count()))
        };
        text.push_str(row.iter().zip(widths).map(pad).collect::<String>().trim_end());
        text.push('\n');
    }
    text + "\n"
}

/// A value without its passwords, which can neither add a line nor drive the terminal.
fn shown(text: &str) -> String {
    printable(&secret::hide_in_urls(text))
}
