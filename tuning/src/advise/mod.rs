//! `advise`: makes a configuration file from a probe and a profile.

mod config;
mod rules;
#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};

use ringbolt_io::Engine;

use crate::output::{self, file_error};
use crate::probe::model::{Probe, Storage};
use crate::probe::storage;
use crate::probe::verdict::{self, FAST_US_MAX, present};
use crate::profile::Profile;
use crate::text::{self, bytes, micros};
use rules::Rules;

/// The longest path of a Unix socket (`unix(7)`).
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// kube-apiserver's default timeout for its health checks of etcd.
const HEALTH_TIMEOUT_S_DEFAULT: u64 = 2;
/// The directories of the packaged service, for its data and for its socket.
const SERVICE_DATA: &str = "/var/lib/ringbolt";
const SERVICE_RUNTIME: &str = "/run/ringbolt";
const PORT_DEFAULT: u16 = 2379;
const STORE_WARNING: &str = "The directory holds a store. Keep that member's name, URLs, TLS \
    settings and keyspaces, and a quota above its dbSize: its files did not count as free space.";

/// The options of `advise`.
#[derive(clap::Args)]
pub struct Options {
    /// nvme, cloud-volume, sd-card, ci-memory, latency-lab, or a TOML file. Without it, the probe
    /// selects nvme or cloud-volume, which lose no acknowledged write.
    #[arg(long, value_name = "NAME|FILE")]
    profile: Option<String>,
    /// The file that `probe --json` has written. Without it, this machine is probed.
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    probe: Option<PathBuf>,
    /// Directory on the disk to probe.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Writes the configuration to this file instead of standard output.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replaces the file of --output if it exists.
    #[arg(long, requires = "output")]
    force: bool,
    #[command(flatten)]
    member: Member,
}

/// What neither the probe nor the profile can know.
#[derive(clap::Args)]
struct Member {
    /// Name of the member.
    #[arg(long, default_value = "one", value_parser = parse_name)]
    name: String,
    /// Data directory. Without it: the probed directory if that holds a store or is named ringbolt,
    /// or else ringbolt-data in it.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// TCP port for clients on 127.0.0.1. Peers get the next one.
    #[arg(long, default_value_t = PORT_DEFAULT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..65535))]
    port: u16,
}

/// Everything that the configuration file says.
struct Advice {
    introduction: Vec<String>,
    loss: String,
    warnings: Vec<String>,
    settings: Vec<Line>,
    apiserver_flags: Vec<Line>,
}

/// A setting or a flag. One without a reason shares that of the one before it.
struct Line {
    key: String,
    value: Option<String>,
    reason: String,
}

/// Prints or writes the configuration. Warnings and possible loss also go to standard error.
pub fn run(options: &Options) -> Result<(), String> {
    let file = options.output.as_deref().filter(|path| !output::is_stdout(path));
    if let Some(path) = file.filter(|path| !options.force && path.symlink_metadata().is_ok()) {
        return Err(format!("{} exists; add --force to replace it", path.display()));
    }
    let given = options.profile.as_deref().map(Profile::load).transpose()?;
    let probe = match &options.probe {
        Some(path) => Probe::read(path)?,
        None => crate::probe::measure(&options.directory, Engine::Auto, |_| Ok(()))?,
    };
    let (profile, choice) = match given {
        Some(profile) => (profile, None),
        None => choose(&probe).map(|(profile, why)| (profile, Some(why)))?,
    };
    let mut advice = advise(&probe, &profile, &options.member)?;
    choice.iter().for_each(|why| output::log(why));
    advice.introduction.extend(choice);
    if profile.fsync() != "safe" {
        output::log(&format!("what can be lost: {}", advice.loss));
    }
    advice.warnings.iter().for_each(|warning| output::log(&format!("warning: {warning}")));
    let text = config::render(&advice);
    let Some(path) = file else { return output::print(&text) };
    let mut how = OpenOptions::new();
    how.write(true).create(true).truncate(true).create_new(!options.force);
    let written = how.open(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| file_error("cannot write", path, &error))?;
    let path = ringbolt_connect::file::quoted(path);
    output::log(&format!(
        "wrote {path}; check it with: ringbolt config check --config-file {path}"
    ));
    Ok(())
}

/// Selects a profile that loses nothing, and says why.
fn choose(probe: &Probe) -> Result<(Profile, String), String> {
    let (storage, p99) = (probe.disk.storage, probe.write_latency_us().p99);
    let is_local = matches!(storage, Storage::Ssd | Storage::Unknown);
    let name = if is_local && p99 <= FAST_US_MAX { "nvme" } else { "cloud-volume" };
    let alternative = match storage {
        Storage::SdCard => " The profile sd-card spares the card, but can lose writes.",
        Storage::Memory => " For data that may be lost, see the profile ci-memory.",
        _ => "",
    };
    let why = format!(
        "Chose the profile {name}: the storage is {} with a p99 of {}, and nvme is for a local \
         SSD with at most {}.{alternative}",
        storage.describe(),
        micros(p99),
        micros(FAST_US_MAX),
    );
    Ok((Profile::load(name)?, why))
}

