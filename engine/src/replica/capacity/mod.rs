//! What a member does as the store approaches its quota or its memory limit.
//!
//! | part | decides |
//! |---|---|
//! | `fullness` | how close the limits are, and which slow readers lose their pins |
//! | `space_alarm` | whether this process may clear the NOSPACE alarm |
//! | `intake` | whether a follower has the memory for more entries |
//!
//! `wiring` raises and clears the alarm. `cluster::inbox` is the wiring of `intake`.

pub(super) mod fullness;
pub(super) mod intake;
pub(super) mod space_alarm;
mod wiring;
