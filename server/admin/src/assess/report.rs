//! Judges a store and its settings. A `Report` is also the output of `--json`.

use std::path::Path;

use ringbolt_client::sizing::{self, MIB};
use ringbolt_connect::file::quoted;
use ringbolt_connect::quantity::size_text;
use ringbolt_engine::etcd_files::import::check_storage_version;
use ringbolt_engine::state::etcd::Dialect;
use ringbolt_server::cli::check::review::Review;
use ringbolt_server::disk::{Needs, Times};
use serde::Serialize;

use super::start_line::{StartLine, UNKNOWN};
use super::{Store, release};

/// The oldest etcd whose files can be converted.
const RELEASE_MIN: (u32, u32) = (3, 4);
/// Where RKE2 and k3s keep the files of their etcd.
const RANCHER: [&str; 2] = ["/var/lib/rancher/rke2", "/var/lib/rancher/k3s"];

/// The whole assessment.
#[derive(Serialize)]
pub struct Report {
    pub verdict: Verdict,
    /// What stands in the way, each with its next step. Refused settings are among them.
    pub obstacles: Vec<String>,
    /// `None` if the endpoints run Ringbolt, like the next two.
    pub method: Option<Method>,
    pub store: Option<Store>,
    pub needs: Option<Figures>,
    /// `None` without `--settings`.
    pub settings: Option<Settings>,
    pub warnings: Vec<String>,
    /// The commands to run next.
    pub next: Vec<String>,
}

/// The answer in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Ready,
    Blocked,
    AlreadyRingbolt,
}

/// How the cluster can move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// Without an outage.
    OneAtATime,
    /// With an outage, because no quorum is left while a member converts.
    TooFewVoters,
    /// With an outage, because this etcd cannot be in one cluster with Ringbolt.
    AllAtOnce,
}

/// What each member needs.
#[derive(Serialize)]
pub struct Figures {
    pub is_upper_bound: bool,
    /// The RAM to provide. It covers the peak, and lets the server accept writes.
    pub ram_bytes: u64,
    /// The highest resident memory during the conversion and a restart.
    pub peak_ram_bytes: u64,
    pub stored_bytes: u64,
    /// The free space that the conversion needs beside etcd's files.
    pub conversion_disk_bytes: u64,
    /// The disk space to provide in the long run.
    pub disk_bytes: u64,
    pub conversion_s: Seconds,
    pub restart_s: Seconds,
}

/// A time, with a fast disk and with a gp3 volume.
#[derive(Serialize)]
pub struct Seconds {
    pub fast_disk: f64,
    pub slow_disk: f64,
}

/// What becomes of etcd's settings.
#[derive(Serialize)]
pub struct Settings {
    /// The files that were read.
    pub files: Vec<String>,
    pub refused: Vec<String>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
    pub different: Vec<Remark>,
    pub without_effect: Vec<Remark>,
}

/// A setting, and what to know about it.
#[derive(Serialize)]
pub struct Remark {
    pub setting: String,
    pub reason: String,
}

impl Verdict {
    /// The exit status of the command.
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Ready => 0,
            Verdict::Blocked => 3,
            Verdict::AlreadyRingbolt => 4,
        }
    }
}

impl Report {
    /// The report on endpoints that run Ringbolt.
    pub fn of_ringbolt(next: String) -> Report {
        Report {
            verdict: Verdict::AlreadyRingbolt,
            obstacles: Vec::new(),
            method: None,
            store: None,
            needs: None,
            settings: None,
            warnings: Vec::new(),
            next: vec![next],
        }
    }