fn advise(probe: &Probe, profile: &Profile, member: &Member) -> Result<Advice, String> {
    let rules = Rules { probe, profile };
    let uses_store =
        member.data_dir.as_deref().map_or(probe.disk.holds_store, storage::holds_store);
    if uses_store && profile.fsync() == "memory" {
        let directory = member.data_dir.as_ref().map(|path| path.display().to_string());
        let (directory, name) = (directory.unwrap_or(probe.disk.directory.clone()), &profile.name);
        let next = "give another --data-dir";
        return Err(format!(
            "{directory} holds a store, and the profile {name} keeps none; {next}"
        ));
    }
    let (mut settings, endpoint) = identity(probe, member)?;
    for setting in &profile.settings {
        let (key, name) = (&setting.key, &profile.name);
        if settings.iter().any(|line| line.key == *key) {
            let next = "use --name, --data-dir and --port, or edit the written file";
            return Err(format!("profile {name}: a profile cannot set {key}; {next}"));
        }
        let (mut value, mut reason) = (setting.value(), setting.reason.clone());
        if value.is_none() {
            let calculated = rules.calculate(setting);
            let calculated = calculated.map_err(|cause| format!("profile {name}: {cause}"))?;
            (value, reason) = (calculated.value, format!("{reason} {}", calculated.derivation));
        }
        settings.push(Line { key: key.clone(), value, reason });
    }
    let verdict = verdict::judge(probe);
    let introduction = vec![
        format!("Written by ringbolt-tuning for the profile {}. {}", profile.name, profile.summary),
        format!("The disk of {} is {}. {}", probe.disk.directory, verdict.grade, verdict.text),
    ];
    let mut warnings = contradictions(&rules);
    if profile.fsync() != "memory" {
        warnings.extend(verdict.disk_warnings);
    }
    warnings.extend(verdict.machine_warnings);
    warnings.extend(uses_store.then(|| STORE_WARNING.to_owned()));
    let loss = loss(probe, &profile.fsync(), &settings);
    let apiserver_flags = apiserver_flags(probe, profile, endpoint);
    Ok(Advice { introduction, loss, warnings, settings, apiserver_flags })
}

/// The name, directory and listeners of a single member, and the best URL for a local client.
fn identity(probe: &Probe, member: &Member) -> Result<(Vec<Line>, String), String> {
    let probed = Path::new(&probe.disk.directory);
    let (directory, why) = match &member.data_dir {
        Some(given) => (
            std::path::absolute(given).map_err(|error| file_error("bad path", given, &error))?,
            "As given. The settings below assume that it is on the probed disk.",
        ),
        None if probe.disk.holds_store || probed.ends_with("ringbolt") => {
            (probed.to_owned(), "The probed directory.")
        }
        None => (probed.join("ringbolt-data"), "In the probed directory."),
    };
    let is_text = |it: char| text::is_printable(it) && it != char::REPLACEMENT_CHARACTER;
    let Some(directory) = directory.to_str().filter(|path| path.chars().all(is_text)) else {
        let shown = directory.display();
        return Err(format!("{shown} is not printable UTF-8; give another --data-dir"));
    };
    let [client, peer] = [0, 1].map(|next| format!("http://127.0.0.1:{}", member.port + next));
    let socket = format!("{}/client.sock", directory.trim_end_matches('/'));
    let fits_url = socket.len() <= SOCKET_PATH_BYTES_MAX
        && socket.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it));
    // Whether this is the packaged service. It may have its data on another disk, but no second
    // server on the machine has its port.
    let is_service = Path::new(directory).starts_with(SERVICE_DATA)
        || (member.port == PORT_DEFAULT && Path::new(SERVICE_RUNTIME).is_dir());
    let mut listeners = vec![client.clone()];
    listeners.extend(fits_url.then(|| format!("unix://{socket}")));
    listeners.extend(is_service.then(|| format!("unix://{SERVICE_RUNTIME}/client.sock")));
    listeners.dedup();
    let (endpoint, listeners) = (listeners.last().unwrap_or(&client).clone(), listeners.join(","));
    let access = "Only this machine can connect, but every user on it reaches the TCP port. Set up \
        TLS before you add another address: see the manual's security page.";
    let lines = [
        ("name", member.name.clone(), "Every member of a cluster needs its own name."),
        ("data-dir", directory.to_owned(), why),
        ("listen-client-urls", listeners, access),
        ("advertise-client-urls", client, ""),
        ("listen-peer-urls", peer.clone(), "A single member. For more, see the page on clusters."),
        ("initial-advertise-peer-urls", peer.clone(), ""),
        ("initial-cluster", format!("{}={peer}", member.name), ""),
    ];
    Ok((lines.map(|(key, value, reason)| line(key, value, reason)).into(), endpoint))
}

