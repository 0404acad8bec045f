//! The stages of a unary call from socket to socket: their histograms and the slow-request line.

use std::cell::RefCell;
use std::time::Duration;

use ringbolt_io::MonoTime;

use super::counter::Buckets;
use super::text::{Exposition, float};
use crate::codec::grpc::Code;
use crate::config::notice::Fields;
use crate::config::number::GoDuration;
use crate::log::{self, SlowCall};
use crate::rpc::timing::{Delivery, Marks, READ_STAGES, Timing, WRITE_STAGES};
use crate::rpc::{CallEvent, ClientInfo};

/// The first bucket's upper bound. Each further bound is twice the previous one.
const FIRST_BOUND_NS: u64 = 1000;
/// The last bound is 16.8 s, above the default request timeout.
const BOUNDS_COUNT: usize = 25;
const NANOS_PER_SECOND: f64 = 1e9;

/// `ringbolt_request_stage_duration_seconds`, for one keyspace on one shard.
#[derive(Default)]
pub(super) struct RequestStages {
    /// One histogram per stage, and the total last.
    write: RefCell<[StageHistogram; WRITE_STAGES.len() + 1]>,
    read: RefCell<[StageHistogram; READ_STAGES.len() + 1]>,
}

/// A histogram in integer nanoseconds. Each call makes up to six observations, so unlike
/// `counter::Histogram` it finds the bucket without a search or a floating-point conversion.
#[derive(Clone, Copy, Default)]
struct StageHistogram {
    counts: [u64; BOUNDS_COUNT + 1],
    sum_ns: u128,
}

impl RequestStages {
    /// Counts a read or a write that was completed or abandoned at `end`.
    #[inline]
    pub(super) fn observe(&self, timing: &Timing, end: MonoTime) {
        match timing.marks {
            Marks::None | Marks::Waited { .. } => {}
            Marks::Write(_) => observe(&mut self.write.borrow_mut(), timing, end),
            Marks::Read { .. } => observe(&mut self.read.borrow_mut(), timing, end),
        }
    }

    /// Adds the observations of another shard.
    pub(super) fn merge(&self, other: &RequestStages) {
        let (mut write, mut read) = (self.write.borrow_mut(), self.read.borrow_mut());
        let others = other.write.borrow().into_iter().chain(*other.read.borrow());
        for (own, other) in write.iter_mut().chain(read.iter_mut()).zip(others) {
            own.counts.iter_mut().zip(other.counts).for_each(|(own, other)| *own += other);
            own.sum_ns += other.sum_ns;
        }
    }

    pub(super) fn reset(&self) {
        self.write.take();
        self.read.take();
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let name = "ringbolt_request_stage_duration_seconds";
        let help = "Time from reading a request to writing its response, by stage. The stage named \
                    total is the sum of the others.";
        let bounds: [f64; BOUNDS_COUNT] =
            std::array::from_fn(|index| float(FIRST_BOUND_NS << index) / NANOS_PER_SECOND);
        let (read, write) = (self.read.borrow(), self.write.borrow());
        let kinds = [("read", &READ_STAGES[..], &read[..]), ("write", &WRITE_STAGES, &write[..])];
        for (kind, stages, histograms) in kinds {
            for (stage, histogram) in stages.iter().chain(&["total"]).zip(histograms) {
                #[allow(clippy::cast_precision_loss, reason = "Prometheus values are floats")]
                let sum = histogram.sum_ns as f64 / NANOS_PER_SECOND;
                let buckets = Buckets { bounds: &bounds, counts: histogram.counts.to_vec(), sum };
                out.histogram(name, help, &[("kind", kind), ("stage", stage)], buckets);
            }
        }
    }
}

#[inline]
fn observe<const N: usize>(histograms: &mut [StageHistogram; N], timing: &Timing, end: MonoTime) {
    let mut total_ns = 0;
    timing.for_each_stage(end, |index, ns| {
        histograms[index].observe(ns);
        total_ns += ns;
    });
    histograms[N - 1].observe(total_ns);
}

impl StageHistogram {
    #[inline]
    fn observe(&mut self, ns: u64) {
        // The bounds are inclusive.
        let multiple = ns.saturating_sub(1) / FIRST_BOUND_NS;
        let bucket = (u64::BITS - multiple.leading_zeros()) as usize;
        self.counts[bucket.min(BOUNDS_COUNT)] += 1;
        self.sum_ns += u128::from(ns);
    }
}

/// Logs a unary call that took longer than `slow`: until its response began, as etcd measures it,
/// or from socket to socket.
#[inline]
pub fn warn_if_slow(event: &CallEvent<'_>, slow: Duration) {
    if let CallEvent::Finished { timing, client, at, delivery } = event
        && (timing.responded > timing.opened + slow || *at > timing.received + slow)
    {
        warn(timing, client, *at, *delivery);
    }
}

#[cold]
fn warn(timing: &Timing, client: &ClientInfo, end: MonoTime, delivery: Delivery) {
    let has_failed = timing.code != Code::Ok || delivery == Delivery::Abandoned;
    let call = SlowCall { method: timing.method.method, took: timing.total(end), has_failed };
    if !log::is_human() {
        return log::warn_of_call("request stats", call, || fields(timing, client, end, delivery));
    }
    log::warn_of_call("a request was slow", call, || {
        let took = Duration::from_millis(timing.total(end).as_millis().try_into().unwrap_or(0));
        vec![
            ("method", timing.method.method.into()),
            ("took", GoDuration::from_std(took).to_string().into()),
            ("result", timing.code.name().into()),
            ("client", client.name.as_str().into()),
        ]
    });
}

fn fields(timing: &Timing, client: &ClientInfo, end: MonoTime, delivery: Delivery) -> Fields {
    let text = |time| GoDuration::from_std(time).to_string().into();
    let mut fields = vec![
        ("time spent", text(timing.responded.since(timing.opened))),
        ("response type", timing.method.path.into()),
        ("remote", client.name.as_str().into()),
        ("request size", timing.subject.request_bytes.into()),
        ("response size", timing.subject.response_bytes.into()),
        ("code", timing.code.name().into()),
        ("total", text(timing.total(end))),
    ];
    fields.extend(
        client.user_or_name(timing.subject.user.as_deref()).map(|user| ("user", user.into())),
    );
    let (key, end_key) = timing.subject.keys(timing.method.name);
    let keys =
        [("key", key), ("range end", end_key)].into_iter().filter(|(_, key)| !key.is_empty());
    fields.extend(keys.map(|(name, key)| (name, key.escape_ascii().to_string().into())));
    let mut start = timing.received;
    timing.for_each_stage(end, |index, ns| {
        let (stage, time) = (timing.stage_names()[index], Duration::from_nanos(ns));
        // The line of a failed call leaves out the stages that the call has never reached.
        if timing.code == Code::Ok || index == 0 || start < timing.responded || stage == "send" {
            fields.push((stage, text(time)));
        }
        start = start + time;
    });
    if delivery == Delivery::Abandoned {
        fields.push(("abandoned", true.into()));
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket() {
        let last = FIRST_BOUND_NS << (BOUNDS_COUNT - 1);
        let small = [(0, 0), (1000, 0), (1001, 1), (2000, 1), (2001, 2), (4000, 2), (4001, 3)];
        let large = [(last, BOUNDS_COUNT - 1), (last + 1, BOUNDS_COUNT), (u64::MAX, BOUNDS_COUNT)];
        for (ns, bucket) in small.into_iter().chain(large) {
            let mut histogram = StageHistogram::default();
            histogram.observe(ns);
            assert_eq!(histogram.counts[bucket], 1, "{ns}");
        }
    }
}