    /// The report on an etcd.
    pub fn new(mut store: Store, settings: Option<(Review, StartLine)>) -> Report {
        let figures = Figures::of(&store);
        let mut obstacles = std::mem::take(&mut store.obstacles);
        obstacles.extend(obstacles_of(&store));
        obstacles.extend(rancher(&store, settings.as_ref()));
        let mut warnings = std::mem::take(&mut store.warnings);
        let mut next = next_commands(&store, settings.as_ref());
        let settings = settings.map(|(review, line)| {
            let (too_little, tight) = fit(&store, &figures, &review, &line);
            let of_start = review.warnings.iter().map(|text| text.replace(UNKNOWN, "VARIABLE"));
            warnings.extend(tight.into_iter().chain(of_start));
            let settings = Settings::of(review, line);
            obstacles
                .extend(settings.refused.iter().map(|it| format!("a setting is refused: {it}")));
            obstacles.extend(too_little);
            settings
        });
        // Each obstacle names its own next step.
        next.retain(|_| obstacles.is_empty());
        Report {
            verdict: if obstacles.is_empty() { Verdict::Ready } else { Verdict::Blocked },
            obstacles,
            method: Some(Method::of(&store)),
            store: Some(store),
            needs: Some(figures),
            settings,
            warnings,
            next,
        }
    }
}

impl Method {
    fn of(store: &Store) -> Method {
        let version = store.etcd_version.as_deref().unwrap_or_default();
        match Dialect::of_release(&format!("{version}.0")) {
            Ok(_) if store.voters >= 3 => Method::OneAtATime,
            Err(_) if store.members > 1 => Method::AllAtOnce,
            _ => Method::TooFewVoters,
        }
    }
}

impl Figures {
    fn of(store: &Store) -> Figures {
        let (needs, whole) = (&store.needs, |bytes: u64| bytes.next_multiple_of(MIB));
        let disk_bytes = sizing::disk_bytes(needs.stored_bytes, store.members as u64);
        // A small store runs in less, but then leaves its clients next to nothing.
        let without_data = sizing::ram_bytes(0, 0);
        Figures {
            is_upper_bound: store.is_live,
            ram_bytes: whole(needs.memory_bytes.max(needs.peak_bytes()).max(without_data)),
            peak_ram_bytes: whole(needs.peak_bytes()),
            stored_bytes: needs.stored_bytes,
            conversion_disk_bytes: whole(needs.disk_bytes()),
            disk_bytes: whole(disk_bytes.max(needs.disk_bytes())),
            conversion_s: Seconds::of(&needs.conversion_time(store.database_bytes)),
            restart_s: Seconds::of(&needs.restart_time()),
        }
    }
}

impl Seconds {
    fn of(times: &Times) -> Seconds {
        let tenths = |time: std::time::Duration| (time.as_secs_f64() * 10.0).ceil() / 10.0;
        Seconds { fast_disk: tenths(times.fast), slow_disk: tenths(times.slow) }
    }
}

impl Settings {
    /// A flag whose value is not known is left out, and the others are checked without it. Any
    /// other refusal stands even if a gap may be its cause, because the check has stopped there.
    fn of(review: Review, line: StartLine) -> Settings {
        let (unknown, mut refused): (Vec<_>, Vec<_>) =
            review.refused_flags.into_iter().partition(|cause| cause.contains(UNKNOWN));
        let unknown =
            unknown.iter().map(|cause| format!("a flag needs a variable's value: {cause}"));
        let gaps = Vec::from_iter(line.gaps.into_iter().chain(unknown));
        refused.extend(review.refusal.map(|cause| {
            let advice = ". If a value that these files lack is the cause, write it into a copy";
            let is_certain = gaps.is_empty() && !cause.contains(UNKNOWN);
            cause + if is_certain { "" } else { advice }
        }));
        let shown = |text: &String| text.replace(UNKNOWN, "VARIABLE");
        let remark = |(setting, reason)| Remark { setting, reason };
        Settings {
            files: line.files.iter().map(|path| path.display().to_string()).collect(),
            refused: refused.iter().map(shown).collect(),
            unchecked: gaps.iter().chain(&review.gaps).map(shown).collect(),
            different: review.different.into_iter().map(remark).collect(),
            without_effect: review.without_effect.into_iter().map(remark).collect(),
        }
    }
}

