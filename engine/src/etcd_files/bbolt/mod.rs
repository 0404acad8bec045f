//! The bbolt file format: a B+tree of pages for each bucket.

pub mod page;
pub mod read;
pub mod write;
