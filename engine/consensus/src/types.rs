//! The inputs and outputs of a Raft step, as plain data.

use bytes::Bytes;

use crate::message::Message;

/// The fixed parameters of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's Raft id. Never 0.
    pub id: u64,
    /// The minimum election timeout in ticks. The actual one is random, below twice this value.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Enables Pre-Vote: a candidate polls the voters before it increments its term.
    pub pre_vote: bool,
    /// Whether this member takes part in the shortcuts, which save a round trip for reads and
    /// commits (CN10). If not, it offers none as a leader, and as a follower it makes its leader
    /// offer none.
    pub has_shortcuts: bool,
    /// Seeds the randomized election timeouts, and tells this process's `ReadIndex` requests from
    /// those of earlier ones. It must differ at every start.
    pub seed: u64,
}

/// The state that a member recovers from its WAL and checkpoint at startup.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The (index, term) that `entries` follow. Everything up to this index is applied.
    pub base: (u64, u64),
    /// The last stored hard state. A commit index beyond the last entry is clamped to it, because
    /// the commit index and the entries it covers are written in different batches.
    pub hard_state: HardState,
    /// The entries after the base, without a gap.
    pub entries: Vec<Entry>,
    /// The newest membership that is known to be committed.
    pub membership: Membership,
    /// The entries up to the base that can still be read from the WAL.
    pub history: Option<WalTerms>,
    /// What this member may have lost.
    pub loss: Loss,
    /// The highest (term, index) that the log can have reached, if it may have lost its end. With
    /// `Loss::None`, this only restricts the member's vote.
    pub lost_up_to: Option<(u64, u64)>,
}

/// The terms of applied entries that are only in the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalTerms {
    /// The (index, term) that the oldest readable entry follows.
    pub oldest: (u64, u64),
    /// The first index and the term of each run of entries with the same term, ascending.
    pub terms: Vec<(u64, u64)>,
}

/// What a member may have lost of the state that it acknowledged to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loss {
    /// Nothing.
    #[default]
    None,
    /// The end of the member's log.
    Entries,
    /// The member's term and vote, in addition to log entries.
    Everything,
}

/// What a member regularly tells all its peers, whether or not there is a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Identifies the sender's process: its `Config::seed`.
    pub run: u64,
    /// The sender's current term.
    pub term: u64,
    /// The (term, index) of the sender's last entry, in the order in which Raft compares logs.
    pub log_end: (u64, u64),
    /// Whether the sender has lost state and not caught up yet.
    pub is_recovering: bool,
    /// Whether the sender's log ends before the entry that established the current membership.
    pub lacks_members: bool,
}

/// What a follower needs that is not in the leader's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The entries from this index on, from the WAL, through `Inputs::fetched`.
    Entries(u64),
    /// A snapshot.
    Snapshot,
}

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The member voted for in that term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed. Only a hint after a restart.
    pub commit: u64,
}

/// The type of an entry's payload. The discriminant is stored in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A state machine command. An empty one is the no-op entry of a new leader.
    Command = 0,
    /// A command that changes the membership. The log holds at most one that is not applied.
    Membership = 2,
}

impl EntryKind {
    /// Decodes the stored byte; `None` if the kind is unknown.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<EntryKind> {
        match byte {
            0 => Some(EntryKind::Command),
            2 => Some(EntryKind::Membership),
            _ => None,
        }
    }

    /// Encodes the kind for the WAL.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        match self {
            EntryKind::Command => 0,
            EntryKind::Membership => 2,
        }
    }
}

/// One entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position in the log, starting at 1.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// How to interpret `data`.
    pub kind: EntryKind,
    /// The payload. Clones share it.
    pub data: Bytes,
}

/// The voters and learners of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Voter ids, ascending.
    pub voters: Vec<u64>,
    /// Learner ids, ascending.
    pub learners: Vec<u64>,
}

impl Membership {
    /// A membership with these voters and no learners.
    #[must_use]
    pub fn of_voters(voters: &[u64]) -> Membership {
        Membership { voters: voters.to_vec(), learners: Vec::new() }
    }

    /// Whether `id` is the only voter. There may be learners.
    #[must_use]
    pub fn is_sole_voter(&self, id: u64) -> bool {
        self.voters == [id]
    }

    /// Whether `id` is the only member, with no learners either.
    #[must_use]
    pub fn is_alone(&self, id: u64) -> bool {
        self.is_sole_voter(id) && self.learners.is_empty()
    }

    /// Whether `id` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    /// The number of voters that form a majority.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// Everything that happened since the last step.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The number of clock ticks that have elapsed.
    pub ticks: u32,
    /// Messages received from peers. They are untrusted: an inconsistent one is dropped.
    pub messages: Vec<Message>,
    /// Consecutive entries that were read from the WAL for a `Need::Entries`.
    pub fetched: Vec<Entry>,
    /// Commands to append. Either all are accepted, in order, or none.
    pub proposals: Vec<Bytes>,
    /// A command that changes the membership, to append after `proposals`. It may add, remove or
    /// promote one member.
    pub change: Option<Bytes>,
    /// All steps up to this `Effects::number` are durable.
    pub persisted: Option<u64>,
    /// Every entry up to this index is applied.
    pub applied: Option<u64>,
    /// The ids of new reads that need a read index, ascending.
    pub reads: Vec<u64>,
    /// Reads with ids up to this one have expired and no longer need a read index.
    pub reads_expired_up_to: u64,
    /// Starts an election, with a Pre-Vote round, without waiting for the timeout.
    pub campaign: bool,
}

/// Messages that may be sent only after a WAL write is durable (CN2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeferredMessages {
    /// The `Effects::number` that must be durable first.
    pub after: u64,
    /// The messages, in sending order.
    pub messages: Vec<Message>,
}

/// The work that a step leaves to the caller.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    /// Identifies this step for `Inputs::persisted`. Numbers ascend.
    pub number: u64,
    /// Entries to append. An index that already exists replaces the log from there on.
    pub append: Vec<Entry>,
    /// The hard state, if it changed. A change of only the commit index needs no write of its own.
    pub hard_state: Option<HardState>,
    /// Whether the caller must make this step durable and report it in `Inputs::persisted`.
    pub must_write: bool,
    /// The (index, term) of a snapshot to install before the other effects of this step.
    pub restore: Option<(u64, u64)>,
    /// Messages to send immediately.
    pub send: Vec<Message>,
    /// Messages to send once a given step is durable.
    pub send_after_durable: DeferredMessages,
    /// Entries to apply, in index order, each exactly once.
    pub committed: Vec<Entry>,
    /// (read id, read index) pairs. A read may be served once its index is applied.
    pub read_ready: Vec<(u64, u64)>,
    /// The log index of this step's first proposal. `None` if there were no proposals or they were
    /// dropped because this member is not the leader.
    pub proposed: Option<u64>,
    /// The log index of `Inputs::change`, if it was appended.
    pub change_proposed: Option<u64>,
    /// Whether the caller must step again, even without new inputs.
    pub more: bool,
}

/// A member's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a Pre-Vote round, without incrementing its term.
    PreCandidate,
    /// Has incremented its term and requests votes.
    Candidate,
    /// Accepts proposals and replicates them.
    Leader,
}

/// A point-in-time view of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader's Raft id; 0 if unknown.
    pub leader: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The last index of the Raft log.
    pub last: u64,
    /// The last index that is durable on this member.
    pub persisted: u64,
    /// Whether an entry of the current term is committed.
    pub commit_in_term: bool,
}
