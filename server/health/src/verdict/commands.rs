//! Points the commands in a next step at the store that was judged.
//!
//! People paste these commands. Without an endpoint, a compaction that is meant for one keyspace or
//! cluster would discard the history of whichever store listens on etcdctl's default port.

use ringbolt_io::shell_word;

use super::Cause;
use crate::view::{Member, View};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// Puts the endpoint before each command, as a variable. The tools would refuse a flag in a shell
/// that has exported that variable.
pub fn aim(cause: &mut Cause, view: &View) {
    let Some(endpoint) = endpoint(cause, view) else { return };
    for command in ["etcdctl ", "ringbolt-admin finish", "ringbolt-admin top"] {
        let aimed = format!("`ETCDCTL_ENDPOINTS={} {command}", shell_word(&endpoint));
        cause.next_step = cause.next_step.replace(&format!("`{command}"), &aimed);
    }
}

/// The endpoint for the commands of `cause`; `None` if they need none.
fn endpoint(cause: &Cause, view: &View) -> Option<String> {
    // A member does not know by which URL its reader can reach it.
    if let Some(own) = view.witness.and_then(|id| view.member(id)) {
        let keyspace = own.metrics.info("ringbolt_keyspace_info", "keyspace")?;
        return (keyspace != "default").then(|| format!("URL_OF_THE_KEYSPACE_{keyspace}"));
    }
    let serving = view.members.iter().filter(|member| member.status.is_some());
    let member: &Member = serving.max_by_key(|it| (cause.is_about(it), it.is_given))?;
    let is_default = member.endpoint.trim_start_matches("http://") == DEFAULT_ENDPOINT;
    (!is_default).then(|| member.endpoint.clone())
}
