//! Keeps the same members in all keyspaces of one process.
//!
//! | part | runs in | decides |
//! |---|---|---|
//! | `others` | `default` | whether a membership change is safe for the other keyspaces |
//! | `follow` | the other keyspaces | which membership changes of `default` they copy |
//!
//! `wiring` passes notes between the keyspaces, and acts on the decisions.

mod follow;
mod others;
mod wiring;
