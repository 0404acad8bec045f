//! Applies the committed entries to the database's state (EL2), and translates the others (EL1).

use ringbolt_consensus::EntryKind;
use sha1::{Digest, Sha1};

use super::plan::{FIRST_WITH_TERM, Plan};
use super::scan::Located;
use super::undecidable::{self, Uncommitted};
use crate::auth::Principal;
use crate::etcd_files::import::Versions;
use crate::limits::ETCD_LOG_UNCOMMITTED_BYTES_MAX;
use crate::protobuf::Message;
use crate::state::etcd::request::{self, Context, NORMAL, Settings};
use crate::state::etcd::{Dialect, wrap};
use crate::state::{Command, Envelope, ForeignState, State};
use crate::wal::{Entry, HardState};

/// The first minor version that can be in one cluster with this engine.
const FIRST_MIXED: u32 = 6;

/// An etcd member's data, in this engine's terms.
#[derive(Debug)]
pub struct Replayed {
    /// The state after the last entry that is known to be committed.
    pub state: State,
    /// etcd's term and vote. The commit index is that of `state`.
    pub hard_state: HardState,
    /// The entries after those. Raft decides whether they count.
    pub entries: Vec<Entry>,
    /// The number of entries that were applied to the database's state.
    pub applied_count: u64,
    /// What the operator should know.
    pub warnings: Vec<String>,
}

impl Plan<'_> {
    /// Replays the log onto `database`, the state of the database that the plan was made for.
    ///
    /// # Errors
    /// An entry cannot be converted. The text has the file and the next step.
    pub fn replay(self, database: ForeignState, settings: Settings) -> Result<Replayed, String> {
        self.replay_as(database, settings, None)
    }

    /// Whether the member can start in a mixed cluster: it has peers, and etcd is recent enough.
    #[must_use]
    pub fn can_mix(&self) -> bool {
        self.members.len() > 1 && self.minor_version >= FIRST_MIXED
    }

    /// Like `replay`, for a mixed cluster that had `versions` at the database's index. The
    /// uncommitted entries keep their bytes.
    ///
    /// # Errors
    /// As `replay`.
    pub fn replay_mixed(
        self,
        database: ForeignState,
        settings: Settings,
        versions: Versions,
    ) -> Result<Replayed, String> {
        self.replay_as(database, settings, Some(versions))
    }

    fn replay_as(
        self,
        database: ForeignState,
        settings: Settings,
        mixed: Option<Versions>,
    ) -> Result<Replayed, String> {
        assert_eq!(database.applied, self.base.0, "the plan is for this database");
        let database =
            ForeignState { members: self.members.clone(), term: self.base.1, ..database };
        let (mut state, mut warnings) =
            database.into_state().map_err(|it| self.log.damaged(&it))?;
        if let Some(versions) = mixed {
            versions.begin_mixed(&mut state);
        }
        let (mut entries, mut bytes, mut uncommitted) = (Vec::new(), 0, None);
        let earliest = Dialect::of(self.minor_version, 0);
        let is_old = earliest.skips_ranges();
        self.log.visit(self.log.after(self.base.0), |entry, message| {
            let (mut command, principal) = self.command(entry, message, settings)?;
            if state.is_mixed() && message.number(1) == NORMAL {
                let version = request::login_or_version(message.message(4)?)?;
                command = version.filter(|it| !matches!(it, Command::Auth(_))).unwrap_or(command);
            }
            if entry.index <= self.committed {
                undecidable::check_before(earliest, &state, &principal, &command)?;
                // Any other request that fails here has failed in etcd too.
                let result = state.apply_as(&principal, entry.index, entry.term, &command);
                return if is_old { undecidable::check_after(&command, &result) } else { Ok(()) };
            }
            if is_old && !state.is_mixed() {
                let uncommitted = uncommitted.get_or_insert_with(|| Uncommitted::after(&state));
                uncommitted.check(&mut state, &principal, &command)?;
            }
            let entry = match state.is_mixed() {
                true => unchanged(entry, message),
                false => encode(entry, &command, principal),
            };
            bytes += size_of::<Entry>() + entry.data.len();
            entries.push(entry);
            let is_too_long = bytes > ETCD_LOG_UNCOMMITTED_BYTES_MAX;
            if is_too_long { Err("too many entries are uncommitted".to_owned()) } else { Ok(()) }
        })?;
        assert_eq!(state.applied(), self.committed, "EL2: the log reaches the commit index");
        // etcd writes the hard state after the entries, so a torn write can leave it behind.
        let stored = self.log.hard_state;
        let term = entries.last().map_or(state.applied_term(), |entry| entry.term).max(stored.term);
        let vote = if term == stored.term { stored.vote } else { 0 };
        warnings.extend(self.log.warnings);
        Ok(Replayed {
            state,
            hard_state: HardState { term, vote, commit: self.committed },
            entries,
            applied_count: self.committed.0 - self.base.0.0,
            warnings,
        })
    }

    fn command(
        &self,
        entry: &Located,
        message: Message<'_>,
        settings: Settings,
    ) -> Result<(Command, Principal), String> {
        // The plan has already applied the committed membership entries to the member list, so only
        // the uncommitted ones have a command.
        let translated = if entry.may_change_members {
            self.member_commands.get(&entry.index).map(|it| (it.clone(), Principal::Server))
        } else {
            let hashes_empty_password = self.minor_version < FIRST_WITH_TERM;
            let context = Context { settings, salt: self.salt(entry), hashes_empty_password };
            request::translate(message.bytes(4), &context)?
        };
        Ok(translated.unwrap_or_else(|| (Command::placeholder(), Principal::Server)))
    }

    fn salt(&self, entry: &Located) -> [u8; 16] {
        let words = [self.log.identity.cluster_id.0, entry.term.0, entry.index.0];
        let digest = Sha1::digest(words.map(u64::to_le_bytes).as_flattened());
        *digest.first_chunk().expect("a digest has twenty bytes")
    }
}

fn encode(entry: &Located, command: &Command, principal: Principal) -> Entry {
    let is_change = matches!(command, Command::MemberChange(_));
    let kind = if is_change { EntryKind::Membership } else { EntryKind::Command };
    let envelope = Some(Envelope { principal, ..Envelope::default() });
    let envelope = envelope.filter(|envelope| envelope.principal != Principal::Server);
    let data = command.encode_with(envelope.as_ref());
    Entry { index: entry.index, term: entry.term, kind: kind.to_byte(), data }
}

fn unchanged(entry: &Located, message: Message<'_>) -> Entry {
    let kind = if message.number(1) == NORMAL { EntryKind::Command } else { EntryKind::Membership };
    let data = wrap(kind, message.bytes(4));
    Entry { index: entry.index, term: entry.term, kind: kind.to_byte(), data }
}
