//! `claims` exchanges claims with the peers, and `recovery` finishes the recovery that one starts.

mod claims;
mod recovery;
