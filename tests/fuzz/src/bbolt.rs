//! Fuzzes the reader of etcd's database. The input is a bbolt file, whose first meta page gets a
//! valid checksum.
//!
//! No input may make the reader read more than twice its size. Whatever is imported must be a
//! consistent state that a checkpoint can hold.

#[path = "../../../engine/src/etcd_files/bbolt/sample.rs"]
mod sample;

use ringbolt_engine::etcd_files::bbolt::page;
use ringbolt_engine::etcd_files::import::{consistent_index, import, summarize};
use ringbolt_engine::mvcc::ExportForm;
use ringbolt_engine::mvcc::{ExportCursor, Importer};
use ringbolt_engine::state::{State, StateConfig};

/// Runs one input.
///
/// # Panics
/// An invariant of this module is violated.
pub fn run(input: &[u8]) {
    let mut file = input.to_vec();
    sample::seal(&mut file, 0);
    let file = &file[..];
    let mut progress = |bytes: u64| assert!(bytes <= 2 * file.len() as u64);
    let summary = summarize(&file, &mut progress);
    let Ok(imported) = import(&file, &mut progress) else { return };
    assert_eq!(consistent_index(&file), Ok(imported.state.applied));
    let summary = summary.expect("a file that can be restored has a status");
    assert!(summary.revision <= imported.state.mvcc.revision());
    let Ok((state, _warnings)) = imported.state.into_state() else { return };
    state.check();
    let (mut cursor, mut importer) =
        (ExportCursor::new(&state.mvcc, ExportForm::Patched), Importer::new());
    while let Some(chunk) = state.mvcc.export(&mut cursor, 4096) {
        importer.feed(&chunk).expect("the keys fit a checkpoint");
    }
    let mvcc = importer.finish().expect("the export is complete");
    assert_eq!(mvcc.hash_now(), state.mvcc.hash_now());
    let again = State::import_metadata(StateConfig::default(), mvcc, &state.export_metadata());
    assert_eq!(again.expect("the metadata fits a checkpoint").auth, state.auth);
}

/// A database with every kind of record, and the same after a revision bump.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let plain = sample::etcd_buckets();
    let (mut bumped, position) = (plain.clone(), sample::position(100, ""));
    bumped.entry("key").or_default().insert(position.clone(), Vec::new());
    bumped.entry("meta").or_default().insert("scheduledCompactRev".into(), position);
    vec![sample::database(128, &plain), sample::database(256, &bumped)]
}

/// The names of the buckets, and the keys that no seed has.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let keys = ["finishedCompactRev", "downgrade", "\"isLearner\":true", "\"clientURLs\":[]"];
    sample::etcd_buckets().into_keys().chain(keys).map(Vec::from).collect()
}
