//! The subcommands of the `ringbolt` binary. They run instead of the server.

pub mod check;
pub mod manual;
pub mod recover;