fn rancher(store: &Store, settings: Option<&(Review, StartLine)>) -> Option<String> {
    let mut paths = vec![Path::new(&store.source)];
    if let Some((review, line)) = settings {
        paths.extend(line.files.iter().map(|path| path.as_path()));
        paths.extend(review.config.iter().flat_map(|it| it.file.as_deref()));
        paths.extend(review.config.iter().map(|it| it.data_dir.as_path()));
    }
    RANCHER.iter().find(|root| paths.iter().any(|path| path.starts_with(root))).map(|root| {
        format!(
            "this etcd has files under {root}, and RKE2 and k3s cannot work with a converted \
             directory; instead, restore a snapshot into an external Ringbolt with `ringbolt \
             snapshot restore`, as \"Ways to move\" in the manual describes"
        )
    })
}

fn obstacles_of(store: &Store) -> Vec<String> {
    let mut obstacles = Vec::new();
    if let Some(version) = &store.etcd_version {
        if release(version).is_some_and(|release| release < RELEASE_MIN) {
            obstacles
                .push(format!("etcd {version} is too old to convert; upgrade it to 3.4 first"));
        } else if let Err(cause) = check_storage_version(Some(version)) {
            obstacles.push(format!("this etcd is too new: {cause}"));
        }
    }
    if store.alarms.corrupt {
        obstacles.push(
            "the alarm CORRUPT is active, and a conversion would keep the damage; replace the \
             member that `etcdctl alarm list` names, and run `etcdctl alarm disarm`"
                .to_owned(),
        );
    }
    if store.alarms.no_space {
        obstacles.push(
            "the alarm NOSPACE is active, so writes would still be refused after the move; compact \
             and defragment etcd, and run `etcdctl alarm disarm`"
                .to_owned(),
        );
    }
    obstacles
}

/// Compares the needs with the limits of the pod or the unit. Returns an obstacle and the warnings.
fn fit(
    store: &Store,
    figures: &Figures,
    review: &Review,
    line: &StartLine,
) -> (Option<String>, Vec<String>) {
    let (mut obstacle, mut warnings) = (None, Vec::new());
    if let Some(limit) = line.memory_limit_bytes.filter(|limit| *limit < figures.ram_bytes) {
        let text = format!("the memory limit is {}", size_text(limit));
        let advice = format!("{text}; raise it to more than {} MiB", figures.ram_bytes / MIB);
        // Of a running etcd's store, it is only certain that it needs as much as an empty one.
        let budget = review.config.as_ref().map_or(0, |config| config.memory_budget_bytes);
        let least = if store.is_live { &Needs::at_most(0, 0, 0, budget) } else { &store.needs };
        if limit < least.memory_bytes {
            obstacle = Some(advice);
        } else if store.is_live {
            warnings.push(format!("{text}, which may be too low; a snapshot will tell"));
        } else {
            warnings.push(advice);
        }
    }
    if let Some(limit) = line.startup_s.filter(|limit| *limit < figures.conversion_s.slow_disk) {
        warnings.push(format!(
            "the startup probe allows {limit} s, and the conversion may take longer; raise its \
             failureThreshold"
        ));
    }
    // etcd's own size says nothing about how close Ringbolt's is to the quota.
    if let Some(config) = review.config.as_ref().filter(|_| !store.is_live) {
        warnings.extend(store.needs.quota_warning(config.default_keyspace().quota_bytes));
    }
    (obstacle, warnings)
}

fn next_commands(store: &Store, settings: Option<&(Review, StartLine)>) -> Vec<String> {
    let mut commands = store.snapshot_commands.clone();
    if let Some(assess) = commands.last_mut() {
        let given = settings.iter().flat_map(|(_, line)| &line.given);
        assess.extend(given.map(|path| format!(" --settings {}", quoted(path))));
        return commands;
    }
    let config = settings.and_then(|(review, _)| review.config.as_deref());
    let known =
        |path: &Path| Some(quoted(&settings?.1.on_host(path))).filter(|it| !it.contains(UNKNOWN));
    let data_dir = config.filter(|it| !it.data_dir_is_default).and_then(|it| known(&it.data_dir));
    let wal_dir = config.and_then(|it| known(it.wal_dir.as_ref()?));
    vec![format!(
        "ringbolt convert --dry-run --data-dir {}{}",
        data_dir.as_deref().unwrap_or("DATA_DIR"),
        wal_dir.map(|path| format!(" --wal-dir {path}")).unwrap_or_default()
    )]
}
