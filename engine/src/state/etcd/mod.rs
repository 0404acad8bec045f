//! The entries of etcd's log, which is also the log of a *mixed* cluster: one that has, or may get
//! back, members that run etcd.
//!
//! ```text
//! command ─► encode ─► etcd's bytes ─► wrap ─► stored entry ─► decode ─► resolve ─► apply
//!                           ▲                       │
//!                           └─────── unwrap ────────┘
//! ```
//!
//! Invariants:
//! - X1 A stored entry keeps etcd's bytes unchanged, so every member gets the same ones. A mark
//!   that says how the proposing etcd release applies the entry may precede them (`dialect`).
//! - X2 Every member applies what those bytes decode to, the proposer too.
//! - X3 Nothing is proposed that makes etcd panic, or that its members apply differently.
//! - X4 An entry that etcd applies and this state cannot hold stops the member. None is skipped.
//! - X5 The rolling hash is not computed (it is *unseeded*) while a state is mixed.
//!   `Command::Finish` ends the mixed mode and starts the hash.

mod dialect;
mod encode;
mod hazards;
pub(crate) mod members;
pub(crate) mod request;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use ringbolt_consensus::EntryKind;

pub use dialect::Dialect;
pub(crate) use encode::encode;
pub use encode::login_token;
pub(crate) use hazards::without_ranges;

use self::dialect::split_mark;
use self::members::Effect;
use self::request::{Context, Settings};
use super::format::{COMMAND_HEADER_SIZE, ETCD_CHANGE_HEADER, ETCD_ENTRY_HEADER};
use super::{
    Command, Envelope, Member, MemberChange, Members, RollingHash, Rules, State, validate,
};
use crate::auth::{AuthChange, Principal};
use crate::error::Reason;
use crate::lease::effective_ttl_s;
use crate::protobuf::Message;

/// The number of the protobuf field, beside etcd's request, in which a Ringbolt member names itself
/// and its waiting request (the `Envelope`). etcd ignores the field.
const ENVELOPE: u32 = 2000;
/// The format level of a mixed state: it has users and roles, but no history id and no patches.
const MIXED_FORMAT_LEVEL: u32 = 3;

/// A decoded entry of etcd's log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EtcdEntry {
    /// What it asks for. [`State::resolve_etcd`] adds what depends on the state.
    pub(crate) command: Command,
    dialect: Option<Dialect>,
    /// The name of a founding member, which the entry that adds it carries.
    name: String,
    /// The entry changes a password to a hash that is not base64. In etcd that fails only if the
    /// user can have a password.
    has_invalid_hash: bool,
    /// Why the entry cannot be applied here, if its caller is permitted to make it (X4).
    problem: Option<String>,
}

/// The stored form of etcd's entry `data` (X1).
#[must_use]
pub fn wrap(kind: EntryKind, data: &[u8]) -> Bytes {
    [&header(kind)[..], data].concat().into()
}

/// The bytes of etcd in a stored entry; `None` if it is a native entry.
#[inline]
#[must_use]
pub fn unwrap(stored: &[u8]) -> Option<&[u8]> {
    let (header, data) = stored.split_first_chunk::<COMMAND_HEADER_SIZE>()?;
    (*header == ETCD_ENTRY_HEADER || *header == ETCD_CHANGE_HEADER).then(|| split_mark(data).1)
}

fn header(kind: EntryKind) -> [u8; COMMAND_HEADER_SIZE] {
    match kind {
        EntryKind::Command => ETCD_ENTRY_HEADER,
        EntryKind::Membership => ETCD_CHANGE_HEADER,
    }
}

/// The envelope that a Ringbolt member has added to etcd's `data`, without its principal.
pub(super) fn envelope_of(data: &[u8]) -> Option<Envelope> {
    Envelope::from_fixed_fields(Message::parse(data).ok()?.bytes(ENVELOPE))
}

