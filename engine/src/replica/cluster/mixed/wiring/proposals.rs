//! Proposals in a mixed cluster: this member's in etcd's format, and those of etcd's members.

use bytes::Bytes;

use crate::error::Reason;
use crate::replica::Replica;
use crate::replica::proposals::{Proposal, Source};
use crate::replica::turn::Core;
use crate::state::{Command, Envelope, MemberChange, etcd};
use crate::types::MemberId;

impl Replica {
    /// Gives a proposal of this member the encoding that the cluster takes now.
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

    /// Queues what an etcd member proposes. Nothing tells it of a refusal, so its client times out.
    pub(super) fn receive_etcd_proposals(&self, core: &Core, from: MemberId, entries: Vec<Bytes>) {
        let queued = self.io.now();
        for entry in entries {
            // One with an envelope began at a Ringbolt member, and cannot be forwarded as ours.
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

    /// The leader logs etcd's invalid changes too, because that is how their proposer learns the
    /// error. It keeps back only those that etcd would make and this member cannot.
    pub(in crate::replica) fn check_etcd_change(
        &self,
        change: &MemberChange,
    ) -> Result<(), Reason> {
        match self.members().check_change(change) {
            Err(reason @ (Reason::Unhealthy | Reason::NotEnoughStartedMembers)) => Err(reason),
            _ => Ok(()),
        }
    }
}
