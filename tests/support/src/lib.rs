//! What the tests of several crates share. It is only a dev-dependency, so no program links it.

pub mod reference;
pub mod skip;
