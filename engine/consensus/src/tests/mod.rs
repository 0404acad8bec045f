//! Tests of the guarantees that the wrapper adds to raft-rs, and golden traces of whole runs.

mod golden;
mod group;
mod recovery;
mod restore;
mod rules;
mod shortcuts;
mod world;
