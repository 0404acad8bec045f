//! Splits the latency of a unary call into stages, to show where a slow call has spent its time.
//!
//! The stages do not overlap. They run from the socket read that completes the request to the
//! socket write that completes the response:
//!
//! ```text
//! write: received ─queue─► proposed ─wal─► durable ─replication─► committed
//!                 ─apply─► published ─send─► written
//! read:  received ─queue─► started ─read_index─► indexed ─execute─► executed ─send─► written
//! other: received ─execute─► responded ─send─► written
//! ```
//!
//! A call that ends early has its remaining time in the stage in which it was waiting. If a call of
//! the third kind waits for the cluster, a [`Wait`] moves that time out of `execute`.
//!
//! The connection takes the first and the last timestamp, and the handler reports those between
//! them as [`Marks`]. All shards read the same monotonic clock, so their timestamps can be
//! compared.

use std::cell::Cell;
use std::time::Duration;

use ringbolt_engine::replica::WriteTimes;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::Method;

use super::subject::Subject;
use crate::codec::grpc::Code;

/// The stages of a write, in order.
pub const WRITE_STAGES: [&str; 5] = ["queue", "wal", "replication", "apply", "send"];
/// The stages of a `Range` or a read-only `Txn`, in order.
pub const READ_STAGES: [&str; 4] = ["queue", "read_index", "execute", "send"];
/// The stages of a call whose handler has reported no [`Marks`], in order.
const OTHER_STAGES: [&str; 2] = ["execute", "send"];
/// The stages of another call that has waited for the cluster, in order.
const WAITED_STAGES: [&str; 4] = ["read_index", "replication", "execute", "send"];

/// A placeholder for a timestamp that was not taken. Its stage then ends when the response begins.
pub(super) const UNTIL_RESPONSE: MonoTime = WriteTimes::NOT_REACHED;

/// The stage boundaries that a handler reports. They may cross shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Marks {
    /// The call is neither a read nor a write, or it was refused without a wait.
    #[default]
    None,
    /// A write.
    Write(WriteTimes),
    /// A read.
    Read {
        /// When the handler had decoded the request.
        started: MonoTime,
        /// When the local state was recent enough to serve it.
        indexed: MonoTime,
        /// When the result had been read from the store.
        executed: MonoTime,
    },
    /// Another call, which may wait several times and in any order.
    Waited {
        /// The sum of its waits for a recent state.
        read_index: Duration,
        /// The sum of its waits for the results of its proposals.
        replication: Duration,
    },
}

/// What a [`Wait`] is for.
#[derive(Clone, Copy)]
pub enum Awaited {
    /// A state that has all acknowledged writes, or an answer from the leader.
    ReadIndex,
    /// The result of a proposal.
    Replication,
}

/// Adds the time until it is dropped to a call's [`Marks::Waited`]. It leaves the marks of a read
/// or a write as they are.
pub struct Wait<'a> {
    marks: &'a Cell<Marks>,
    io: &'a Io,
    awaited: Awaited,
    since: MonoTime,
}

impl<'a> Wait<'a> {
    /// Begins a wait of the call that has these `marks`.
    #[must_use]
    pub fn begin(marks: &'a Cell<Marks>, io: &'a Io, awaited: Awaited) -> Wait<'a> {
        Wait { marks, io, awaited, since: io.now() }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let (mut read_index, mut replication) = match self.marks.get() {
            Marks::None => (Duration::ZERO, Duration::ZERO),
            Marks::Waited { read_index, replication } => (read_index, replication),
            Marks::Write(_) | Marks::Read { .. } => return,
        };
        let time = self.io.now().since(self.since);
        match self.awaited {
            Awaited::ReadIndex => read_index += time,
            Awaited::Replication => replication += time,
        }
        self.marks.set(Marks::Waited { read_index, replication });
    }
}

/// What is known about a unary call once it has closed.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The method called.
    pub method: &'static Method,
    /// The final status code.
    pub code: Code,
    /// When the request headers arrived.
    pub opened: MonoTime,
    /// When the socket read that completed the request returned.
    pub received: MonoTime,
    /// The handler's stage boundaries.
    pub marks: Marks,
    /// When the response began, or the call closed without one.
    pub responded: MonoTime,
    /// Who has asked for what.
    pub subject: Subject,
}

/// Where the response of a unary call has ended up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The socket has taken its last byte.
    Written,
    /// The stream or the connection closed before that.
    Abandoned,
    /// The call was made in process, and its caller has the response.
    InProcess,
}

