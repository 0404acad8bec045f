//! Checkpoint metadata: the encoding of all replicated state other than the keys.
//!
//! ```text
//!   size  field
//!   4     format version, u32: 5 with a history id, or else 3. 6 is 3 for a mixed cluster
//!   8     applied Raft index, u64
//!   8     term of that entry, u64
//!   8     rolling hash, u64
//!   ...   cluster version: u32 length, UTF-8
//!   4     number of leases, u32; then for each, by ascending id:
//!   16      id i64, granted TTL i64 (seconds)
//!   4     number of alarms, u32; then for each, by (type, member):
//!   12      type i32 (never 0), member u64
//!   ...   member list, as in `Command::Membership` (`format.rs`)
//!   8     version of the member list, u64   (this and the following: not in format 1)
//!   4     format level, u32
//!   ...   downgrade target: u32 length, UTF-8; empty for none
//!   ...   users and roles (`auth/format.rs`)   (from format 3 on)
//!   ...   history, i64 revision of the last fence, stamps (`history.rs`)   (in formats 4 and 5)
//!   ...   the other keyspaces (`keyspaces.rs`)   (only in format 5)
//!   8     the revision of etcdutl's bump, i64   (only in format 6, and only if there is one)
//! ```
//!
//! Integers are little-endian. The metadata is valid if its version is known and its fields use up
//! the bytes exactly. The checkpoint file provides the checksums. Lease attachments are not stored:
//! they are rebuilt from the lease id of each live key.

use bytes::{BufMut, BytesMut};
use ringbolt_io::{Io, offload};

use super::format::{put_members, take_members, take_optional_text};
use super::history::{History, Stamps};
use super::{Alarms, Keyspaces, Members, RollingHash, State, StateConfig};
use crate::auth::AuthStore;
use crate::codec::{Reader, put_text};
use crate::lease::LeaseTable;
use crate::mvcc::Mvcc;
use crate::paged_set::PagedSet;
use crate::types::{LeaseId, MemberId, RaftIndex, Revision, Term};

/// The newest format version. This build also reads all earlier ones.
pub const METADATA_FORMAT_VERSION: u32 = 6;
/// The version of a mixed state, which has the fields of `VERSION_WITHOUT_HISTORY`.
const VERSION_MIXED: u32 = 6;
/// The version with a table of other keyspaces.
const VERSION_WITH_KEYSPACES: u32 = 5;
/// The version without a table of other keyspaces.
const VERSION_WITHOUT_KEYSPACES: u32 = 4;
/// The version without a history id, which a new or a mixed state does not have yet.
const VERSION_WITHOUT_HISTORY: u32 = 3;
/// The version without users and roles.
const VERSION_WITHOUT_AUTH: u32 = 2;

/// The metadata at one index. Its leases are not encoded yet.
#[derive(Debug)]
pub struct Metadata {
    before: BytesMut,
    leases: PagedSet<(LeaseId, i64)>,
    after: BytesMut,
}

impl Metadata {
    /// Completes the encoding, off the shard if there are many leases.
    pub async fn encode(self, io: &Io) -> Vec<u8> {
        offload::run_if_many(io, self.leases.len(), move || self.to_vec()).await
    }

    fn to_vec(&self) -> Vec<u8> {
        let Metadata { before, leases, after } = self;
        let mut out = Vec::with_capacity(before.len() + 16 * leases.len() + after.len());
        out.put_slice(before);
        for (id, ttl_s) in leases.iter() {
            out.put_i64_le(id.0);
            out.put_i64_le(*ttl_s);
        }
        out.put_slice(after);
        out
    }
}

impl State {
    /// Encodes the current metadata, for a checkpoint at index [`State::applied`].
    #[must_use]
    pub fn export_metadata(&self) -> Vec<u8> {
        self.metadata().to_vec()
    }

    /// Takes the current metadata without encoding the leases yet, so that a shard that serves
    /// requests is not held up.
    #[must_use]
    pub fn metadata(&self) -> Metadata {
        let mut out = BytesMut::new();
        let version = self.history.map_or(VERSION_WITHOUT_HISTORY, |_| VERSION_WITH_KEYSPACES);
        out.put_u32_le(if self.is_mixed { VERSION_MIXED } else { version });
        out.put_u64_le(self.applied.0);
        out.put_u64_le(self.applied_term.0);
        out.put_u64_le(self.rolling_hash.value());
        put_text(&mut out, &self.cluster_version);
        out.put_u32_le(u32::try_from(self.leases.len()).expect("leases in memory are below 2^32"));
        let before = out.split();
        out.put_u32_le(u32::try_from(self.alarms.iter().len()).expect("few members, few alarms"));
        for (alarm, member) in self.alarms.iter() {
            out.put_i32_le(alarm);
            out.put_u64_le(member.0);
        }
        put_members(&mut out, &self.members);
        out.put_u64_le(self.members.version);
        out.put_u32_le(self.format_level);
        put_text(&mut out, self.downgrade_target.as_deref().unwrap_or(""));
        self.auth.encode(&mut out);
        if let Some(history) = self.history {
            history.encode(&mut out);
            out.put_i64_le(self.fenced.0);
            self.stamps.encode(&mut out);
            self.keyspaces.encode(&mut out);
        }
        self.mvcc.bump().inspect(|bump| out.put_i64_le(bump.0));
        Metadata { before, leases: self.leases.ttls().clone(), after: out }
    }

