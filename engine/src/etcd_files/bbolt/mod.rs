//! The bbolt file format: a B+tree of pages for each bucket.

pub mod page;
pub mod read;
#[cfg(test)]
pub(super) mod sample;
pub mod write;
