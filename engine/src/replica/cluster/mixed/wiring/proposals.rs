//! Handles the proposals of a mixed cluster.
//!
//! etcd must be able to apply every entry, so this member's proposals are encoded in etcd's format.
//! The proposals of etcd's members are checked and queued like those that a follower forwards. This
//! module also carries out what `alarm` decides when memory is short.

use bytes::Bytes;

use crate::error::Reason;
use crate::replica::Replica;
use crate::replica::cluster::mixed::alarm::{MORE_MEMORY, Reaction};
use crate::replica::proposals::{Proposal, Source};
use crate::replica::turn::Core;
use crate::state::{Command, Envelope, etcd};
use crate::store::memory_limit::{MemoryGuard, Shortage};
use crate::types::MemberId;

impl Replica {
    /// Encodes a proposal of this member in etcd's format, if the cluster is mixed.
    ///
    /// # Errors
    /// The cluster is mixed, and etcd has no such command or must not get it.
    #[inline]
    pub(in crate::replica) fn adapt(&self, waiting: &mut Proposal) -> Result<(), Reason> {
        if self.is_mixed() { self.encode_for_etcd(waiting) } else { Ok(()) }
    }

    #[cold]
    fn encode_for_etcd(&self, waiting: &mut Proposal) -> Result<(), Reason> {
        if waiting.command == Command::Finish {
            return Ok(());
        }
        let caller = waiting.principal.clone();
        let envelope = self.envelope(self.state.borrow().admit_for_etcd(caller, &waiting.command)?);
        let encoded = etcd::encode(&waiting.command, &envelope, &self.members())?;
        waiting.encoded = match self.cluster.network.etcd.dialect() {
            Some(dialect) => dialect.mark_decoded(encoded, &envelope.principal, &waiting.command),
            None => encoded,
        };
        (waiting.bytes, waiting.request) = (waiting.encoded.len(), envelope.request);
        self.cluster.mixed.window.spend(&waiting.command, waiting.bytes);
        Ok(())
    }

    /// Queues what an etcd member proposes. There is no way to tell it of a refusal, so its client
    /// then times out.
    pub(super) fn receive_etcd_proposals(&self, core: &Core, from: MemberId, entries: Vec<Bytes>) {
        let queued = self.io.now();
        for entry in entries {
            // An entry with an envelope began at a Ringbolt member. A follower drops it, because it
            // cannot be forwarded as this member's own.
            let (envelope, encoded) = match Envelope::of(&entry) {
                Some(_) if !core.node.is_leader() => continue,
                Some(envelope) => (envelope, entry),
                None => {
                    let envelope = self.envelope(crate::auth::Principal::Server);
                    (envelope.clone(), etcd::with_envelope(&entry, &envelope))
                }
            };
            let Ok(command) = self.admit_forwarded(core, &encoded) else { continue };
            let is_own = envelope.run == self.run;
            let source = if is_own { Source::Etcd } else { Source::Peer(from) };
            let deadline = queued + self.config.request_timeout();
            let waiting =
                Proposal { deadline, ..Proposal::new(command, envelope, encoded, queued) };
            self.proposals.borrow_mut().push_from(source, waiting);
        }
    }

    /// Deals with a shortage of memory that needs no alarm. Returns false if it needs one.
    pub(in crate::replica) fn contain_memory(
        &self,
        memory: &MemoryGuard,
        shortage: Shortage,
    ) -> bool {
        let cluster = &self.cluster;
        let is_exhausted = || shortage == Shortage::Stores && memory.is_exhausted_with(0);
        match cluster.mixed.alarm.react(&self.roster(), is_exhausted) {
            Reaction::Raise => return false,
            Reaction::Stop => self.lifecycle.fail(format!(
                "the store has outgrown this member's memory; the others go on; {MORE_MEMORY}"
            )),
            Reaction::Warn if cluster.network.should_warn("short of memory") => tracing::warn!(
                "stored-bytes" = self.state.borrow().stored_bytes(),
                advice = format!("delete keys and compact, {MORE_MEMORY}"),
                "this member is short of memory, and refuses its own clients' writes"
            ),
            Reaction::Warn | Reaction::AwaitRelease => {}
        }
        true
    }

    /// Clears an alarm that this member holds, once the others can go on without it.
    pub(super) fn release_alarm(&self) {
        let own_alarm = &self.cluster.mixed.alarm;
        if !own_alarm.is_held() || self.proposals.borrow().has_alarm() {
            return;
        }
        if own_alarm.release(&self.roster(), self.space_alarm.is_raised(&self.state.borrow())) {
            tracing::info!(
                "clearing this member's NOSPACE alarm, because the others have a quorum"
            );
            let command = self.space_alarm.clear();
            let _repeated_at_the_next_tick = self.submit_internal(command, Source::Member);
        }
    }
}
