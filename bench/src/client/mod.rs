//! The gRPC client, and the servers that it connects to.

pub mod clusters;
mod identity;
mod metrics;
mod refusal;
mod target;
mod token;

pub use identity::Identity;
pub use metrics::Metrics;
pub use refusal::Purpose;
pub use ringbolt_client::*;
pub use target::{Observer, Target, TargetOptions};
pub use token::Token;
