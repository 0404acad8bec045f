//! Converts logs from a small writer. The suite `killed` does the same with the real etcd.

mod entries;
mod frames;
mod requests;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{Database, Files, Log, ReadAt, Replayed, Settings};
use crate::state::{ForeignState, Member, Members};
use crate::store::check_entry;
use crate::types::{MemberId, RaftIndex, Term};
use writer::Writer;

/// The hash is the password followed by the salt.
const SETTINGS: Settings = Settings {
    min_lease_ttl_s: 2,
    hash_password: |password, salt| Ok(Bytes::from([password, &salt].concat())),
};

/// A member's files in memory. Its database has no keys.
struct Directory {
    files: BTreeMap<PathBuf, Vec<u8>>,
    names: Vec<String>,
    database: Database,
}

impl Directory {
    /// With the database of an etcd 3.5 that has applied nothing.
    fn of(writer: &Writer) -> Directory {
        let names = writer.names();
        let paths = names.iter().map(|name| Path::new("wal").join(name));
        let database =
            Database { applied: RaftIndex(0), term: None, minor_version: 5, members: None };
        Directory { files: paths.zip(writer.segments.clone()).collect(), names, database }
    }

    /// With the database of an etcd 3.7 whose voters are 1 to `size`.
    fn applied(mut self, term: u64, index: u64, size: u64) -> Directory {
        let members = Members::of((1..=size).map(|id| Member::new(MemberId(id), Vec::new())));
        let (applied, term) = (RaftIndex(index), Some(Term(term)));
        self.database = Database { applied, term, minor_version: 7, members: Some(members) };
        self
    }

    fn read<T>(&self, work: impl FnOnce(Log<'_>) -> Result<T, String>) -> Result<T, String> {
        let open = |path: &Path| -> io::Result<Box<dyn ReadAt>> {
            Ok(Box::new(&self.files.get(path).ok_or(io::ErrorKind::NotFound)?[..]))
        };
        let (wal_dir, snap_dir) = (Path::new("wal"), Path::new("snap"));
        let files = Files { wal_dir, wal_names: &self.names, snap_dir, open: &open };
        work(Log::read(files, &mut |_| ())?)
    }

    fn convert(&self) -> Result<Replayed, String> {
        self.read(|log| {
            let identity = log.identity();
            let state = ForeignState { applied: self.database.applied, ..ForeignState::default() };
            let replayed = log.plan(&self.database, 1)?.replay(state, SETTINGS)?;
            replayed.state.check();
            replayed.entries.iter().for_each(|entry| check_entry(identity, entry).unwrap());
            Ok(replayed)
        })
    }

    #[track_caller]
    fn refuses(&self, expected: &str) {
        let error = self.convert().map(drop).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

impl Replayed {
    /// Which of the keys `a` to `z` exist.
    fn keys(&self) -> String {
        let mvcc = &self.state.mvcc;
        let exists = |key: &u8| mvcc.get(&[*key], mvcc.revision()).is_some();
        (b'a'..=b'z').filter(exists).map(char::from).collect()
    }

    /// The term and index of the state, and of each uncommitted entry.
    fn positions(&self) -> Vec<(u64, u64)> {
        let base = (self.state.applied_term().0, self.state.applied().0);
        [base].into_iter().chain(self.entries.iter().map(|it| (it.term.0, it.index.0))).collect()
    }
}
