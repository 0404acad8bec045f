//! The versions that this server reports.

/// Ringbolt's own release.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The commit that this program was built from, or `unknown`. `build.rs` finds it.
pub const COMMIT: &str = env!("BUILT_FROM_COMMIT");
/// The release and the commit, for the `--version` of a tool.
pub const RELEASE_AND_COMMIT: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILT_FROM_COMMIT"), ")");
/// The etcd release whose API is implemented. Clients use it to detect features.
pub const SERVER_VERSION: &str = ringbolt_engine::peer::ETCD_VERSION;
/// The cluster version that a new cluster starts with. As in etcd, its patch level is 0.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// The storage version in `Status` and `/version`. As in etcd, it follows the cluster version
/// through a downgrade. It does not describe our file formats.
#[must_use]
pub fn storage_version(cluster_version: &str) -> &str {
    if cluster_version.is_empty() { CLUSTER_VERSION } else { cluster_version }
}
