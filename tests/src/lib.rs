//! Shared code of the whole-system test programs in `bin/`.

pub mod cluster;
pub mod compare;
pub mod corrupt;
pub mod disk;
pub mod full;
pub mod hostile;
pub mod operator;
pub mod rig;
pub mod sim;
