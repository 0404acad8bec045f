//! How a member is reached, for the server's own dials and for all tools: etcdctl's endpoints and
//! flags, name lookups, certificate checks, and the escaping of what the other side sends.
//! It has neither the engine nor an async runtime.

pub mod dns;
pub mod endpoint;
pub mod file;
pub mod flags;
pub mod manual;
pub mod number;
pub mod quantity;
pub mod text;
pub mod tls;
pub mod uri;
pub mod url;
