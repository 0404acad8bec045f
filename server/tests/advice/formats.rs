//! Files with right checksums that this release cannot serve. No later release is at hand, so
//! where a refusal asks for one, the test takes the later number out of the refused files instead.

use std::fs;

use ringbolt_engine::state::{Command, State};
use ringbolt_engine::store::{NewStore, StorePaths};
use ringbolt_engine::wal::{BLOCK_BYTES, Batch, Entry, Mode, OpenError, Wal, WalConfig};
use ringbolt_server::disk::data_dir::offline;

use super::reference::refusal;
use super::{assert_serves, move_away, with_data, with_etcd};
use crate::support::Harness;
use crate::support::refusal::follow;
use crate::support::site::DEFAULT;

/// A stopped store with a checkpoint, and a copy of it.
fn with_copy(name: &str) -> Harness {
    let harness = with_etcd(name, "true");
    harness.start(&[]).terminate();
    harness.shell("cp -a data copy");
    harness
}

/// Flips a bit at `offset` in each header that begins a block with `magic`, and recomputes its
/// checksum.
fn flip_in_headers(harness: &Harness, (magic, size): (&str, usize), offset: usize) {
    for file in fs::read_dir(harness.path.join(DEFAULT)).expect("a folder").flatten() {
        let mut bytes = fs::read(file.path()).expect("a file");
        for block in bytes.chunks_mut(BLOCK_BYTES).filter(|it| it.starts_with(magic.as_bytes())) {
            block[offset] ^= 64;
            let checksum = crc32fast::hash(&[&block[..8], &block[12..size]].concat());
            block[8..12].copy_from_slice(&checksum.to_le_bytes());
        }
        fs::write(file.path(), bytes).expect("a file");
    }
}

#[test]
fn a_file_of_a_later_release() {
    let harness = with_copy("later-file");
    for header in [("RBMK", BLOCK_BYTES), ("RBWB", 128), ("RBCP", 64)] {
        harness.start(&[]).put("later", header.0);
        flip_in_headers(&harness, header, 4);
        refusal(&harness, &[], "written by a later release; start that release");
        assert_eq!(harness.recover(DEFAULT).0, 1, "{header:?} is taken for damage");
        flip_in_headers(&harness, header, 4);
        let server = harness.start(&[]);
        assert!(server.holds("key", "old") && server.holds("later", header.0));
    }
}

/// Writes the store anew, after `change`.
fn rewrite(harness: &Harness, change: fn(&mut State)) {
    let paths = StorePaths { directory: harness.path.join(DEFAULT), wal: None };
    let written = offline::run(|io| async move {
        let old = ringbolt_engine::store::OfflineStore::read(&io, &paths).await.expect("a store");
        let (identity, mut state, hard_state) = (old.identity, old.state, old.hard_state);
        change(&mut state);
        fs::remove_dir_all(&paths.directory).expect("a folder");
        NewStore { identity, state, hard_state, entries: vec![] }.write(&io, &paths, |_| ()).await
    });
    written.expect("a valid store");
}

#[test]
fn a_state_of_a_later_release() {
    let harness = with_copy("later-state");
    rewrite(&harness, |state| state.format_level += 1);
    refusal(&harness, &[], "the formats of a later release; start that release");
    rewrite(&harness, |state| {
        state.format_level -= 1;
        state.cluster_version = "3.99.0".into();
    });
    refusal(&harness, &[], "the cluster version 3.99.0; start that version");
    rewrite(&harness, |state| state.cluster_version = "3.7.0".into());
    assert_serves(&harness, &[]);
}

#[test]
fn the_wal_of_another_member() {
    let harness = with_copy("other-member");
    flip_in_headers(&harness, ("RBMK", BLOCK_BYTES), 48);
    refusal(&harness, &[], "two members; restore all of them from one copy");
    harness.shell("rm -r data && mv copy data");
    assert_serves(&harness, &[]);
}

/// Opens the WAL with small segments, appends an empty entry of `kind`, and ends as if killed.
/// Returns false if the segment list is full.
fn short_run(harness: &Harness, kind: u8) -> bool {
    let directory = harness.path.join(DEFAULT);
    let config = WalConfig {
        segment_bytes_first: 16 * 1024,
        segment_bytes_max: 16 * 1024,
        batch_bytes_max: BLOCK_BYTES,
        entry_bytes_max: BLOCK_BYTES,
        ..WalConfig::new(Mode::Safe)
    };
    let appended = offline::run(|io| async move {
        let (wal, found) = match Wal::open(&io, &directory, config).await {
            Err(OpenError::TooManySegments(_)) => return Ok(false),
            opened => opened.expect("an intact WAL"),
        };
        let (index, term) = (found.log.last_index().expect("a log").next(), found.hard_state.term);
        let entries = vec![Entry { index, term, kind, data: Command::Nothing.encode() }];
        let ticket = wal.append(Batch { entries, hard_state: None, must_sync: true });
        wal.wait_durable(ticket).await.map(|()| true).map_err(|failure| failure.to_string())
    });
    appended.expect("a working disk")
}

#[test]
fn an_unknown_entry() {
    let harness = with_data("unknown-entry", &[]);
    assert!(short_run(&harness, 99));
    follow(&harness, &refusal(&harness, &[], "kind 99"));
    assert_serves(&harness, &[]);
}

#[test]
fn a_full_segment_list() {
    let harness = with_data("many-segments", &[]);
    assert!((0..1000).any(|_| !short_run(&harness, 0)), "the list does not fill");
    let error = refusal(&harness, &[], "has reached its limit");
    follow(&harness, &error.replace("DATA_DIR", "data").replace("NAME", "default"));
    move_away(&harness, "data");
    harness.shell("ringbolt snapshot restore FILE --data-dir data");
    assert_serves(&harness, &[]);
}