/// Where the machine is not what the profile is for.
fn contradictions(rules: &Rules<'_>) -> Vec<String> {
    let Rules { probe, profile } = rules;
    let (expects, name, machine) = (&profile.expects, &profile.name, &probe.machine);
    let kinds: Vec<&str> = expects.storage.iter().map(|storage| storage.describe()).collect();
    let (storage, p99) = (probe.disk.storage, probe.write_latency_us().p99);
    let p99_max = expects.write_p99_us_max.unwrap_or(u64::MAX);
    let governors = expects.cpu_governor.as_deref().zip(machine.cpu_governor.as_deref());
    let (wanted_governor, governor) = governors.unwrap_or_default();
    let (in_ram, on_disk) = rules.capacity_bytes();
    let (capacity, quota) = (in_ram.min(on_disk.unwrap_or(u64::MAX)), rules.quota_bytes());
    let short = if capacity == in_ram { "RAM" } else { "free disk space" };
    let differs = |expected: String, found: String| {
        format!("The profile {name} expects {expected}, but the probe found {found}.")
    };
    present([
        (
            !kinds.is_empty() && storage != Storage::Unknown && !expects.storage.contains(&storage),
            differs(kinds.join(" or "), storage.describe().to_owned()),
        ),
        (p99 > p99_max, differs(format!("a write p99 within {}", micros(p99_max)), micros(p99))),
        (
            machine.cores < expects.cores_min,
            differs(format!("at least {} cores", expects.cores_min), machine.cores.to_string()),
        ),
        (
            wanted_governor != governor,
            differs(format!("the CPU governor {wanted_governor}"), governor.to_owned()),
        ),
        (
            capacity < quota,
            format!(
                "The {short} is enough for a store of {}, less than the quota of {}. Provide more, \
                 or writes may be refused earlier.",
                bytes(capacity),
                bytes(quota),
            ),
        ),
    ])
}

/// Says which data can be lost with these settings, as docs/reference/durability.md states it.
fn loss(probe: &Probe, fsync: &str, settings: &[Line]) -> String {
    let interval = settings.iter().find(|line| line.key == "flush-interval");
    let interval = interval.and_then(|line| line.value.as_deref()).unwrap_or("100ms");
    let backup = "If the disk is lost, only a backup or other members have the data.";
    match (fsync, probe.disk.storage) {
        ("memory", _) => "Everything, whenever the server stops. Restart every kube-apiserver \
            after each restart of the server."
            .to_owned(),
        (_, Storage::Memory) => "Everything at a reboot: the directory is in memory.".to_owned(),
        (_, Storage::Overlay) => "Everything, when the container is removed.".to_owned(),
        ("safe", _) => format!("No acknowledged write, in a crash or a power loss. {backup}"),
        _ => format!(
            "In a power loss or a kernel crash, the acknowledged writes of the last {interval} \
             plus the time of one flush; all watchers must then list again. Nothing in a crash of \
             the server alone. If the device loses power while the host stays up, reboot before \
             the next start, or the loss may go undetected. {backup}"
        ),
    }
}

fn apiserver_flags(probe: &Probe, profile: &Profile, endpoint: String) -> Vec<Line> {
    let servers = "Leave out --etcd-cafile, --etcd-certfile and --etcd-keyfile: with them the \
        client speaks TLS. A Unix socket admits the server's user and root.";
    let compaction = "The default. The store holds the writes of up to two intervals.";
    let mut flags = vec![
        line("etcd-servers", endpoint, servers),
        line("etcd-compaction-interval", "5m".to_owned(), compaction),
    ];
    let slowest = probe.write_latency_us().max;
    let timeout_s = (20 * slowest).div_ceil(1_000_000);
    if timeout_s > HEALTH_TIMEOUT_S_DEFAULT && profile.fsync() != "memory" {
        let why = format!(
            "20 times the slowest durable write ({}), so that a stall of the disk does not fail \
             the apiserver's probes.",
            micros(slowest)
        );
        flags.push(line("etcd-healthcheck-timeout", format!("{timeout_s}s"), &why));
        flags.push(line("etcd-readycheck-timeout", format!("{timeout_s}s"), "The same."));
    }
    flags
}

fn line(key: &str, value: String, reason: &str) -> Line {
    Line { key: key.to_owned(), value: Some(value), reason: reason.to_owned() }
}

fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |it: char| it.is_alphanumeric() || "._-".contains(it);
    let is_valid = !name.is_empty() && name.chars().all(is_allowed);
    is_valid.then(|| name.to_owned()).ok_or("use letters, digits, '.', '_' and '-'")
}
