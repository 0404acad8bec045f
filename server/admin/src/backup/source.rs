//! The location that `list`, `verify`, `prune` and `restore` work on, and what their reports share.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use comfy_table::Table;
use comfy_table::presets::{NOTHING, UTF8_FULL_CONDENSED};
use ringbolt_connect::number::GoDuration;
use ringbolt_proto::ringboltpb::Position;
use tokio::runtime::Runtime;

use super::archive::{Archive, Catalog, Chains, Location, StoreOptions, now_ns, timestamp};
use crate::text::printable;

/// The flags that name the backups to work on.
#[derive(clap::Args, Clone)]
pub struct SourceOptions {
    /// Where the backups are: a directory, file:///PATH or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    pub from: String,
    /// How to reach an S3 server.
    #[command(flatten)]
    pub store: StoreOptions,
}

/// The flag that selects one of the clusters at a location.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct ClusterChoice {
    /// Only the backups of this cluster, by its id in hex as `backup list` shows it
    #[arg(long, value_name = "ID", value_parser = |id: &str| u64::from_str_radix(id, 16))]
    pub cluster_id: Option<u64>,
}

/// An open location with one listing of it.
pub struct Source {
    /// Runs the requests to the store.
    pub runtime: Runtime,
    /// The location of the backups.
    pub archive: Archive,
    /// The listing of the backup objects in `archive`.
    pub catalog: Catalog,
}

impl SourceOptions {
    /// Checks the flags, without reading or sending anything.
    ///
    /// # Errors
    /// As [`Archive::open`]; or `--from` names a file.
    pub fn archive(&self) -> Result<Archive, String> {
        let path = Path::new(self.from.strip_prefix("file://").unwrap_or(&self.from));
        if path.is_file() {
            return Err(advice_for_file(path));
        }
        Archive::open(&Location { url: self.from.clone(), options: self.store.clone() })
    }
}

impl Source {
    /// Lists the location, and warns of objects that this release does not know.
    ///
    /// # Errors
    /// The store failed.
    pub fn open(archive: Archive) -> Result<Source, String> {
        let runtime = crate::runtime()?;
        let catalog = runtime.block_on(archive.catalog())?;
        if let Some(name) = catalog.unknown().last() {
            warn(&format!(
                "{archive} has {} objects that are no backups of this release, such as {name:?}; \
                 they are ignored",
                catalog.unknown().len()
            ));
        }
        Ok(Source { runtime, archive, catalog })
    }

    /// The objects of the chosen cluster, or of each cluster. There is at least one.
    ///
    /// # Errors
    /// The location has no such backups.
    pub fn chosen(&self, choice: ClusterChoice) -> Result<Vec<&Chains>, String> {
        let is_chosen = |id| choice.cluster_id.is_none_or(|chosen| chosen == id);
        let chains = self.catalog.chains().filter(|chains| is_chosen(chains.cluster_id()));
        let chains: Vec<&Chains> = chains.collect();
        match choice.cluster_id {
            _ if !chains.is_empty() => Ok(chains),
            Some(id) => Err(format!(
                "{} has no backups of cluster {id:x}; `backup list` shows its clusters",
                self.archive
            )),
            None => Err(format!("{} has no backups; check --from", self.archive)),
        }
    }
}

/// Says what to do with a file that was given in place of a location.
fn advice_for_file(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let folder = absolute.parent().filter(|it| it.ends_with("full") || it.ends_with("log"));
    let location = folder.and_then(Path::parent).filter(|it| it.join("full").is_dir());
    let file = printable(&path.to_string_lossy()).to_string();
    match location {
        Some(location) => format!(
            "{file} is only one object of the backups; give their directory: --from {}",
            printable(&location.to_string_lossy())
        ),
        None => format!(
            "{file} is a file, but --from takes the location that `backup run` writes to. If it \
             is a snapshot, check it with `ringbolt snapshot status {file}`, or restore it with \
             `ringbolt snapshot restore {file} --data-dir DIR`"
        ),
    }
}

/// A time as RFC 3339, cut to whole seconds.
pub fn seconds(time_ns: u64) -> String {
    format!("{:.0}", timestamp(time_ns))
}

/// The number of keys for a table. Early releases did not record it.
pub(super) fn keys_text(position: &Position) -> String {
    position.keys.map_or_else(|| "-".into(), |keys| keys.to_string())
}

/// How long ago a time was, such as `1h5m0s ago`.
pub(super) fn age(time_ns: u64) -> String {
    let now_ns = now_ns();
    let whole_seconds = Duration::from_nanos(now_ns.abs_diff(time_ns)).as_secs();
    let distance = GoDuration::from_std(Duration::from_secs(whole_seconds));
    let is_ahead = time_ns > now_ns && whole_seconds > 0;
    format!("{distance} {}", if is_ahead { "in the future" } else { "ago" })
}

/// A table with lines on a terminal, and without them elsewhere.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(if io::stdout().is_terminal() { UTF8_FULL_CONDENSED } else { NOTHING });
    table.set_header(header.to_vec());
    table
}

pub(crate) fn warn(text: &str) {
    let _closed = writeln!(io::stderr(), "warning: {}", ringbolt_io::password::hide_in_urls(text));
}
