//! An operator's accidents on clusters of the built binary. Each test takes the step that a member
//! prints, and ends with serving members and the right keys in both keyspaces.

mod copies;
mod force;
mod refusals;
mod restore;
mod supervisor;
