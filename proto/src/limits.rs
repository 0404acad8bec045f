//! Every limit of the messages.

/// Messages in each other, the outermost counted, that Go takes.
pub const MESSAGE_DEPTH_MAX: usize = 10_000;
/// Groups in each other that Go skips.
pub const GROUP_DEPTH_MAX: usize = 10_001;
