//! Checks that replay is deterministic. A reopened store must have the rolling hash that was
//! observed at its index. Replaying the final WAL entry by entry must reproduce the hash at every
//! index where one was observed while the store ran.

use std::collections::BTreeMap;

use ringbolt_engine::checkpoint::{self, Section};
use ringbolt_engine::mvcc::Importer;
use ringbolt_engine::state::{LogEntry, State, StateConfig};
use ringbolt_engine::wal::{Recovered, Wal, WalConfig};
use ringbolt_io::Io;

use super::store::Setup;

/// Checks the index and hash of a store that was reopened after a lossless stop.
///
/// # Errors
/// A different hash was observed at that index, or a later index had been applied.
pub(super) fn check_opened(
    (index, hash): (u64, u64),
    seen: &BTreeMap<u64, u64>,
) -> Result<(), String> {
    match seen.range(index..).next_back() {
        Some((last, _)) if *last > index => {
            Err(format!("opened at index {index}, and {last} was applied"))
        }
        Some((_, then)) if *then != hash => {
            Err(format!("opened at index {index} with the hash {hash:016x}, it was {then:016x}"))
        }
        _ => Ok(()),
    }
}

/// Replays the closed WAL of `setup` and compares every hash in `seen` from the checkpoint's index
/// on.
///
/// # Errors
/// A hash differs, an observed index was never reached, or a file cannot be read.
pub(super) async fn replay(
    io: &Io,
    setup: &Setup,
    wal_config: WalConfig,
    state_config: StateConfig,
    seen: &BTreeMap<u64, u64>,
) -> Result<(), String> {
    let (wal, recovered) =
        Wal::open(io, &setup.directory, wal_config).await.map_err(|error| error.to_string())?;
    let mut state = stored_state(io, setup, &recovered, state_config).await?;
    let mut compared = 0;
    compare_hash(&state, seen, &mut compared)?;
    let base = state.applied();
    for entry in recovered.entries.iter().filter(|entry| entry.index > base) {
        state.replay(entry.index, entry.term, LogEntry::decode(entry.data.clone())?)?;
        compare_hash(&state, seen, &mut compared)?;
    }
    state.check();
    wal.close().await.map_err(|failure| failure.to_string())?;
    check_all_compared(compared, base.0, seen)
}

/// Fails unless the replay compared every hash observed from index `base` on.
fn check_all_compared(compared: u64, base: u64, seen: &BTreeMap<u64, u64>) -> Result<(), String> {
    let expected = seen.range(base..).count() as u64;
    if compared != expected {
        return Err(format!(
            "{expected} hashes were seen from index {base} on, and {compared} were compared"
        ));
    }
    Ok(())
}

fn compare_hash(
    state: &State,
    seen: &BTreeMap<u64, u64>,
    compared: &mut u64,
) -> Result<(), String> {
    let index = state.applied().0;
    let hash = state.rolling_hash().value();
    match seen.get(&index) {
        Some(then) if *then != hash => {
            Err(format!("index {index} replays to the hash {hash:016x}, but had {then:016x}"))
        }
        Some(_) => {
            *compared += 1;
            Ok(())
        }
        None => Ok(()),
    }
}

async fn stored_state(
    io: &Io,
    setup: &Setup,
    recovered: &Recovered,
    config: StateConfig,
) -> Result<State, String> {
    let Some(named) = &recovered.checkpoint else { return Ok(State::new(config)) };
    let mut importer = Importer::new();
    let mut metadata = Vec::new();
    let consume = |section, chunk: &[u8]| match section {
        Section::Mvcc => importer.feed(chunk),
        Section::Metadata => {
            metadata = chunk.to_vec();
            Ok(())
        }
    };
    checkpoint::load(io, &setup.directory, &named.file, Some(named.root), consume)
        .await
        .map_err(|error| error.to_string())?;
    State::import_metadata(config, importer.finish()?, &metadata)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replay that compares none of the observed hashes must not pass.
    #[test]
    fn a_replay_must_compare_every_hash() {
        let seen = BTreeMap::from([(3, 30), (5, 50), (6, 60)]);
        check_all_compared(2, 4, &seen).expect("both behind the checkpoint");
        check_all_compared(0, 7, &seen).expect("there is none");
        check_all_compared(0, 4, &seen).expect_err("none of two");
    }

    /// The hash is checked at each restart, since the final replay covers only the remaining WAL.
    #[test]
    fn detects_a_hash_that_changes_across_a_restart() {
        let seen = BTreeMap::from([(3, 30), (5, 50)]);
        check_opened((5, 50), &seen).expect("as it was");
        check_opened((6, 1), &seen).expect("no hash was observed there");
        check_opened((5, 51), &seen).expect_err("another hash");
        check_opened((4, 40), &seen).expect_err("5 is lost");
    }
}
