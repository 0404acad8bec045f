//! Runs the conversion of etcd's data directory on a thread of its own, and meanwhile holds the
//! server's ports.
//!
//! Binding first refuses a wrong address before any file is changed, and keeps out an etcd with the
//! same flags.

use std::sync::Arc;

use ringbolt_io::error_text;

use super::bind::Binder;
use super::limits::{CONVERSION_LOG_INTERVAL, CONVERSION_POLL_INTERVAL, START_EXTENSION};
use super::{held_ports, signals};
use crate::config::Config;
use crate::disk::convert::{Conversion, Progress};
use crate::log;
use crate::net::handshake::Handshakes;
use crate::net::tls::Tls;
use crate::process::fatal::{FatalError, Kind};

/// Converts the directory. The ports are free again on return.
///
/// # Errors
/// A port cannot be bound, or the conversion was refused or failed.
pub fn run(
    conversion: Conversion,
    config: &Config,
    binder: &Binder,
    tls: &Arc<Tls>,
    handshakes: &Arc<Handshakes>,
) -> Result<(), FatalError> {
    let (settings, tls) = (config.clone(), tls.clone());
    held_ports::during(config, binder, handshakes, |io| async move {
        let progress = Progress::default();
        let reported = progress.clone();
        let worker = std::thread::Builder::new()
            .name("convert".to_owned())
            .spawn(move || conversion.run(&settings, &tls, &reported))
            .map_err(|error| Kind::Resources.failed(format!("convert: {}", error_text(&error))))?;
        let mut logged = io.now();
        signals::extend_start(START_EXTENSION);
        while !worker.is_finished() {
            io.sleep(CONVERSION_POLL_INTERVAL).await;
            if io.now().since(logged) >= CONVERSION_LOG_INTERVAL {
                logged = io.now();
                log::notable("converting etcd's data directory", progress.fields());
                signals::extend_start(START_EXTENSION);
            }
        }
        // Extend systemd's timeout once more, because the converted store has yet to be loaded.
        signals::extend_start(START_EXTENSION);
        let outcome = worker.join().map_err(|_| FatalError::Panic)?;
        outcome.map_err(|error| Kind::Convert.failed(error).into())
    })?
}
