//! Log rotation, configured by etcd's `--log-rotation-config-json`.
//!
//! A file that would grow past `maxsize` megabytes is renamed to a backup. A separate thread
//! removes and compresses backups, so that this delays neither requests nor log lines.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use ringbolt_io::process::{AppendFile, wall_now};
use serde_json::{Map, Value};

use super::backups::Backups;
use crate::config::notice::Notice;

const MEGABYTES_DEFAULT: u64 = 100;

/// The parsed value of `--log-rotation-config-json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rotation {
    /// Maximum file size in MiB. 0 selects 100.
    pub maxsize: u64,
    /// Days to keep a backup. 0 means no limit.
    pub maxage: u64,
    /// Number of backups to keep, compressed or not. 0 keeps all.
    pub maxbackups: u64,
    /// Backup names use local time instead of UTC.
    pub localtime: bool,
    /// Backups are compressed with gzip.
    pub compress: bool,
}

impl Rotation {
    /// Parses the JSON as Go does: keys are case-insensitive, and `null` selects the default.
    /// Ignored keys add one warning.
    ///
    /// # Errors
    /// A message for the user.
    pub fn parse(text: &str, warnings: &mut Vec<Notice>) -> Result<Rotation, String> {
        let invalid = |error: String| format!("invalid log rotation configuration {text}: {error}");
        let object: Option<Map<String, Value>> = serde_json::from_str(text).map_err(|error| {
            invalid(format!("{error}; write a JSON object, as {{\"maxsize\": 100}}"))
        })?;
        let mut rotation = Rotation::default();
        let mut ignored = Vec::new();
        for (key, value) in object.iter().flatten().filter(|(_, value)| !value.is_null()) {
            let wrong = |form: &str| invalid(format!("{key} is {value}; write {form}"));
            let switch = || value.as_bool().ok_or_else(|| wrong("true or false, without quotes"));
            let mut count = || match (value.as_u64(), value.as_i64()) {
                (Some(count), _) => Ok(count),
                (None, Some(_)) => {
                    ignored.push(format!("{key} (negative)"));
                    Ok(0)
                }
                (None, None) => Err(wrong("a whole number, without quotes")),
            };
            match key.to_lowercase().as_str() {
                "maxsize" => rotation.maxsize = count()?,
                "maxage" => rotation.maxage = count()?,
                "maxbackups" => rotation.maxbackups = count()?,
                "localtime" => rotation.localtime = switch()?,
                "compress" => rotation.compress = switch()?,
                _ => ignored.push(format!("{key} (unknown)")),
            }
        }
        if !ignored.is_empty() {
            let message = "keys of --log-rotation-config-json have no effect";
            let known = "maxsize, maxage, maxbackups, localtime, compress".into();
            warnings.push(Notice::warn(message, vec![("keys", ignored.into()), ("known", known)]));
        }
        Ok(rotation)
    }
}

/// A log file with rotation. Dropping it waits for a pending sweep of its backups.
#[derive(Debug)]
pub struct RotatingFile {
    file: AppendFile,
    bytes_max: u64,
    backups: Backups,
    /// Wakes the thread that sweeps the backups. `None` if no thread could be started.
    sweeper: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl RotatingFile {
    /// Opens the file and, as etcd does, creates its directory and sweeps the existing backups.
    ///
    /// # Errors
    /// The directory cannot be created or the file cannot be opened.
    pub fn open(path: &Path, rotation: &Rotation) -> io::Result<RotatingFile> {
        let backups = Backups::new(path, rotation);
        // As in etcd, a new log file is readable only by its owner.
        let file = match AppendFile::open(path, 0o600) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                DirBuilder::new().recursive(true).mode(0o755).create(backups.directory())?;
                AppendFile::open(path, 0o600)
            }
            opened => opened,
        }?;
        let (wake, woken) = sync_channel(1);
        let swept = backups.clone();
        let thread = std::thread::Builder::new()
            .name("log-backups".to_owned())
            .spawn(move || woken.iter().for_each(|()| sweep(&swept)));
        let megabytes = if rotation.maxsize == 0 { MEGABYTES_DEFAULT } else { rotation.maxsize };
        let bytes_max = megabytes.saturating_mul(1024 * 1024);
        let sweeper = thread.ok().map(|thread| (wake, thread));
        let opened = RotatingFile { file, bytes_max, backups, sweeper };
        opened.request_sweep();
        Ok(opened)
    }

    /// Appends a line, rotating first if it would not fit. If rotation fails, the file keeps
    /// growing.
    ///
    /// # Errors
    /// The write fails.
    pub fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let size = self.file.size().saturating_add(u64::try_from(line.len()).unwrap_or(u64::MAX));
        let is_full = self.file.size() > 0 && size > self.bytes_max;
        if is_full && self.file.rotate(&self.backups.unused_name(wall_now())).is_ok() {
            self.request_sweep();
        }
        self.file.append(line)
    }

    fn request_sweep(&self) {
        match &self.sweeper {
            // A full channel means that a sweep is already pending, and it will see this backup.
            Some((wake, _)) => wake.try_send(()).unwrap_or_default(),
            // The caller may hold the logger's output lock, so a failure cannot be logged.
            None => self.backups.sweep(wall_now()).unwrap_or_default(),
        }
    }
}

impl Drop for RotatingFile {
    fn drop(&mut self) {
        if let Some((wake, thread)) = self.sweeper.take() {
            drop(wake);
            let _a_panic_has_been_printed = thread.join();
        }
    }
}

fn sweep(backups: &Backups) {
    if let Err(error) = backups.sweep(wall_now()) {
        let message = "failed to remove or compress an old log file; the next rotation tries again";
        super::warn(message, vec![("error", error.into())]);
    }
}

#[cfg(test)]
mod tests;
