//! `ringbolt-admin finish`: ends a move from etcd that was made one member at a time.

use ringbolt_connect::flags::ConnectionOptions;

use crate::cli::print;
use crate::client::Member;

/// Asks the members in turn, until one of them gives an answer for the cluster.
///
/// # Errors
/// A member runs etcd, is down or has other keys, or none can be asked.
pub fn run(connection: ConnectionOptions) -> Result<(), String> {
    let was_mixed = crate::runtime()?.block_on(async {
        let mut errors = Vec::new();
        for member in Member::list(connection)? {
            match member.finish().await {
                Ok(response) => return Ok(response.was_mixed),
                Err(error) => errors.push(error.to_string()),
            }
        }
        Err(errors.join("; "))
    })?;
    print(if was_mixed {
        "The move is finished, and etcd can no longer be a member. Take a backup now.\n"
    } else {
        "Nothing to finish: etcd cannot be a member of this cluster.\n"
    })
}
