//! The shards' side of tracing: decides which calls are sampled, and queues them when they end.

use std::sync::Arc;

use ringbolt_io::Io;

use super::exporter::{Exporter, Queue};
use super::parent::{Parent, SAMPLED, parse_state};
use super::record::{Context, Outcome, Record};
use crate::config::trace::RATE_OF_ALL;

/// Samples the calls of one keyspace. It may cross shards.
#[derive(Debug)]
pub struct Tracer {
    queue: Arc<Queue>,
    keyspace: Arc<str>,
    rate: u64,
}

/// A sampled call that has not ended.
#[derive(Clone, Debug)]
pub struct Sample {
    queue: Arc<Queue>,
    context: Context,
    /// The message of the status with which the call fails.
    pub message: String,
}

impl Tracer {
    /// A tracer that samples `rate` of a million calls without a parent.
    #[must_use]
    pub fn new(exporter: &Exporter, keyspace: &str, rate: u64) -> Arc<Tracer> {
        Arc::new(Tracer { queue: exporter.queue.clone(), keyspace: keyspace.into(), rate })
    }

    /// Decides whether to sample a call. `field` looks up its metadata. As in etcd, a valid
    /// `traceparent` decides by its flag alone, regardless of the rate.
    #[cold]
    pub fn sample<'a>(
        &self,
        io: &Io,
        field: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Option<Box<Sample>> {
        let parent = field("traceparent").and_then(Parent::parse);
        let is_sampled = match parent {
            Some(parent) => parent.flags & SAMPLED != 0,
            None => io.random_u64() % RATE_OF_ALL < self.rate,
        };
        is_sampled.then(|| {
            let state = parent.and(field("tracestate")).and_then(parse_state).unwrap_or_default();
            let (keyspace, clocks) = (self.keyspace.clone(), (io.now(), io.wall()));
            let context = Context { parent, state, keyspace, clocks };
            Box::new(Sample { queue: self.queue.clone(), context, message: String::new() })
        })
    }
}

impl Sample {
    /// Queues the call for its export. This never blocks.
    pub fn finish(&self, outcome: Outcome) {
        self.queue.push(Record { context: self.context.clone(), outcome });
    }
}
