//! Starts distributed tracing.

use std::io;
use std::sync::Arc;

use crate::config::Config;
use crate::log;
use crate::trace::{Exporter, Tracer};

/// Returns the exporter and a tracer for each keyspace, or neither if tracing is off.
pub fn start(config: &Config) -> io::Result<(Option<Exporter>, Vec<Arc<Tracer>>)> {
    let Some(trace) = &config.trace else { return Ok((None, Vec::new())) };
    let exporter = Exporter::start(trace)?;
    let names = config.keyspaces.iter().map(|keyspace| &keyspace.name);
    let tracers = names.map(|name| Tracer::new(&exporter, name, trace.rate)).collect();
    let address = trace.collector.to_string();
    let fields = vec![("address", address.into()), ("sampling-rate", trace.rate.into())];
    log::info("distributed tracing setup enabled", fields);
    Ok((Some(exporter), tracers))
}
