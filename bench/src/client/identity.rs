//! Tells Ringbolt from other servers. Its program and its `Status` can both pass for etcd's.

use super::{Code, Status, Target};
use crate::limits::METRICS_TIME_MAX;

/// What a server has shown itself to be.
pub enum Identity {
    /// Ringbolt, with its release if it tells.
    Ringbolt(Option<String>),
    /// Another server, such as etcd or kine.
    Other,
    /// The server does not answer, or a proxy answers in its place.
    Unknown,
}

impl Identity {
    /// Asks the first endpoint.
    pub fn of(target: &Target) -> Identity {
        let metrics = target.metrics(target.endpoint(0), METRICS_TIME_MAX).unwrap_or_default();
        if metrics.has_prefix("ringbolt_") {
            let build = metrics.numbers("ringbolt_build_info").next();
            return Identity::Ringbolt(build.and_then(|it| it.0.get("version")).map(Into::into));
        } else if metrics.has_prefix("etcd_") {
            return Identity::Other;
        }
        // `/metrics` is on another port. Only Ringbolt has this call, or checks the rights for it.
        let Err(error) = target.top() else { return Identity::Ringbolt(None) };
        match Status::of(&error) {
            Some(status) if status.code == Code::Unimplemented => Identity::Other,
            Some(status) if status.message.starts_with("etcdserver:") => Identity::Ringbolt(None),
            _ => Identity::Unknown,
        }
    }
}
