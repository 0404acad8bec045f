//! The file `members`: who a member is and who its peers are, independent of its WAL.
//!
//! A member needs this to reach its peers when its log is empty, lost or damaged. The file exists
//! once the keyspace has had a second member, here or under etcd, and is replaced atomically.
//! Little-endian:
//!
//! ```text
//!  0  4  magic "RBMB"
//!  4  4  format version, 1
//!  8  4  crc32 of all other bytes
//! 12  1  phase, see `Phase`
//! 13 32  u64 cluster id, member id, term, largest entry size
//! 45  …  u64 version of the member list, then the list as in `state/format.rs`
//! ```

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use ringbolt_io::Io;
use ringbolt_io::bulk::{BulkReader, BulkWriter};

use crate::codec::{Reader, header_checksum};
use crate::limits::{COUNTER_MAX, WAL_RECORD_BYTES_MAX};
use crate::state::Members;
use crate::state::format::{put_list, take_list};
use crate::types::{ClusterId, MemberId};
use crate::wal::Identity;

/// The name of the file, in the keyspace's directory.
pub const MEMBER_FILE: &str = "members";
const MAGIC_AND_VERSION: &[u8; 8] = b"RBMB\x01\0\0\0";

/// What the next start has to do. The discriminant is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Phase {
    /// Open the WAL.
    #[default]
    Member = 0,
    /// Create the WAL, with the member list as its first entry.
    Founding = 1,
    /// Create an empty WAL.
    Joining = 2,
    /// Delete the WAL and the checkpoints, and go on as `TermLost`.
    Discarding = 3,
    /// Trust neither the stored term nor the end of the log.
    TermLost = 4,
}

const PHASES: [Phase; 5] =
    [Phase::Member, Phase::Founding, Phase::Joining, Phase::Discarding, Phase::TermLost];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberFile {
    pub(crate) phase: Phase,
    pub(crate) identity: Identity,
    /// A term that this member has reached. Memory mode has no other record of it.
    pub(crate) term: u64,
    /// The WAL must take entries of this size, whatever `--max-request-bytes` says here.
    pub(crate) entry_bytes_max: u64,
    /// The newest member list known to be committed.
    pub(crate) members: Members,
}

impl MemberFile {
    /// Reads the file, if there is one. A damaged file is ignored with a warning, because an intact
    /// WAL holds the same facts.
    pub(crate) async fn load(io: &Io, directory: &Path) -> Option<MemberFile> {
        let path = directory.join(MEMBER_FILE);
        io.disk().size(&path).await.ok()??;
        let read = async {
            let (mut reader, mut bytes) = (BulkReader::open(io, &path).await?, Vec::new());
            while let Some(part) = reader.next(None).await? {
                bytes.extend_from_slice(&part);
            }
            io::Result::Ok(bytes)
        };
        let bytes = read.await.map_err(|error| error.to_string());
        let file = bytes.and_then(|bytes| MemberFile::decode(&bytes));
        let path = path.display();
        file.inspect_err(|error| tracing::warn!(%path, error, "ignoring a damaged file")).ok()
    }

    /// Replaces the file. It is durable on return.
    pub(crate) async fn save(&self, io: &Io, directory: &Path) -> io::Result<()> {
        io.disk().create_dir_all(directory).await?;
        // A writer that fails may remove its target, and the old file must survive that.
        let next = directory.join(format!("{MEMBER_FILE}.next"));
        let mut writer = BulkWriter::create(io, &next).await?;
        if let Err(error) = writer.write(&self.encode()).await {
            let _ = writer.discard().await;
            return Err(error);
        }
        writer.finish().await?;
        io.disk().rename(&next, &directory.join(MEMBER_FILE)).await?;
        io.disk().sync_dir(directory).await
    }

    fn encode(&self) -> BytesMut {
        let mut out = BytesMut::from(&MAGIC_AND_VERSION[..]);
        out.put_u32_le(0);
        out.put_u8(self.phase as u8);
        let Identity { cluster_id, member_id } = self.identity;
        for word in [cluster_id.0, member_id.0, self.term, self.entry_bytes_max] {
            out.put_u64_le(word);
        }
        put_list(&mut out, &self.members);
        let checksum = header_checksum(&out);
        out[8..12].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Result<MemberFile, String> {
        let mut from = Reader::new(bytes);
        if from.array()? != *MAGIC_AND_VERSION || from.u32()? != header_checksum(bytes) {
            return Err("wrong magic, version or checksum".into());
        }
        let file = MemberFile {
            phase: *PHASES.get(usize::from(from.u8()?)).ok_or("an unknown phase")?,
            identity: Identity {
                cluster_id: ClusterId(from.u64()?),
                member_id: MemberId(from.u64()?),
            },
            term: from.u64()?.min(COUNTER_MAX),
            entry_bytes_max: from.u64()?.min(WAL_RECORD_BYTES_MAX as u64),
            members: take_list(&mut from)?,
        };
        from.finish()?;
        file.members.validate().map(|()| file)
    }

    /// Whether this member is the only voter, as a new store without a member list is.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.members.voters().all(|voter| voter.id == self.identity.member_id)
    }

    /// Whether there is no other member, not even a learner.
    pub(crate) fn is_alone(&self) -> bool {
        self.members.iter().all(|member| member.id == self.identity.member_id)
    }

    /// Takes `members` if it is at least as new as the known list. Returns whether that changed it.
    pub(crate) fn learn(&mut self, members: &Members) -> bool {
        let is_new = !members.is_empty() && members.version >= self.members.version;
        let is_new = is_new && *members != self.members;
        if is_new {
            self.members = members.clone();
        }
        is_new
    }
}
