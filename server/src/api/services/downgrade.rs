//! `Maintenance/Downgrade`: validates, starts and cancels a downgrade by one minor version. The
//! leader then lowers the cluster version to the target, or raises it again.

use ringbolt_engine::state::Command;
use ringbolt_proto::etcdserverpb::downgrade_request::DowngradeAction;
use ringbolt_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};

use super::kv::read_barrier;
use super::{Keyspace, Unary, decode_request};
use crate::codec::grpc::{Code, Status};
use crate::rpc::Call;
use crate::rpc::error;
use crate::rpc::timing::Awaited;

const WRONG_FORMAT: &str = "etcdserver: wrong downgrade target version format";
const INVALID_TARGET: &str = "etcdserver: invalid downgrade target version";
const NO_CLUSTER_VERSION: &str = "etcdserver: cluster version not found during downgrade";
const IN_PROGRESS: &str = "etcdserver: cluster has a downgrade job in progress";

/// A major and a minor version.
type Version = (u64, u64);

/// `Maintenance/Downgrade`. The response has the cluster version from before the action.
pub(super) async fn downgrade(keyspace: &Keyspace, call: &mut Call) -> Unary<DowngradeResponse> {
    let request: DowngradeRequest = decode_request(call)?;
    let action = DowngradeAction::try_from(request.action)
        .map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
    let (major, minor) = match action {
        DowngradeAction::Validate => validate(keyspace, call, &request.version).await?,
        DowngradeAction::Enable => enable(keyspace, call, &request.version).await?,
        DowngradeAction::Cancel => cancel(keyspace, call).await?,
    };
    let version = format!("{major}.{minor}");
    Ok(DowngradeResponse { header: Some(keyspace.header()), version })
}

/// Checks the target in etcd's order, and returns the cluster version.
async fn validate(keyspace: &Keyspace, call: &Call, target: &str) -> Result<Version, Status> {
    let (major, minor) =
        parse_version(target).ok_or(Status::new(Code::InvalidArgument, WRONG_FORMAT))?;
    let current = cluster_version(keyspace, call).await?;
    if current != (major, minor.saturating_add(1)) {
        return Err(Status::new(Code::InvalidArgument, INVALID_TARGET));
    }
    if keyspace.replica.state().downgrade_target.is_some() {
        return Err(Status::new(Code::FailedPrecondition, IN_PROGRESS));
    }
    Ok(current)
}

async fn enable(keyspace: &Keyspace, call: &Call, target: &str) -> Result<Version, Status> {
    let (major, minor) = validate(keyspace, call, target).await?;
    set_target(keyspace, call, Some(format!("{major}.{}.0", minor - 1))).await?;
    Ok((major, minor))
}

/// Succeeds also if no downgrade is in progress.
async fn cancel(keyspace: &Keyspace, call: &Call) -> Result<Version, Status> {
    let current = cluster_version(keyspace, call).await?;
    if keyspace.replica.state().downgrade_target.is_some() {
        set_target(keyspace, call, None).await?;
    }
    Ok(current)
}

/// Reads the cluster version linearizably.
async fn cluster_version(keyspace: &Keyspace, call: &Call) -> Result<Version, Status> {
    read_barrier(keyspace, call).await?;
    parse_version(&keyspace.replica.state().cluster_version)
        .ok_or(Status::new(Code::FailedPrecondition, NO_CLUSTER_VERSION))
}

async fn set_target(
    keyspace: &Keyspace,
    call: &Call,
    target: Option<String>,
) -> Result<(), Status> {
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    let applied = keyspace.replica.propose(Command::Downgrade(target)).await;
    applied.map(drop).map_err(|error| error::status(&error))
}

/// Parses `X.Y`, or `X.Y.Z` with an optional pre-release or build suffix.
fn parse_version(text: &str) -> Option<Version> {
    let numbers = text.split(['-', '+']).next()?;
    let mut parts = numbers.splitn(3, '.').map(|part| part.parse::<u64>().ok());
    let version = (parts.next()??, parts.next()??);
    match parts.next() {
        Some(patch) => patch.map(|_| version),
        None => (numbers == text).then_some(version),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `parse_version` accepts and rejects the same strings as etcd 3.7.3.
    #[test]
    fn version_formats() {
        for text in ["3.6", "3.6.9", "03.06", "3.6.0-rc1", "3.6.0+x"] {
            assert_eq!(parse_version(text), Some((3, 6)), "{text}");
        }
        for text in ["", "3", "v3.6", "+3.6", "3.6-a", "3.6.x", "3.-6", "3.6.0.0"] {
            assert_eq!(parse_version(text), None, "{text}");
        }
    }
}
