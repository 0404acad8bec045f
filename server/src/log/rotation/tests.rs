//! Rotation, retention and compression on real files in a temporary directory.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use jiff::tz::{TimeZone, offset};
use ringbolt_io::time::WallTime;

use super::*;
use crate::scratch::Scratch;

/// 2026-11-30T10:34:49.476 UTC.
const NOW: WallTime = WallTime(1_796_034_889_476_665_097);

impl Scratch {
    fn with(name: &str, files: &[&str]) -> Scratch {
        let scratch = Scratch::new(name);
        for file in files {
            scratch.write(file, file);
        }
        scratch
    }

    fn names(&self) -> Vec<String> {
        ringbolt_io::process::list(&self.0).expect("it is ours").expect("it exists")
    }

    fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.0.join(name)).expect("it exists").permissions().mode() & 0o777
    }

    fn gunzip(&self, name: &str) -> String {
        let file = fs::File::open(self.0.join(name)).expect("it exists");
        let mut text = String::new();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("it is gzip");
        text
    }
}

/// A file is rotated before it exceeds its size limit. The new file inherits the old file's mode,
/// even if the old file was deleted.
#[test]
fn rotation() {
    let scratch = Scratch::new("plain");
    fs::remove_dir(&scratch.0).expect("it is empty");
    let path = scratch.0.join("e.log");
    let rotation = Rotation { maxsize: 1, maxbackups: 1, ..Rotation::default() };
    let mut file = RotatingFile::open(&path, &rotation).expect("the directory is created");
    let line = vec![b'x'; 700 * 1024];
    file.append(&line).expect("space");
    file.append(&line).expect("space");
    assert_eq!((scratch.names().len(), file.file.size()), (2, 700 * 1024));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("it is ours");
    fs::remove_file(&path).expect("it is there");
    file.append(&line).expect("space");
    let size = fs::metadata(&path).expect("a fresh one").len();
    assert_eq!((scratch.mode("e.log"), size), (0o644, 700 * 1024));
}

/// The newest backups are kept and compressed, with their contents and mode preserved.
#[test]
fn backups_are_compressed_and_counted() {
    let scratch = Scratch::new("gzip");
    let path = scratch.0.join("e.log");
    let rotation = Rotation { maxsize: 1, maxbackups: 2, compress: true, ..Rotation::default() };
    let mut file = RotatingFile::open(&path, &rotation).expect("the directory is writable");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("it is ours");
    let lines = ["a", "b", "c", "d"].map(|letter| letter.repeat(700 * 1024));
    for line in &lines {
        file.append(line.as_bytes()).expect("space");
    }
    drop(file);
    let names = scratch.names();
    let [older, newer, _] = &names[..] else { panic!("{names:?}") };
    assert!(older.ends_with(".log.gz") && newer.ends_with(".log.gz"), "{names:?}");
    assert!(scratch.gunzip(older) == lines[1] && scratch.gunzip(newer) == lines[2]);
    assert!(fs::read_to_string(&path).expect("it is there") == lines[3]);
    assert_eq!(scratch.mode(newer), 0o640);
}

/// B1, B2: a crash left one backup with all three suffixes. It counts once and is compressed again.
/// Unrelated files are left alone.
#[test]
fn an_interrupted_compression_is_finished() {
    let files = [
        "e-2026-11-27T00-00-00.000.log.gz",
        "e-2026-11-28T00-00-00.000.log.gz",
        "e-2026-11-29T00-00-00.000.log",
        "e-2026-11-29T00-00-00.000.log.gz",
        "e-2026-11-29T00-00-00.000.log.gz.tmp",
        "e-not-a-dateTand-not-time.log",
        "e-other.log",
        "f-2026-11-01T00-00-00.000.log",
    ];
    let scratch = Scratch::with("crash", &files);
    let rotation = Rotation { maxbackups: 2, compress: true, ..Rotation::default() };
    assert_eq!(Backups::new(&scratch.0.join("e.log"), &rotation).sweep(NOW), Ok(()));
    assert_eq!(scratch.names(), [files[1], files[3], files[5], files[6], files[7]]);
    assert_eq!(scratch.gunzip(files[3]), files[2]);
}

/// Names and ages use the configured time zone, and a new backup never reuses a name.
#[test]
fn names_and_ages() {
    let files = [
        "e-2026-11-29T19-34-00.000.log.gz",
        "e-2026-11-29T19-35-00.000.log",
        "e-2026-11-30T19-34-49.476.log.gz",
    ];
    let scratch = Scratch::with("age", &files);
    let rotation = Rotation { maxage: 1, ..Rotation::default() };
    let mut backups = Backups::new(&scratch.0.join("e.log"), &rotation);
    assert_eq!(backups.unused_name(NOW), "e-2026-11-30T10-34-49.476.log");
    backups.zone = TimeZone::fixed(offset(9));
    assert_eq!(backups.unused_name(NOW), "e-2026-11-30T19-34-49.477.log");
    assert_eq!(backups.sweep(NOW), Ok(()));
    assert_eq!(scratch.names(), files[1..]);
}

/// JSON that etcd accepts is accepted. A type error names its key.
#[test]
fn configuration() {
    let mut warnings = Vec::new();
    let mut parse = |text| Rotation::parse(text, &mut warnings);
    for text in ["{}", "null", r#"{"maxsize": null}"#, r#"{"maxage": -1, "filename": "x"}"#] {
        assert_eq!(parse(text), Ok(Rotation::default()), "{text}");
    }
    let all = Rotation { maxsize: 50, maxage: 7, maxbackups: 3, localtime: true, compress: true };
    let text = r#"{"MaxSize":50,"maxage":7,"maxBackups":3,"LocalTime":true,"compress":true}"#;
    assert_eq!(parse(text), Ok(all));
    assert!(parse("x").is_err_and(|error| error.contains("write a JSON object")));
    let error = parse(r#"{"maxsize": "5"}"#).expect_err("a string");
    assert!(error.ends_with("maxsize is \"5\"; write a whole number, without quotes"), "{error}");
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    let mut keys: Vec<String> =
        serde_json::from_value(warning.fields[0].1.clone()).expect("a list");
    keys.sort();
    assert_eq!(keys, ["filename (unknown)", "maxage (negative)"]);
}
