//! What happens to one key, by its two versions and the flags.

use ringbolt_proto::mvccpb::KeyValue;

use super::kubernetes::{EVENTS, LEASES};
use super::scope::Scope;

/// The flags that decide which keys are written. By default those are the missing ones.
#[derive(clap::Args, Clone, Copy)]
pub struct Policy {
    /// Also reset the keys that have changed since the revision or time to go back to
    #[arg(long)]
    pub overwrite: bool,
    /// Also delete the keys that did not exist at the revision or time to go back to
    #[arg(long)]
    pub delete_new: bool,
    /// Also write and delete keys with a lease, such as the registrations of services. That can
    /// give a lock back to its old holder
    #[arg(long, conflicts_with = "skip_leased")]
    pub include_leased: bool,
    /// Leave out all keys with a lease, even Kubernetes' events and those named with --key
    #[arg(long)]
    pub skip_leased: bool,
}

/// What happens to a key. Only the first three are writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Reset,
    Delete,
    Same,
    KeepChanged,
    KeepNew,
    KeepLeased,
    LeaseGone,
    SkipLeased,
    Lock,
}

/// A key at one revision; `None` if it is missing.
pub type Version<'a> = Option<&'a KeyValue>;

impl Action {
    pub const ALL: [Action; 10] = {
        use Action::{
            Create, Delete, KeepChanged, KeepLeased, KeepNew, LeaseGone, Lock, Reset, Same,
            SkipLeased,
        };
        [Create, Reset, Delete, Same, KeepChanged, KeepNew, KeepLeased, LeaseGone, SkipLeased, Lock]
    };

    /// Whether `--apply` changes the key.
    pub fn is_write(self) -> bool {
        matches!(self, Action::Create | Action::Reset | Action::Delete)
    }

    /// The word for it in the plan.
    pub fn name(self) -> &'static str {
        [
            "create",
            "reset",
            "delete",
            "same",
            "keep-changed",
            "keep-new",
            "keep-leased",
            "lease-gone",
            "skip-leased",
            "lock",
        ][self as usize]
    }

    /// Why keys stay although they differ, and the flag that would change that. The text continues
    /// a clause such as "Kept 2 keys".
    pub fn reason(self, is_undo: bool) -> Option<&'static str> {
        Some(match self {
            Action::Create | Action::Reset | Action::Delete | Action::Same => return None,
            Action::KeepChanged if is_undo => "that another client changed or deleted",
            Action::KeepNew if is_undo => "that another client created",
            Action::KeepChanged => "that changed since then; to reset such keys, add --overwrite",
            Action::KeepNew => "that did not exist then; to delete such keys, add --delete-new",
            Action::KeepLeased => {
                "with a lease, which may be a lock; to revert such keys, name them with --key or \
                 add --include-leased"
            }
            Action::LeaseGone => "whose old lease has ended; only their clients can write them",
            Action::SkipLeased => "with a lease; to revert such keys, leave out --skip-leased",
            Action::Lock => "of locks and elections, which are never written",
        })
    }
}

impl Policy {
    /// Writes every key that differs.
    pub const ALL: Policy =
        Policy { overwrite: true, delete_new: true, include_leased: true, skip_leased: false };

    /// How `live` becomes `wanted`, or why it does not.
    pub fn action(self, scope: &Scope, wanted: Version<'_>, live: Version<'_>) -> Action {
        let versions = || wanted.into_iter().chain(live);
        let action = match (wanted, live) {
            (None, None) => Action::Same,
            (Some(a), Some(b)) if (&a.value, a.lease) == (&b.value, b.lease) => Action::Same,
            // Never write a lock's key. A restored one would block all other clients, and deleting
            // one would give the lock two holders.
            _ if versions().any(is_lock) => Action::Lock,
            _ if self.skip_leased && versions().any(|kv| kv.lease != 0) => Action::SkipLeased,
            (Some(_), None) => Action::Create,
            (Some(_), Some(_)) if self.overwrite => Action::Reset,
            (Some(_), Some(_)) => Action::KeepChanged,
            (None, Some(_)) if self.delete_new => Action::Delete,
            (None, Some(_)) => Action::KeepNew,
        };
        // Kubernetes keeps its locks in Lease objects. A missing one may come back, because its
        // old claim runs out by itself.
        let is_held = |kv: &KeyValue| {
            scope.registry.resource_of(&kv.key) == Some(LEASES) && !scope.has_single_key(&kv.key)
        };
        let may_be_lock =
            || versions().any(|kv| needs_consent(scope, kv)) || live.is_some_and(is_held);
        if action.is_write() && !self.include_leased && may_be_lock() {
            Action::KeepLeased
        } else {
            action
        }
    }
}

/// Whether the key has a lease, and so is written only with `--include-leased`. Its client may use
/// it as a lock, as Patroni does, or may have removed it on purpose. The lease of a Kubernetes
/// event only limits its age.
pub fn needs_consent(scope: &Scope, kv: &KeyValue) -> bool {
    kv.lease != 0
        && scope.registry.resource_of(&kv.key) != Some(EVENTS)
        && !scope.has_single_key(&kv.key)
}

/// Whether the key holds or awaits a lock or an election. These keys end with their lease's id,
/// which Go's client writes in hexadecimal and Node's in decimal.
pub fn is_lock(kv: &KeyValue) -> bool {
    let name = || str::from_utf8(&kv.key[kv.key.iter().rposition(|it| *it == b'/')? + 1..]).ok();
    let ids = [i128::from(kv.lease), i128::from(kv.lease.cast_unsigned())];
    let is_id = |name, radix| i128::from_str_radix(name, radix).is_ok_and(|it| ids.contains(&it));
    kv.lease != 0 && name().is_some_and(|name| is_id(name, 16) || is_id(name, 10))
}
