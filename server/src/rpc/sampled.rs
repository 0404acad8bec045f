//! Reports a finished call to the tracer, which exports it as a span, if the call was sampled.

use std::ops::Range;

use ringbolt_io::MonoTime;
use ringbolt_proto::method::Method;

use super::ClientInfo;
use super::subject::Subject;
use super::timing::{Delivery, Marks, Timing, UNTIL_RESPONSE};
use crate::codec::grpc::Code;
use crate::trace::{Outcome, Sample, shortened};

/// Reports a unary call that has finished at `end`, with its stages.
#[cold]
pub(super) fn finish_unary(
    sample: &Sample,
    timing: &Timing,
    client: &ClientInfo,
    end: MonoTime,
    delivery: Delivery,
) {
    let (mut stages, mut start) = (Vec::new(), timing.received);
    // A call that has failed without reporting timestamps (`Marks`) gets no stages, because it is
    // not known where it waited.
    if start != UNTIL_RESPONSE && (timing.marks != Marks::None || timing.code == Code::Ok) {
        timing.for_each_stage(end, |index, ns| {
            stages.push((timing.stage_names()[index], start, MonoTime(start.0 + ns)));
            start.0 += ns;
        });
    }
    let subject = &timing.subject;
    sample.finish(Outcome {
        stages,
        sizes: Some((subject.request_bytes, subject.response_bytes)),
        is_abandoned: delivery == Delivery::Abandoned,
        ..outcome(sample, subject, client, timing.method, timing.code, timing.opened..end)
    });
}

/// Reports a stream, or a call that was rejected before it was opened.
#[cold]
pub(super) fn finish_without_stages(
    subject: &Subject,
    client: &ClientInfo,
    method: &'static Method,
    code: Code,
    time: Range<MonoTime>,
) {
    if let Some(sample) = &subject.sample {
        sample.finish(outcome(sample, subject, client, method, code, time));
    }
}

fn outcome(
    sample: &Sample,
    subject: &Subject,
    client: &ClientInfo,
    method: &'static Method,
    code: Code,
    Range { start, end }: Range<MonoTime>,
) -> Outcome {
    let (key, range_end) = subject.keys(method.name);
    Outcome {
        method,
        code,
        message: sample.message.clone(),
        start,
        end,
        stages: Vec::new(),
        client: shortened(client.host()),
        user: shortened(client.user_or_name(subject.user.as_deref()).unwrap_or_default()),
        keys: (key.to_vec(), range_end.to_vec()),
        sizes: None,
        is_abandoned: false,
    }
}