/// Adds an envelope to a stored entry that has none.
pub(crate) fn with_envelope(stored: &[u8], envelope: &Envelope) -> Bytes {
    let entry = crate::protobuf::Builder::after(stored.to_vec());
    entry.bytes(ENVELOPE, envelope.fixed_fields()).finish().into()
}

/// Converts a stored entry in etcd's format to the native entry with the same effect. It is for
/// entries that were proposed just before the mixed mode ended, but follow that end in the log.
pub(crate) fn to_native(stored: Bytes) -> Bytes {
    match unwrap(&stored).map(|_| EtcdEntry::decode(stored.clone())) {
        Some(Ok((entry, principal))) => {
            let envelope = Envelope { principal, ..Envelope::of(&stored).unwrap_or_default() };
            entry.command.encode_with(Some(&envelope))
        }
        _ => stored,
    }
}

impl EtcdEntry {
    /// Decodes a stored entry for which [`unwrap`] has succeeded.
    pub(super) fn decode(stored: Bytes) -> Result<(EtcdEntry, Principal), String> {
        let (dialect, data) = split_mark(&stored[COMMAND_HEADER_SIZE..]);
        let (is_change, request) = (stored.starts_with(&ETCD_CHANGE_HEADER), Message::parse(data)?);
        let command = Command::placeholder();
        let mut entry = EtcdEntry {
            command,
            dialect,
            name: String::new(),
            has_invalid_hash: false,
            problem: None,
        };
        let mut principal = Principal::Server;
        if is_change {
            let (change, name) = members::decode_change(request)?;
            let names_another = |member: Member| member.id.0 != request.number(3);
            if request.number(2) != 1 && names_another(members::parse_member(request.bytes(4))?) {
                return Err("it is a membership change with two different ids".to_owned());
            }
            (entry.command, entry.name) = (Command::MemberChange(change), name);
        } else if let Effect::Attributes { member, name, client_urls } = members::publish(request)?
        {
            entry.command = Command::MemberAttributes { member, name, client_urls };
        } else if let Some(command) = request::login_or_version(request)? {
            entry.command = command;
        } else {
            match request::translate(data, &LIVE) {
                Ok(Some(translated)) => (entry.command, principal) = translated,
                Ok(None) if request.has(request::CHANGE_PASSWORD) => {
                    let user = request.message(request::CHANGE_PASSWORD)?.text(1)?;
                    let change =
                        AuthChange::UserChangePassword { user, password_hash: Bytes::new() };
                    (entry.command, entry.has_invalid_hash) = (Command::Auth(change), true);
                    principal = request::caller(request)?;
                }
                Ok(None) => {}
                // A name that is not UTF-8 is a problem only if the entry adds it. Any other change
                // names something that does not exist here, so a command that always fails stands
                // in.
                Err(problem) if request::changes_auth(request) => {
                    entry.command = Command::Auth(AuthChange::RoleAdd { role: String::new() });
                    entry.problem = request::adds_to_auth(request).then_some(problem);
                    principal = request::caller(request)?;
                }
                Err(problem) => return Err(problem),
            }
        }
        Ok((entry, principal))
    }

    /// Whether every state can apply the entry.
    pub(crate) fn is_supported(&self) -> bool {
        self.problem.is_none()
    }
}

/// The context for the entries of a running mixed cluster. etcd 3.6 and 3.7 log no password in
/// clear text, so none has to be hashed. The minimum TTL is left to `resolve_etcd`.
const LIVE: Context = Context {
    settings: Settings {
        min_lease_ttl_s: 1,
        hash_password: |_, _| Err("it has a password that is not hashed".to_owned()),
    },
    salt: [0; 16],
    hashes_empty_password: false,
};

impl State {
    /// Whether the log is etcd's.
    #[inline]
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// The version that etcd's members are being downgraded to, if this member can stay with them.
    #[must_use]
    pub fn etcd_downgrade(&self) -> Option<&str> {
        self.downgrade_target
            .as_deref()
            .filter(|it| self.is_mixed && Dialect::of_release(it).is_ok())
    }

