//! Turns a keyspace's state into a checkpoint file and back. `crate::checkpoint` stores only opaque
//! payloads, so this module supplies their contents, and checks that a file is the one that the WAL
//! refers to. It also finds the newest checkpoint, and removes the outdated ones.
//!
//! If the checkpoint that the WAL refers to cannot be loaded, startup fails, because the entries it
//! covers are no longer in the WAL.

use std::path::Path;

use ringbolt_io::bulk::Throttle;
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{Io, error_text};

use super::config::{OpenError, ReplicaConfig};
use crate::auth::AuthStore;
use crate::checkpoint::{self, Header, LoadError, Section, Source, Writer, Written};
use crate::corruption::Corruption;
use crate::limits::CHECKPOINT_CHUNK_BYTES_MAX;
use crate::mvcc::{Chunk, ExportCursor, ExportForm, Importer};
use crate::state::{State, StateConfig};
use crate::types::{ClusterId, RaftIndex};
use crate::wal::{Checkpoint, Identity};

/// A checkpoint payload, decoded on a worker thread.
enum Payload {
    Mvcc(Result<Chunk, String>),
    Metadata(Vec<u8>),
}

/// The contents of a checkpoint file whose checksums match. `import` validates them.
struct Contents {
    root: u64,
    header: Header,
    importer: Importer,
    metadata: Vec<u8>,
}

async fn read(
    io: &Io,
    directory: &Path,
    file: &str,
    source: Source,
    root: Option<u64>,
    mut importer: Importer,
) -> Result<Contents, LoadError> {
    let mut metadata = Vec::new();
    let prepare = |section, payload: &[u8]| match section {
        Section::Mvcc => Payload::Mvcc(Chunk::read(payload)),
        Section::Metadata => Payload::Metadata(payload.to_vec()),
    };
    let consume = |payload| match payload {
        Payload::Mvcc(chunk) => importer.feed_decoded(chunk?),
        Payload::Metadata(bytes) => {
            metadata = bytes;
            Ok(())
        }
    };
    let path = directory.join(file);
    let (header, root) =
        checkpoint::load_prepared(io, &path, source, root, prepare, consume).await?;
    Ok(Contents { root, header, importer, metadata })
}

/// Loads the state from the checkpoint that the WAL's `record` refers to.
///
/// # Errors
/// The file is unreadable, corrupt, or does not match the record. It is left unchanged.
pub(crate) async fn load(
    io: &Io,
    directory: &Path,
    identity: Identity,
    record: &Checkpoint,
    config: StateConfig,
) -> Result<State, OpenError> {
    // Even with value sharing off, keep the checkpoint's patches as they are. This path is rare, so
    // expanding them can wait for the next start.
    let importer =
        if config.shares_values { Importer::new() } else { Importer::without_sharing(0) };
    let contents =
        read(io, directory, &record.file, Source::Disk, Some(record.root), importer).await;
    import(io, directory, identity, record, config, contents.map_err(OpenError::Checkpoint)?).await
}

/// Loads the checkpoint `file` before the WAL has been read. Also returns the checkpoint record and
/// the cluster id that the WAL must have for this state to be valid.
pub(super) async fn load_unrecorded(
    io: &Io,
    config: &ReplicaConfig,
    file: String,
    source: Source,
    fresh: StateConfig,
) -> Result<(State, Checkpoint, ClusterId), OpenError> {
    let contents = read(io, &config.directory, &file, source, None, config.importer()).await;
    let contents = contents.map_err(OpenError::Checkpoint)?;
    let Header { cluster_id, index, term, .. } = contents.header;
    let record = Checkpoint { index, term, root: contents.root, file };
    let identity = Identity { cluster_id, ..Identity::default() };
    let state = import(io, &config.directory, identity, &record, fresh, contents).await?;
    Ok((state, record, cluster_id))
}

async fn import(
    io: &Io,
    directory: &Path,
    identity: Identity,
    record: &Checkpoint,
    config: StateConfig,
    contents: Contents,
) -> Result<State, OpenError> {
    let Contents { header, importer, metadata, .. } = contents;
    let path = directory.join(&record.file);
    let state = async { State::import_off_shard(io, config, importer.finish()?, &metadata).await };
    let corrupt = |expected: String, found: String| {
        OpenError::Checkpoint(LoadError::Corrupt(Corruption::new(&path, 0, expected, found)))
    };
    let mut state = state.await.map_err(|found| corrupt("a complete state".to_string(), found))?;
    if planted::is(Planted::CheckpointWithoutRoles) {
        state.auth = AuthStore::default();
    }
    if !state.members.is_empty() {
        let checked = state.members.validate();
        checked.map_err(|found| corrupt("the members of this WAL".to_string(), found))?;
    }
    let actual = header_of(identity, &state);
    if header != actual {
        return Err(corrupt(format!("{actual:?}"), format!("{header:?}")));
    }
    let (expected, found) = ((record.index, record.term), (header.index, header.term));
    if expected != found {
        return Err(corrupt(format!("the state of {expected:?}"), format!("{found:?}")));
    }
    Ok(state)
}

