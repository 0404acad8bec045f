//! Power-cut tests of the release binary on real file systems.
//!
//! ```text
//!  powercut ──► load over TCP and a Unix socket ──► ringbolt ──► ext4 or xfs ──► loop device
//!     ▲                                                                             │
//!     │ cut, faults, counts                                                         ▼
//!     └──────────────────────────── medium ◄── a FUSE file system of one file ◄─────┘
//! ```
//!
//! The *medium* is an in-memory disk that tracks unflushed writes, and a power cut loses a seeded
//! subset of them. The disk is then remounted (the file system replays its journal), the server
//! restarts, and `checker` compares its data with the responses that clients received:
//! - D1 Revisions never decrease, in any mode.
//! - D2 In `safe`, and in `unsafe-no-fsync` after a kill without a cut, the history contains every
//!   revision up to the last, every acknowledged change at its revision, and every event and value
//!   that a client observed. A server that refuses its WAL because data is missing also violates
//!   D2. In `safe`, a cut or a disk fault can tear a write so that it looks damaged. The server
//!   then fences, and its keys must still show every observed change.
//! - D3 In `unsafe-no-fsync` a cut may lose a tail. The remainder is the state at one revision and
//!   includes everything that was due for a flush when the last one began. On a healthy disk the
//!   tail is no older than the flush interval plus the duration of a flush. A new mount after a
//!   disk fault may lose a tail too. In these cases the server sets a revision fence: the new
//!   revision exceeds every observed one, and all history is compacted.
//! - D4 Every change and every value was sent by a client.
//!
//! fuse-overlayfs or mergerfs can lie between the server and ext4.
//!
//! Some writes are updates in Kubernetes' style, so that the WAL and the checkpoints hold patches
//! (values stored as differences).
//!
//! The server experiences a cut as a device that fails permanently, unless it was killed first.
//!
//! For measurements, the disk in `model` takes the place of the medium: it loses nothing, but is as
//! slow as a real device.

pub mod checker;
pub mod cycle;
pub mod fuse;
pub mod ledger;
pub mod load;
pub mod medium;
pub mod model;
pub mod mounts;
