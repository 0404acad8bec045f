//! The files of one keyspace, and what is decided about them while no replica runs.
//!
//! | module | job |
//! |---|---|
//! | `config` | the settings of a keyspace, and the errors of opening one |
//! | `member_file`, `member_record` | the file `members`, and its owner while a replica runs |
//! | `storage`, `checkpoint_files` | the WAL and the checkpoints, in the terms of Raft |
//! | `bootstrap`, `follow` | which member of which cluster a keyspace without data is |
//! | `startup`, `replay` | opening the files, and applying the committed entries |
//! | `force`, `set_aside` | `--force-new-cluster`; the files that a member gives up |
//! | `offline`, `repair` | writing, reading and repairing a stopped store |
//! | `memory_limit` | when the process has too little memory for more data |

pub(crate) mod bootstrap;
pub(crate) mod checkpoint_files;
pub(crate) mod config;
mod follow;
mod force;
pub(crate) mod member_file;
pub(crate) mod member_record;
pub(crate) mod memory_limit;
mod offline;
mod repair;
mod replay;
pub(crate) mod set_aside;
pub(crate) mod startup;
pub(crate) mod storage;

pub use follow::ACCEPT_LOSS_FILE;
pub use member_file::{MEMBER_FILE, lists_no_peer};
pub use offline::{NewStore, OfflineStore, StorePaths};
pub use repair::{LossReport, accept_loss, preview_loss};
pub use set_aside::is_set_aside;
pub use storage::check_entry;
