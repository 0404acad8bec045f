//! Distributed tracing: a span for each sampled call, with its stages as children.
//!
//! ```text
//! shard:    headers ─► Tracer::sample ─► Sample::finish ─► bounded queue
//! exporter: bounded queue ─► spans ─► collector (OTLP over gRPC)
//! ```
//! A shard never waits for the exporter. What does not fit into the queue is dropped and counted.

mod collector;
mod exporter;
mod limits;
mod parent;
mod record;
mod sampler;
mod spans;

pub use exporter::{COUNTS, Exporter};
pub use record::{Outcome, shortened};
pub use sampler::{Sample, Tracer};
