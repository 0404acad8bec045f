//! The file `members`, which records a member's ids, its history and its peers outside the WAL.
//!
//! A member whose log is empty, lost or damaged has to get the data from its peers, but the log can
//! then no longer tell it who they are. This file can.
//!
//! The file is replaced atomically. Releases that wrote format 1 created it only once the keyspace
//! had a second member. Integers are little-endian:
//!
//! ```text
//!  0  4  magic "RBMB"
//!  4  4  format version: 3
//!  8  4  crc32 of all other bytes
//! 12  1  phase, see `Phase::code`
//! 13 32  u64 cluster id, member id, term, largest entry size
//! 45  …  u64 version of the member list, then the list as in `state/format.rs`
//!     …  from format 2 on: origin, optional history, mark (`state/history.rs`), i64 last fence
//!     …  in format 3: u8 is mixed, u8 has met etcd, u8 has differed, u32 maximum learners
//!     …  in the phase `SettingAside`: u8 held by peers, u64 bytes, optional history
//! ```
//!
//! The *phase* tells the next start what to do, so that a founding or a repair continues after a
//! crash. `startup` and `next_file` change the phase before the replica runs, and `MemberRecord`
//! afterwards.
//!
//! ```text
//! Founding ─┐                      ┌──── bar ───► Barred ── force ──► Member
//!           ├─ settle ─► Member ───┤
//! Joining ──┘            ▲    │    └── give_up ─► SettingAside ── force ──► Member
//!               recovered│    │lose_term, settle     ▲    │ set_aside
//!                        │    ▼                      │    ▼
//!                       TermLost ───── give_up ──────┘  Rejoining ── settle ─► TermLost
//! ```

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use ringbolt_io::Io;
use ringbolt_io::bulk::read_all;

use super::marker;
use super::mixed::{LogFormat, MixedRecord};
use crate::codec::{Reader, header_checksum};
use crate::limits::{COUNTER_MAX, WAL_RECORD_BYTES_MAX};
use crate::peer::Claim;
use crate::state::format::{put_list, take_list};
use crate::state::history::Mark;
use crate::state::{History, Members, Origin};
use crate::types::{ClusterId, MemberId, Revision};
use crate::wal::Identity;

/// The name of the file, in the keyspace's directory.
pub const MEMBER_FILE: &str = "members";
const MAGIC: &[u8; 4] = b"RBMB";
const FORMAT_VERSION: u32 = 3;

/// What the next start has to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Open the WAL.
    #[default]
    Member,
    /// Create the WAL, with the member list as its first entry.
    Founding,
    /// Create an empty WAL.
    Joining,
    /// Move the WAL and the checkpoints to a folder, and go on as `Rejoining`.
    SettingAside(Replacement),
    /// Trust neither the stored term nor the end of the log.
    TermLost,
    /// Create an empty WAL, and go on as `TermLost`.
    Rejoining,
    /// Refuse to start: this member is a sole voter, but another cluster counts it as one of its
    /// members.
    Barred,
}

/// Describes the peers' data that will replace the files that are set aside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replacement {
    /// Whether the peers are proven to hold all that those files hold.
    pub(crate) is_held_by_peers: bool,
    /// The size of a checkpoint of the peers' state.
    pub(crate) bytes: u64,
    /// The peers' history.
    pub(crate) history: Option<History>,
}

/// How far a member's log has come. Data from the peers that lacks this point does not replace all
/// that the member had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reached {
    /// Identifies an entry that was applied recently.
    pub(crate) mark: Mark,
    /// The revision of the latest fence, which is the jump of the revision after a loss of writes.
    pub(crate) fenced: Revision,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberFile {
    pub(crate) phase: Phase,
    pub(crate) identity: Identity,
    /// A term that this member has reached. Memory mode has no other record of it.
    pub(crate) term: u64,
    /// The WAL must accept entries of this size, whatever `--max-request-bytes` says on this
    /// member.
    pub(crate) entry_bytes_max: u64,
    /// The newest member list known to be committed.
    pub(crate) members: Members,
    /// How this store began. It is used only until `history` is known.
    pub(crate) origin: Origin,
    /// The history whose id is known to be committed, or that this sole voter has forced.
    pub(crate) history: Option<History>,
    pub(crate) reached: Reached,
    pub(crate) mixed: MixedRecord,
}

impl MemberFile {
    /// Reads the file, if there is one. A damaged file is ignored with a warning, because an intact
    /// WAL holds the same facts.
    pub(crate) async fn load(io: &Io, directory: &Path) -> Option<MemberFile> {
        MemberFile::try_load(io, directory).await.unwrap_or_default()
    }

