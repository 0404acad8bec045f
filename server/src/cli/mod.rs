//! The subcommands of the `ringbolt` binary. They run instead of the server.

pub mod check;
pub mod convert;
pub mod dev;
pub mod early_exit;
pub mod manual;
pub mod progress;
pub mod recover;
pub mod restore_revision;
pub mod restore_target;
pub mod snapshot;
pub mod temporary;