    /// Makes an imported or an empty state that of a mixed cluster.
    pub fn begin_mixed(&mut self) {
        (self.is_mixed, self.format_level) = (true, MIXED_FORMAT_LEVEL);
        (self.rolling_hash, self.mvcc.keeps_bump) = (RollingHash::UNSEEDED, true);
        self.members.version = derived_version(&self.members);
    }

    /// Called after the entry that ends the mixed mode. It clears the cluster version and any
    /// downgrade, and the leader then sets the version anew.
    pub(super) fn end_mixed(&mut self) {
        (self.is_mixed, self.mvcc.keeps_bump) = (false, false);
        (self.cluster_version, self.downgrade_target) = (String::new(), None);
        self.members.version = self.applied.0.max(derived_version(&self.members) + 1);
    }

    /// The command that has the effect which `entry` has in etcd, on this state (X2).
    ///
    /// # Errors
    /// This state cannot hold that effect. The caller must stop (X4).
    pub(super) fn resolve_etcd(
        &mut self,
        principal: &Principal,
        entry: EtcdEntry,
    ) -> Result<(Command, Rules), String> {
        let marked = entry.dialect;
        let mut command = self.translate(principal, entry)?;
        let dialect = match self.is_mixed {
            true => marked.unwrap_or_else(|| Dialect::of_cluster(&self.cluster_version)),
            false => Dialect::default(),
        };
        let checked = self.check_as_bystander(dialect, principal, &mut command);
        Ok((command, Rules::Etcd(checked)))
    }

    fn translate(&mut self, principal: &Principal, entry: EtcdEntry) -> Result<Command, String> {
        // A member that joins gets the log from its first entry, if the leader has it.
        if self.applied.0 == 0 {
            self.begin_mixed();
        }
        let mut command = entry.command;
        if let Some(problem) = &entry.problem
            && self.authorize(principal, &command).is_ok()
        {
            return Err(format!("etcd has changed its users or roles, but {problem}"));
        }
        if let Command::Auth(AuthChange::UserChangePassword { user, .. }) = &command
            && entry.has_invalid_hash
            && self.auth.user(user).is_some_and(|user| user.password_hash().is_some())
        {
            return Ok(Command::placeholder());
        }
        if !self.is_mixed {
            return Ok(command);
        }
        match &mut command {
            Command::LeaseGrant(grant) => {
                grant.ttl = effective_ttl_s(grant.ttl, self.config.min_lease_ttl_s.max(1));
            }
            // etcd does not check at which auth revision the password was verified, so its logins
            // count as current.
            Command::Auth(AuthChange::Authenticate { revision: revision @ 0, .. }) => {
                *revision = self.auth.revision();
            }
            Command::Auth(AuthChange::RoleGrantPermission { role, permission }) => {
                self.widen_grant(role, permission);
            }
            Command::MemberChange(change) => return self.resolve_change(change, &entry.name),
            _ => {}
        }
        validate::stored(&command).map(|()| command)
    }

    fn resolve_change(&self, change: &MemberChange, name: &str) -> Result<Command, String> {
        let mut members = self.members.clone();
        let is_made = members::make(&mut members, change, name, self.config.max_learners)?;
        Ok(match self.members.check_change(change) {
            Ok(()) if !is_made => Command::Refused(Reason::TooManyLearners),
            Ok(()) if !name.is_empty() => Command::MemberList(members),
            _ => Command::MemberChange(change.clone()),
        })
    }
}

/// The version of a mixed cluster's member list. Members that were converted at different entries
/// agree on it, and it grows with every change that Raft cares about.
pub(crate) fn derived_version(members: &Members) -> u64 {
    (members.len() + members.voters().count() + 3 * members.removed().len()) as u64
}
