//! The nesting limits of Go's protobuf decoder, which etcd uses.

/// The maximum depth of nested messages that Go accepts, counting the outermost.
pub const MESSAGE_DEPTH_MAX: usize = 10_000;
/// The maximum depth of nested groups that Go skips.
pub const GROUP_DEPTH_MAX: usize = 10_001;
