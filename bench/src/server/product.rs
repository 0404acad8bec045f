//! The products that can be started, and the flags that give each the same durability.

use std::fmt;
use std::path::Path;

use crate::client::Identity;
use crate::report::model::UNIX_SOCKET;

/// kine's default options for SQLite, without `_synchronous`. A DSN with options replaces them all.
const SQLITE_OPTIONS: &str =
    "_journal_mode=WAL&_busy_timeout=30000&_txlock=immediate&_stmt_cache_size=20&cache=shared";

/// A server of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "clap would show the comment of each value in the help")]
pub enum Product {
    Etcd,
    Kine,
    Ringbolt,
}

/// What an acknowledged write survives, by Ringbolt's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "clap would show the comment of each value in the help")]
pub enum Fsync {
    Safe,
    #[value(name = "unsafe-no-fsync")]
    Unsafe,
    Memory,
}

/// How the client reaches a server that is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Transport {
    Tcp,
    Unix,
    Tls,
}

impl Product {
    /// All products, in the order of reports.
    pub const ALL: [Product; 3] = [Product::Etcd, Product::Kine, Product::Ringbolt];

    /// Returns the name of its program, which is also the name of its flag.
    pub fn program(self) -> &'static str {
        match self {
            Product::Etcd => "etcd",
            Product::Kine => "kine",
            Product::Ringbolt => "ringbolt",
        }
    }

    /// Returns the one product that a server's name mentions, such as etcd in "etcd-3.7".
    pub fn named_in(name: &str) -> Option<Product> {
        let name = name.to_lowercase();
        let words = || name.split(|character: char| !character.is_alphabetic());
        let mut named = Product::ALL.into_iter().filter(|it| words().any(|w| w == it.program()));
        named.next().filter(|_| named.next().is_none())
    }

    /// Returns words such as "is Ringbolt, not etcd" if a server is not this product.
    pub fn mismatch(self, identity: &Identity) -> Option<String> {
        match (self, identity) {
            (Product::Ringbolt, Identity::Other) => Some("is not Ringbolt".to_owned()),
            (Product::Ringbolt, _) | (_, Identity::Other | Identity::Unknown) => None,
            (_, Identity::Ringbolt(_)) => Some(format!("is Ringbolt, not {self}")),
        }
    }

    /// Returns the flags that put the store into `data` with the given durability.
    pub fn storage_flags(self, data: &Path, fsync: Fsync) -> Vec<String> {
        if self == Product::Kine {
            // NORMAL is kine's default. It syncs only when SQLite checkpoints its WAL.
            let synchronous = if fsync == Fsync::Safe { "FULL" } else { "NORMAL" };
            let file = data.join("state.db");
            let options = format!("{SQLITE_OPTIONS}&_synchronous={synchronous}");
            return vec![format!("--endpoint=sqlite://{}?{options}", file.display())];
        }
        let mode = match fsync {
            Fsync::Safe => None,
            Fsync::Unsafe => Some("--unsafe-no-fsync".to_owned()),
            Fsync::Memory => Some("--fsync=memory".to_owned()),
        };
        std::iter::once(format!("--data-dir={}", data.display())).chain(mode).collect()
    }
}

impl fmt::Display for Product {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if *self == Product::Ringbolt { "Ringbolt" } else { self.program() })
    }
}

impl fmt::Display for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Transport::Tcp => "TCP",
            Transport::Unix => UNIX_SOCKET,
            Transport::Tls => "mutual TLS",
        })
    }
}

impl fmt::Display for Fsync {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Fsync::Safe => "safe",
            Fsync::Unsafe => "unsafe-no-fsync",
            Fsync::Memory => "memory",
        })
    }
}
