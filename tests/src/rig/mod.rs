//! What the test programs share: a server as a child process, raw HTTP/2, and seeded random
//! numbers.

pub mod process;
pub mod rng;
pub mod wire;
