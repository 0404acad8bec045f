//! The keys of a cluster, a backup or a snapshot at one revision, read page by page.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::{KeyRange, Mvcc, Values};
use ringbolt_proto::mvccpb::KeyValue;

use super::cluster::{Cluster, Failure};
use super::limits::{PAGE_BYTES, PAGE_KEYS_FIRST, PAGE_KEYS_MAX};

/// A store at one revision.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub store: Store<'a>,
    pub revision: i64,
}

/// Where a view reads.
#[derive(Clone, Copy)]
pub enum Store<'a> {
    /// A cluster. If the revision is compacted meanwhile, the newest one takes its place.
    Live(&'a Cluster),
    /// A cluster, at exactly that revision.
    History(&'a Cluster),
    /// A backup or a snapshot in memory.
    Loaded(&'a Mvcc),
}

/// Walks through a range in key order.
pub struct Cursor<'a> {
    view: View<'a>,
    unread: Option<KeyRange>,
    page: VecDeque<KeyValue>,
    page_keys: usize,
}

impl<'a> View<'a> {
    /// The cluster as it is now.
    pub fn live(cluster: &'a Cluster) -> Result<View<'a>, Failure> {
        Ok(View { store: Store::Live(cluster), revision: cluster.revision()? })
    }

    /// The newest revision of a backup or a snapshot.
    pub fn loaded(mvcc: &'a Mvcc) -> View<'a> {
        View { store: Store::Loaded(mvcc), revision: mvcc.revision().0 }
    }

    /// Returns a view of this view's store at exactly `revision`.
    pub fn at(self, revision: i64) -> View<'a> {
        match self.store {
            Store::Live(cluster) => View { store: Store::History(cluster), revision },
            store => View { store, revision },
        }
    }

    /// Whether the revision can no longer be read.
    pub fn is_compacted(self) -> Result<bool, Failure> {
        match self.store {
            Store::Loaded(mvcc) => Ok(self.revision < mvcc.compacted().0),
            Store::Live(cluster) | Store::History(cluster) => match self.get(&cluster.probe_key) {
                Err(failure) if failure.is_compacted() => Ok(true),
                result => result.map(|_| false),
            },
        }
    }

    /// The oldest revision that can be read. A watch would tell it, but not through a gRPC proxy.
    pub fn oldest(self) -> Result<i64, Failure> {
        let (mut gone, mut kept) = (0, self.revision);
        while kept - gone > 1 {
            let middle = kept.midpoint(gone);
            if self.at(middle).is_compacted()? { gone = middle } else { kept = middle }
        }
        Ok(kept)
    }

    /// The version of a key, if it exists.
    pub fn get(self, key: &Bytes) -> Result<Option<KeyValue>, Failure> {
        self.first(&KeyRange::single(key.clone()))
    }

    /// The version of the lowest key in a range.
    pub fn first(self, range: &KeyRange) -> Result<Option<KeyValue>, Failure> {
        Ok(self.page(range, 1)?.0.pop())
    }

    /// The number of keys in a range; for a live view, at the newest revision.
    pub fn count(self, range: &KeyRange) -> Result<u64, Failure> {
        match self.store {
            Store::Loaded(mvcc) => Ok(mvcc.count(range, Revision(self.revision))),
            Store::Live(cluster) => Ok(cluster.range(range, 0, 1)?.count.unsigned_abs()),
            Store::History(cluster) => {
                Ok(cluster.range(range, self.revision, 1)?.count.unsigned_abs())
            }
        }
    }

    /// Starts a walk, without reading yet.
    pub fn cursor(self, range: &KeyRange) -> Cursor<'a> {
        let (unread, page) = (Some(range.clone()), VecDeque::new());
        Cursor { view: self, unread, page, page_keys: PAGE_KEYS_FIRST }
    }

    /// Up to `limit` keys, and whether the range has more.
    fn page(self, range: &KeyRange, limit: usize) -> Result<(Vec<KeyValue>, bool), Failure> {
        let response = match self.store {
            Store::Loaded(mvcc) => return Ok(loaded_page(mvcc, range, self.revision, limit)),
            Store::History(cluster) => cluster.range(range, self.revision, limit)?,
            Store::Live(cluster) => match cluster.range(range, self.revision, limit) {
                Err(failure) if failure.is_compacted() => cluster.range(range, 0, limit)?,
                result => result?,
            },
        };
        Ok((response.kvs, response.more))
    }
}

fn loaded_page(mvcc: &Mvcc, range: &KeyRange, at: i64, limit: usize) -> (Vec<KeyValue>, bool) {
    let (mut page, mut bytes, mut has_more) = (Vec::new(), 0, false);
    mvcc.visit(range, Revision(at), &mut |version| {
        has_more = page.len() == limit || bytes > PAGE_BYTES;
        if has_more {
            return ControlFlow::Break(());
        }
        bytes += version.encoded_bytes();
        page.push(version.to_kv(Values::Full));
        ControlFlow::Continue(())
    });
    (page, has_more)
}

impl Cursor<'_> {
    /// The next key, which stays the next until it is taken.
    pub fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.page.is_empty()
            && let Some(range) = &self.unread
        {
            let (page, has_more) = match self.view.page(range, self.page_keys) {
                Err(failure) if failure.is_too_large() && self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(16);
                    continue;
                }
                result => result?,
            };
            let bytes: usize = page.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            let fitting = page.len() * PAGE_BYTES / bytes.max(1);
            self.page_keys = fitting.min(2 * self.page_keys).clamp(1, PAGE_KEYS_MAX);
            let last = page.last().filter(|_| has_more);
            self.unread = last.map(|kv| KeyRange { start: key_after(&kv.key), ..range.clone() });
            self.page = page.into();
        }
        Ok(self.page.front().map(|kv| kv.key.clone()))
    }

    /// Takes the next key's version.
    pub fn next_version(&mut self) -> Result<Option<KeyValue>, Failure> {
        self.peek().map(|_| self.page.pop_front())
    }

    /// Takes the next key's version, if that key is `key`. Call [`Cursor::peek`] first.
    pub fn take(&mut self, key: &Bytes) -> Option<KeyValue> {
        self.page.pop_front_if(|kv| kv.key == key)
    }
}

/// The lowest key above `key`.
pub fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
