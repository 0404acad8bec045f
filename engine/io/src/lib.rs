//! All access to the operating system: clocks, disk, network, randomness, tasks, mailboxes between
//! threads and bulk file I/O.
//!
//! The engine reads clocks, draws random numbers and uses files and sockets only through this
//! crate, so it can run in a deterministic simulation. A shard is one thread with one [`Executor`]
//! on one [`Driver`]. A task submits each I/O operation as an owned [`driver::Op`] and receives an
//! owned [`driver::Done`]. There are three drivers: `uring`, `epoll` and `sim`.
//!
//! ```text
//! task ── io.disk().open / file.write_at / stream.read ──► Op ──► Driver ──► kernel or simulation
//!      ◄───────────── future resolves ◄──── Core::deliver ◄──── Done ◄──┘
//! ```

pub mod buffer;
pub mod bulk;
pub mod disk;
pub mod driver;
pub mod epoll;
mod errno;
pub mod exec;
mod guard;
pub mod limits;
pub mod local;
pub mod mailbox;
pub mod mounts;
pub mod net;
pub mod offload;
pub mod password;
pub mod planted;
pub mod process;
pub mod profile;
pub mod select;
mod shell;
pub mod sim;
mod system;
pub mod threads;
pub mod time;
pub mod uring;
mod warning_limiter;

#[cfg(test)]
mod tests;

pub use buffer::AlignedBuffer;
pub use disk::{Disk, Durability, File, FileSystemKind, OpenFlags};
pub use driver::Driver;
pub use errno::{error_text, is_disk_full, is_media_error, is_resource_shortage};
pub use exec::{Executor, Io, TaskHandle};
pub use guard::{Guard, Witness};
pub use net::{Address, ClientAddress, Detached, Listener, Stream};
pub use offload::Offload;
pub use select::{Engine, driver as make_driver};
pub use shell::shell_word;
pub use time::{MonoTime, WallTime};
pub use warning_limiter::WarningLimiter;
