//! The gRPC client, and the servers that it connects to.

mod target;
mod token;

pub use ringbolt_client::*;
pub use target::{Observer, Target, TargetOptions};
pub use token::Token;
