//! Test support for `state`: a text format for requests and responses, and the golden scripts.

mod boundaries;
pub(super) mod golden;
pub(crate) mod script;
