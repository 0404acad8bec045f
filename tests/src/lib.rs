//! Shared code of the whole-system test programs in `bin/`.

pub mod compare;
pub mod corrupt;
pub mod disk;
pub mod hostile;
pub mod rig;
pub mod sim;