    /// Rebuilds the state from a checkpoint's imported keys and its metadata.
    ///
    /// # Errors
    /// A description of the problem. The checkpoint is corrupt or from another version;
    /// the caller must report the file and not use it.
    pub fn import_metadata(config: StateConfig, mvcc: Mvcc, bytes: &[u8]) -> Result<State, String> {
        let (state, granted) = State::decode_metadata(config, mvcc, bytes)?;
        Ok(State { leases: lease_table(&state.mvcc, granted)?, ..state })
    }

    /// Like [`State::import_metadata`]. A worker thread goes through the keys and leases.
    pub(crate) async fn import_off_shard(
        io: &Io,
        config: StateConfig,
        mvcc: Mvcc,
        bytes: &[u8],
    ) -> Result<State, String> {
        let (state, granted) = State::decode_metadata(config, mvcc, bytes)?;
        let mvcc = state.mvcc;
        let (leases, mvcc) = offload::run(io, move || (lease_table(&mvcc, granted), mvcc)).await;
        Ok(State { leases: leases?, mvcc, ..state })
    }

    /// Returns the state without its leases, and their ids and TTLs.
    fn decode_metadata(
        config: StateConfig,
        mut mvcc: Mvcc,
        bytes: &[u8],
    ) -> Result<(State, Vec<(LeaseId, i64)>), String> {
        let mut reader = Reader::new(bytes);
        let version = reader.u32()?;
        if !(1..=METADATA_FORMAT_VERSION).contains(&version) {
            return Err(format!(
                "state format {version}, this build reads {METADATA_FORMAT_VERSION}"
            ));
        }
        let is_mixed = version == VERSION_MIXED;
        let version = if is_mixed { VERSION_WITHOUT_HISTORY } else { version };
        let applied = RaftIndex(reader.u64()?);
        let applied_term = Term(reader.u64()?);
        let rolling_hash = RollingHash::resume(reader.u64()?);
        let cluster_version = reader.text()?;
        let granted = take_leases(&mut reader)?;
        let alarms = take_alarms(&mut reader)?;
        let mut members: Members = take_members(&mut reader)?;
        let (mut format_level, mut downgrade_target) = (1, None);
        if version > 1 {
            members.version = reader.u64()?;
            (format_level, downgrade_target) = (reader.u32()?, take_optional_text(&mut reader)?);
        }
        let auth = match version > VERSION_WITHOUT_AUTH {
            true => AuthStore::decode(&mut reader)?,
            false => AuthStore::default(),
        };
        mvcc.set_sharing(config.shares_values);
        mvcc.boundaries.permissions = auth.boundaries();
        let mut fresh = State::new(config);
        if version > VERSION_WITHOUT_HISTORY {
            fresh.history = Some(History::decode(&mut reader)?);
            (fresh.fenced, fresh.stamps) = (Revision(reader.i64()?), Stamps::decode(&mut reader)?);
        }
        if version > VERSION_WITHOUT_KEYSPACES {
            fresh.keyspaces = Keyspaces::decode(&mut reader)?;
        }
        if is_mixed && !reader.remaining().is_empty() {
            (mvcc.imported_bump, mvcc.keeps_bump) = (Some(Revision(reader.i64()?)), true);
        }
        reader.finish()?;
        let state = State {
            mvcc,
            auth,
            alarms,
            members,
            cluster_version,
            format_level,
            downgrade_target,
            is_mixed,
            applied,
            applied_term,
            rolling_hash,
            ..fresh
        };
        Ok((state, granted))
    }
}

fn take_leases(reader: &mut Reader<'_>) -> Result<Vec<(LeaseId, i64)>, String> {
    (0..reader.count(16)?).map(|_| Ok((LeaseId(reader.i64()?), reader.i64()?))).collect()
}

fn lease_table(mvcc: &Mvcc, granted: Vec<(LeaseId, i64)>) -> Result<LeaseTable, String> {
    let mut leases = LeaseTable::new();
    for (id, ttl_s) in granted {
        if ttl_s < 1 {
            return Err(format!("lease {:x} has an invalid TTL of {ttl_s} s", id.0));
        }
        leases.grant(id, ttl_s).map_err(|reason| format!("lease {:x}: {reason:?}", id.0))?;
    }
    attach_keys(mvcc, &mut leases)?;
    Ok(leases)
}

fn take_alarms(reader: &mut Reader<'_>) -> Result<Alarms, String> {
    let mut alarms = Alarms::default();
    for _ in 0..reader.count(12)? {
        let (alarm, member) = (reader.i32()?, MemberId(reader.u64()?));
        if alarm == 0 {
            return Err("an alarm has type NONE".to_owned());
        }
        alarms.raise(member, alarm);
    }
    Ok(alarms)
}

/// Attaches each live key to its lease.
pub(super) fn attach_keys(mvcc: &Mvcc, leases: &mut LeaseTable) -> Result<(), String> {
    for (lease, key) in mvcc.leased_keys() {
        if !leases.contains(lease) {
            return Err(format!("key {key:?} names lease {:x}, which is missing", lease.0));
        }
        leases.attach(lease, key);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