impl Timing {
    /// Passes the index and the nanoseconds of each stage to `visit`, for a call that finished at
    /// `end`. They add up to [`Timing::total`].
    #[inline]
    pub fn for_each_stage(&self, end: MonoTime, visit: impl FnMut(usize, u64)) {
        match self.marks {
            Marks::None => self.split([UNTIL_RESPONSE], end, visit),
            Marks::Write(WriteTimes { proposed, durable, committed, published }) => {
                self.split([proposed, durable, committed, published], end, visit);
            }
            Marks::Read { started, indexed, executed } => {
                self.split([started, indexed, executed], end, visit);
            }
            Marks::Waited { read_index, replication } => {
                let indexed = self.received + read_index;
                self.split([indexed, indexed + replication, UNTIL_RESPONSE], end, visit);
            }
        }
    }

    /// The names of the stages, by the indexes of [`Timing::for_each_stage`].
    #[must_use]
    pub fn stage_names(&self) -> &'static [&'static str] {
        match self.marks {
            Marks::None => &OTHER_STAGES,
            Marks::Write(_) => &WRITE_STAGES,
            Marks::Read { .. } => &READ_STAGES,
            Marks::Waited { .. } => &WAITED_STAGES,
        }
    }

    /// The time from the complete request until `end`; zero if it never was complete.
    #[must_use]
    pub fn total(&self, end: MonoTime) -> Duration {
        end.since(self.received)
    }

    #[inline]
    fn split<const N: usize>(
        &self,
        boundaries: [MonoTime; N],
        end: MonoTime,
        mut visit: impl FnMut(usize, u64),
    ) {
        let mut start = self.received;
        for (index, boundary) in boundaries.into_iter().enumerate() {
            let boundary = boundary.min(self.responded).max(start);
            visit(index, boundary.0 - start.0);
            start = boundary;
        }
        visit(N, end.0.saturating_sub(start.0));
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::method::{METHODS, Name};

    use super::*;

    /// The stages of a call whose response began at 70 and was written at 100.
    fn stages(received: MonoTime, marks: Marks) -> Vec<(&'static str, u64)> {
        let (method, end) = (&METHODS[Name::Txn as usize], MonoTime(100));
        let (opened, responded) = (MonoTime(1), MonoTime(70));
        let timing = Timing {
            method,
            code: Code::Ok,
            opened,
            received,
            marks,
            responded,
            subject: Subject::default(),
        };
        let mut all = Vec::new();
        timing.for_each_stage(end, |index, ns| all.push((timing.stage_names()[index], ns)));
        let sum = all.iter().map(|(_, ns)| ns).sum();
        assert_eq!(Duration::from_nanos(sum), timing.total(end));
        all
    }

    #[test]
    fn the_stages_add_up_to_the_total() {
        let [received, proposed, durable, committed, published] =
            [10, 11, 31, 61, 65].map(MonoTime);
        let write = Marks::Write(WriteTimes { proposed, durable, committed, published });
        let expected = [("queue", 1), ("wal", 20), ("replication", 30), ("apply", 4), ("send", 35)];
        assert_eq!(stages(received, write), expected);
        let read = Marks::Read { started: proposed, indexed: durable, executed: UNTIL_RESPONSE };
        let expected = [("queue", 1), ("read_index", 20), ("execute", 39), ("send", 30)];
        assert_eq!(stages(received, read), expected);
        assert_eq!(stages(received, Marks::None), [("execute", 60), ("send", 30)]);
    }

    #[test]
    fn a_call_that_ends_early_keeps_its_time_in_the_stage_that_it_has_reached() {
        let longest = |marks| stages(MonoTime(10), marks).into_iter().max_by_key(|it| it.1);
        assert_eq!(longest(Marks::Write(WriteTimes::QUEUED)), Some(("queue", 60)));
        // The client has left at 70, and the write was applied much later.
        let [proposed, durable, committed, published] = [11, 12, 900, 901].map(MonoTime);
        let late = WriteTimes { proposed, durable, committed, published };
        assert_eq!(longest(Marks::Write(late)), Some(("replication", 58)));
        let [read_index, replication] = [5, 900].map(Duration::from_nanos);
        assert_eq!(longest(Marks::Waited { read_index, replication }), Some(("replication", 55)));
    }

    #[test]
    fn a_request_that_never_was_complete_has_empty_stages() {
        assert_eq!(stages(UNTIL_RESPONSE, Marks::None), [("execute", 0), ("send", 0)]);
    }
}