    /// Like [`MemberFile::load`], but returns `Ok(None)` only if there is certainly no file.
    pub(super) async fn try_load(io: &Io, directory: &Path) -> Result<Option<MemberFile>, String> {
        let path = directory.join(MEMBER_FILE);
        let bytes = match io.disk().size(&path).await {
            Ok(None) => return Ok(None),
            Ok(Some(_)) => read_all(io, &path).await,
            Err(error) => Err(error),
        };
        let bytes = bytes.map_err(|error| error.to_string());
        let file = bytes.and_then(|bytes| MemberFile::decode(&bytes)).map(Some);
        let path = path.display();
        file.inspect_err(|error| tracing::warn!(%path, error, "ignoring a damaged file"))
    }

    /// Replaces the file. It is durable on return.
    pub(super) async fn save(&self, io: &Io, directory: &Path) -> io::Result<()> {
        marker::replace(io, directory, MEMBER_FILE, &self.encode()).await
    }

    fn encode(&self) -> BytesMut {
        let mut out = BytesMut::from(&MAGIC[..]);
        out.put_u32_le(FORMAT_VERSION);
        out.put_u32_le(0);
        out.put_u8(self.phase.code());
        let Identity { cluster_id, member_id } = self.identity;
        for word in [cluster_id.0, member_id.0, self.term, self.entry_bytes_max] {
            out.put_u64_le(word);
        }
        put_list(&mut out, &self.members);
        self.origin.encode(&mut out);
        History::encode_optional(self.history, &mut out);
        self.reached.mark.encode(&mut out);
        out.put_i64_le(self.reached.fenced.0);
        let MixedRecord { is_on, has_met_etcd, has_differed, max_learners } = self.mixed;
        out.put_slice(&[is_on, has_met_etcd, has_differed].map(u8::from));
        out.put_u32_le(max_learners);
        if let Phase::SettingAside(Replacement { is_held_by_peers, bytes, history }) = self.phase {
            out.put_u8(is_held_by_peers.into());
            out.put_u64_le(bytes);
            History::encode_optional(history, &mut out);
        }
        let checksum = header_checksum(&out);
        out[8..12].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Result<MemberFile, String> {
        let mut reader = Reader::new(bytes);
        let from = &mut reader;
        let (magic, version) = (from.array()?, from.u32()?);
        let is_known = magic == *MAGIC && (1..=FORMAT_VERSION).contains(&version);
        if !is_known || from.u32()? != header_checksum(bytes) {
            return Err("wrong magic, version or checksum".into());
        }
        let mut file = MemberFile {
            phase: Phase::from_code(from.u8()?).ok_or("an unknown phase")?,
            identity: Identity {
                cluster_id: ClusterId(from.u64()?),
                member_id: MemberId(from.u64()?),
            },
            term: from.u64()?.min(COUNTER_MAX),
            entry_bytes_max: from.u64()?.min(WAL_RECORD_BYTES_MAX as u64),
            members: take_list(from)?,
            ..MemberFile::default()
        };
        if version > 1 {
            (file.origin, file.history) = (Origin::decode(from)?, History::decode_optional(from)?);
            file.reached = Reached { mark: Mark::decode(from)?, fenced: Revision(from.i64()?) };
            if version > 2 {
                let (is_on, has_met_etcd, has_differed) =
                    (from.bool()?, from.bool()?, from.bool()?);
                let max_learners = from.u32()?;
                file.mixed = MixedRecord { is_on, has_met_etcd, has_differed, max_learners };
            }
            if let Phase::SettingAside(replacement) = &mut file.phase {
                (replacement.is_held_by_peers, replacement.bytes) = (from.bool()?, from.u64()?);
                replacement.history = History::decode_optional(from)?;
            }
        }
        reader.finish()?;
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

    /// Whether the log is in etcd's format, so that etcd can be a member. `--force-new-cluster`
    /// ends that too, because it gives the store a history id.
    pub(crate) fn is_mixed(&self) -> bool {
        self.mixed.is_on && self.history.is_none()
    }

    pub(crate) fn log_format(&self) -> LogFormat {
        if self.is_mixed() { LogFormat::Etcd } else { LogFormat::Native }
    }

    /// What this member can tell its peers about its history from this file alone, without its log.
    pub(crate) fn claim(&self) -> Claim {
        let origin = self.history.map_or(self.origin, |history| history.origin);
        let members_version = self.members.version;
        Claim { origin, history: self.history, members_version, ..Claim::default() }
    }

    /// Adopts `members` if it is at least as new as the known list. Returns whether the list has
    /// changed.
    pub(super) fn learn(&mut self, members: &Members) -> bool {
        let is_new = !members.is_empty() && members.version >= self.members.version;
        // Ignore a member list from before this member was added. etcd's log has lists that old,
        // and their version may equal that of the current list.
        let own = self.identity.member_id;
        let is_early = self.mixed.is_on && members.get(own).is_none() && !members.is_removed(own);
        let is_new = is_new && !is_early && *members != self.members;
        if is_new {
            self.members = members.clone();
        }
        is_new
    }

    /// Advances the phase once the member's files have been moved aside. From now on the member
    /// belongs to the history whose data replaces them.
    pub(super) fn set_aside(&mut self) {
        let Phase::SettingAside(Replacement { history, .. }) = self.phase else {
            unreachable!("files are set aside in the phase {:?}", self.phase)
        };
        if self.history.is_some() && history.is_some() && self.history != history {
            // List versions of two histories are not comparable, so let any list of the new history
            // win.
            self.members.version = 0;
        }
        (self.phase, self.history) = (Phase::Rejoining, history.or(self.history));
    }
}

/// The member list in `bytes`, if they are an intact file `members`.
#[must_use]
pub fn listed_members(bytes: &[u8]) -> Option<Members> {
    MemberFile::decode(bytes).ok().map(|file| file.members)
}

/// Whether `bytes` are an intact file `members` that lists no other member.
#[must_use]
pub fn lists_no_peer(bytes: &[u8]) -> bool {
    MemberFile::decode(bytes).is_ok_and(|file| file.is_alone())
}

impl Phase {
    fn code(self) -> u8 {
        match self {
            Phase::Member => 0,
            Phase::Founding => 1,
            Phase::Joining => 2,
            Phase::SettingAside(_) => 3,
            Phase::TermLost => 4,
            Phase::Rejoining => 5,
            Phase::Barred => 6,
        }
    }

    /// The inverse of `code`. In format 1, the code 3 meant deleting the files without proof that
    /// the peers hold them. It is now read as setting them aside for good.
    fn from_code(code: u8) -> Option<Phase> {
        use Phase::{Barred, Founding, Joining, Member, Rejoining, SettingAside, TermLost};
        let unproven = SettingAside(Replacement::default());
        let phases = [Member, Founding, Joining, unproven, TermLost, Rejoining, Barred];
        phases.into_iter().find(|phase| phase.code() == code)
    }
}

/// Files of member 1, for the tests of a start's decisions.
#[cfg(test)]
pub(super) mod examples {
    use super::*;
    use crate::state::Member;

    fn listing(phase: Phase, others: &[(u64, bool)]) -> MemberFile {
        let member = |&(id, is_learner)| Member { is_learner, ..Member::new(MemberId(id), vec![]) };
        let mut members = Members::of([(1, false)].iter().chain(others).map(member));
        members.version = others.len() as u64;
        let identity = Identity { cluster_id: ClusterId(7), member_id: MemberId(1) };
        MemberFile { phase, identity, members, ..MemberFile::default() }
    }

    pub(crate) fn alone(phase: Phase) -> MemberFile {
        listing(phase, &[])
    }

    pub(crate) fn with_learner(phase: Phase) -> MemberFile {
        listing(phase, &[(2, true)])
    }

    pub(crate) fn among_voters(phase: Phase) -> MemberFile {
        listing(phase, &[(2, false), (3, false)])
    }

    pub(crate) fn mixed(file: MemberFile) -> MemberFile {
        MemberFile { mixed: MixedRecord { is_on: true, ..file.mixed }, ..file }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Member;
    use crate::types::Term;

    fn example() -> MemberFile {
        let identity = Identity { cluster_id: ClusterId(1), member_id: MemberId(2) };
        let members = Members::of([Member::new(MemberId(2), Vec::new())]);
        MemberFile { identity, term: 3, entry_bytes_max: 4, members, ..MemberFile::default() }
    }

    #[test]
    fn every_phase_survives_a_round_trip() {
        let history = Some(History::new(7, Origin::Conversion(Term(8)), Term(9)));
        let replacement = Replacement { is_held_by_peers: true, bytes: 10, history };
        let reached = Reached { mark: Mark { stamp: 11, ..Mark::default() }, fenced: Revision(12) };
        for phase in (0..7).filter_map(Phase::from_code).chain([Phase::SettingAside(replacement)]) {
            let file = MemberFile { phase, history, reached, ..example() };
            assert_eq!(MemberFile::decode(&file.encode()), Ok(file));
        }
    }

    /// An earlier release may have stopped in the phase that deletes the files, which may be the
    /// only copy of the data. That phase must now keep them.
    #[test]
    fn the_deletion_of_format_1_keeps_the_files() {
        let mut bytes = example().encode();
        bytes.truncate(bytes.len() - (9 + 1 + 24 + 8 + 7));
        (bytes[4], bytes[12]) = (1, 3);
        let checksum = header_checksum(&bytes);
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
        let phase =
            Phase::SettingAside(Replacement { is_held_by_peers: false, bytes: 0, history: None });
        assert_eq!(MemberFile::decode(&bytes), Ok(MemberFile { phase, ..example() }));
    }
}
