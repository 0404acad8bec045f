//! Replaces a follower's state with a snapshot from the leader.
//!
//! A follower needs a snapshot when the leader no longer has the entries that it lacks. The leader
//! sends it from `catch_up`. The transfer can take minutes and can fail at any point, so the
//! follower builds the new state beside the old one, and exchanges the two in a single turn:
//!
//! | step | where | what happens |
//! |---|---|---|
//! | 1 | `receive` | A task builds the new state, and writes it to a checkpoint file. |
//! | 2 | `Replica::offer_snapshot` | The task leaves both for the next turn, as an [`Offer`]. |
//! | 3 | `Replica::settle_offer` | Raft accepts the snapshot, or has no more use for it. |
//! | 4 | `Replica::install` | The turn appends a checkpoint record, and exchanges the states. |
//! | 5 | `Checkpointer::adopt` | Once the record is durable, the old files may be removed. |
//!
//! Steps 2 to 4 are in `install`. A snapshot from an etcd leader has another first step, in
//! `mixed::reception`, and then takes the same path.
//!
//! The member starts from its old files after a crash, unless the checkpoint record was durable.
//! Raft acknowledges the snapshot only after that, as it does for an entry.
//!
//! The old state serves reads until step 4, so both states are in memory for a while. They share
//! the values that they have in common. If they still do not fit, `unload` first frees the old
//! state's keys. If the two checkpoint files do not fit on the disk, `disk_room` first deletes the
//! old one, and a crash before step 5 then counts as the loss of this member's log.

pub(super) mod disk_room;
mod install;
mod receive;
pub(super) mod unload;

pub(in crate::replica) use install::Offer;