/// Loads the checkpoint file at Raft index `index`, without a record from the WAL; `None` if there
/// is no such file.
pub(crate) async fn load_at(
    io: &Io,
    config: &ReplicaConfig,
    identity: Identity,
    index: RaftIndex,
    state_config: StateConfig,
) -> Result<Option<State>, OpenError> {
    let directory = &config.directory;
    let files = checkpoint::list(io, directory).await.unwrap_or_default();
    let Some((_, file)) = files.into_iter().find(|(at, _)| *at == index) else { return Ok(None) };
    let contents = read(io, directory, &file, Source::Disk, None, config.importer()).await;
    let contents = contents.map_err(OpenError::Checkpoint)?;
    let record = Checkpoint { index, term: contents.header.term, root: contents.root, file };
    import(io, directory, identity, &record, state_config, contents).await.map(Some)
}

/// Writes the checkpoint of a state that is not in use. `progress` gets the bytes so far.
pub(crate) async fn write(
    io: &Io,
    directory: &Path,
    identity: Identity,
    state: &State,
    reserve: Option<&Path>,
    mut progress: impl FnMut(u64),
) -> std::io::Result<Written> {
    let header = header_of(identity, state);
    let mut writer = Writer::create(io, directory, header, reserve).await?;
    // No client writes to this state yet, so no WAL needs the disk.
    writer.set_throttle(Throttle::Off);
    let (mvcc, mut bytes) = (&state.mvcc, 0);
    let mut cursor = ExportCursor::new(mvcc, ExportForm::Patched);
    let filled = async {
        while let Some(chunk) = mvcc.export(&mut cursor, CHECKPOINT_CHUNK_BYTES_MAX) {
            writer.write_payload(Section::Mvcc, &chunk).await?;
            bytes += chunk.len() as u64;
            progress(bytes);
            io.yield_foreground().await;
        }
        writer.write_payload(Section::Metadata, &state.metadata().encode(io).await).await
    };
    if let Err(error) = filled.await {
        let _ = writer.discard().await;
        return Err(error);
    }
    writer.finish().await
}

/// The header that a checkpoint of `state` has.
pub(crate) fn header_of(identity: Identity, state: &State) -> Header {
    Header {
        cluster_id: identity.cluster_id,
        index: state.applied(),
        term: state.applied_term(),
        revision: state.mvcc.revision(),
        compacted: state.mvcc.compacted(),
    }
}

/// Builds a checkpoint record for the newest intact checkpoint in `directory`.
pub(crate) async fn find_newest(io: &Io, directory: &Path) -> Option<(Checkpoint, Header)> {
    let mut files = checkpoint::list(io, directory).await.unwrap_or_default();
    files.sort_unstable();
    while let Some((_, file)) = files.pop() {
        if let Ok((header, root)) = checkpoint::inspect(io, directory, &file).await {
            return Some((
                Checkpoint { index: header.index, term: header.term, root, file },
                header,
            ));
        }
    }
    None
}

/// Removes all checkpoint files except `keep`. A failure is only logged: a leftover file merely
/// wastes space.
pub(crate) async fn remove_stale(io: &Io, directory: &Path, keep: Option<&str>) {
    if let Err(error) = checkpoint::remove_stale(io, directory, keep).await {
        let error = error_text(&error);
        tracing::warn!(%error, "failed to remove old checkpoint files");
    }
}

/// Planted bug: keeps the header of the `pinned` metadata, but takes the leases and everything else
/// from the current state. The simulation must detect the inconsistent checkpoint.
pub(crate) fn planted_metadata_of_a_later_index(pinned: &[u8], current: &State) -> Vec<u8> {
    /// Format version, index, term and rolling hash.
    const HEADER_BYTES: usize = 28;
    [&pinned[..HEADER_BYTES], &current.export_metadata()[HEADER_BYTES..]].concat()
}
