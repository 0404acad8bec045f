//! Retention and compression of rotated log files.
//!
//! A backup of `name.log` is named `name-2026-11-30T10-50-23.755.log`, plus `.gz` once compressed.
//!
//! - B1 Compression removes the original only after its `.gz` is complete and durable.
//! - B2 A backup counts once towards `maxbackups`, even if it exists with several suffixes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use ringbolt_io::process::list;
use ringbolt_io::time::WallTime;

use super::rotation::Rotation;

const STAMP_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const STAMP_BYTES: usize = "2026-11-30T10-50-23.755".len();
const NANOS_PER_DAY: u64 = 86_400_000_000_000;
const COMPRESSED: &str = ".gz";
/// Suffix of a compressed file while it is written. The next sweep replaces one left by a crash.
const PARTIAL: &str = ".gz.tmp";
/// All suffixes that a backup can have.
const SUFFIXES: [&str; 3] = ["", COMPRESSED, PARTIAL];

/// The backups of one log file.
#[derive(Clone, Debug)]
pub struct Backups {
    directory: PathBuf,
    stem: String,
    extension: String,
    rotation: Rotation,
    /// The time zone of the timestamps in backup names.
    pub zone: TimeZone,
}

impl Backups {
    /// Derives the naming scheme from the log file's `path`.
    #[must_use]
    pub fn new(path: &Path, rotation: &Rotation) -> Backups {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let local = rotation.localtime.then(TimeZone::try_system).and_then(Result::ok);
        Backups {
            directory: directory.unwrap_or(Path::new(".")).to_owned(),
            stem: stem.to_owned(),
            extension: extension.to_owned(),
            rotation: rotation.clone(),
            zone: local.unwrap_or(TimeZone::UTC),
        }
    }

    /// The directory of the log file and its backups.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the name for a backup made at `now`, adding milliseconds until the name is unused.
    #[must_use]
    pub fn unused_name(&self, mut now: WallTime) -> String {
        loop {
            let stamp = self.stamp(now);
            if !SUFFIXES.iter().any(|suffix| self.path(&stamp, suffix).exists()) {
                return self.name(&stamp, "");
            }
            now.0 += 1_000_000;
        }
    }

    /// Removes backups beyond `maxbackups` and `maxage`, and compresses the rest if configured.
    ///
    /// # Errors
    /// The path and error of the first file that failed. The other files are still processed.
    pub fn sweep(&self, now: WallTime) -> Result<(), String> {
        let Rotation { maxage, maxbackups, compress, .. } = self.rotation;
        let age_max = if maxage == 0 { u64::MAX } else { maxage.saturating_mul(NANOS_PER_DAY) };
        let oldest_kept = self.stamp(WallTime(now.0.saturating_sub(age_max)));
        let mut outcome = Ok(());
        // Oldest first: removal frees the space that compression needs.
        let found = self.find();
        for (newer, (stamp, suffixes)) in (0..found.len()).rev().zip(&found) {
            let is_surplus = maxbackups > 0 && u64::try_from(newer).is_ok_and(|n| n >= maxbackups);
            let done = if is_surplus || *stamp < oldest_kept {
                suffixes.iter().try_for_each(|suffix| fs::remove_file(self.path(stamp, suffix)))
            } else if compress && suffixes.contains(&"") {
                self.compress(stamp)
            } else {
                Ok(())
            };
            outcome = outcome.and(done.map_err(|error| {
                format!("{}: {}", self.path(stamp, "").display(), ringbolt_io::error_text(&error))
            }));
        }
        outcome
    }

    /// Returns the existing suffixes for each timestamp, in chronological order.
    fn find(&self) -> BTreeMap<String, Vec<&'static str>> {
        let mut found: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for name in list(&self.directory).ok().flatten().unwrap_or_default() {
            if let Some((stamp, suffix)) = self.split(&name) {
                found.entry(stamp.to_owned()).or_default().push(suffix);
            }
        }
        found
    }

    fn split<'a>(&self, name: &'a str) -> Option<(&'a str, &'static str)> {
        let rest = name.strip_prefix(&self.stem)?.strip_prefix('-')?;
        let (stamp, rest) = rest.split_at_checked(STAMP_BYTES)?;
        DateTime::strptime(STAMP_FORMAT, stamp).ok()?;
        let suffix = rest.strip_prefix(&self.extension)?;
        Some((stamp, SUFFIXES.into_iter().find(|known| *known == suffix)?))
    }

    fn compress(&self, stamp: &str) -> io::Result<()> {
        let (plain, partial) = (self.path(stamp, ""), self.path(stamp, PARTIAL));
        let _usually_absent = fs::remove_file(&partial);
        if let Err(error) = gzip(&plain, &partial) {
            let _the_first_error_counts = fs::remove_file(&partial);
            return Err(error);
        }
        fs::rename(&partial, self.path(stamp, COMPRESSED))?;
        File::open(&self.directory)?.sync_all()?; // B1
        fs::remove_file(plain)
    }

    fn stamp(&self, time: WallTime) -> String {
        let time = Timestamp::from_nanosecond(time.0.into()).expect("64 bits end before year 9999");
        self.zone.to_datetime(time).strftime(STAMP_FORMAT).to_string()
    }

    fn name(&self, stamp: &str, suffix: &str) -> String {
        format!("{}-{stamp}{}{suffix}", self.stem, self.extension)
    }

    fn path(&self, stamp: &str, suffix: &str) -> PathBuf {
        self.directory.join(self.name(stamp, suffix))
    }
}

/// Writes a durable, compressed copy with the owner and mode of the original.
fn gzip(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let original = source.metadata()?;
    let target = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    let _only_root_may = fchown(&target, Some(original.uid()), Some(original.gid()));
    target.set_permissions(original.permissions())?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    io::copy(&mut source, &mut encoder)?;
    encoder.finish()?.sync_all()
}
