//! The view of a running cluster that `ringbolt-admin status`, `ringbolt-admin top`,
//! `ringbolt-tuning check` and the status page share, so that they all judge by the same rules. It
//! works with etcd too.
//!
//! | file | job |
//! |---|---|
//! | `call`, `gateway`, `client` | calls to one endpoint, over gRPC or the JSON gateway |
//! | `metrics` | reads the text of `/metrics` |
//! | `probe` | the questions that each endpoint is asked |
//! | `discovery` | decides which of the members' URLs may be dialed, without I/O |
//! | `observer` | finds the members, and asks all of them at once within a time limit |
//! | `view` | turns the answers into the state of each member, without I/O |
//! | `verdict` | judges the view, and names the causes and the next steps, without I/O |
//! | `text` | the verdict and the table of the members as text |
//! | `witness` | the verdict from within one member, for its status page |

mod call;
mod client;
mod discovery;
mod gateway;
pub mod metrics;
mod observer;
mod probe;
pub mod text;
mod verdict;
mod view;
mod witness;

pub use call::Call;
pub use client::Client;
pub use observer::{Observer, PATIENCE_DEFAULT};
pub use verdict::{Cause, NEARLY_FULL_RATIO, Severity, State, Verdict};
pub use view::{Member, Presence, View};
pub use witness::Witness;
