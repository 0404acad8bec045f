//! The paged lists of the apiservers. Each lists one namespace's pods at a time.

use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::apiservers::{Apiservers, Tag, decode};
use super::model::LIST_INTERVAL;
use super::objects::Resource;
use super::requests::Registry;
use super::traffic::LIST;
use crate::client::{Code, Status, method};
use crate::driver::{Recorder, Reply, float};

/// The lists of one measurement.
pub struct Lists {
    /// By apiserver.
    listers: Vec<Lister>,
    begun: u64,
    end: Instant,
}

struct Lister {
    /// The intended time of the list that is in progress, or else of the next.
    due: Instant,
    list: Option<List>,
}

/// The progress of one list.
pub struct List {
    /// The request for the next page.
    pub request: RangeRequest,
    /// The keys that are still to come, according to the previous page.
    remaining: Option<i64>,
    /// The keys of the current page so far, and the count in its last chunk.
    keys: i64,
    count: i64,
}

impl Lists {
    /// Spreads the first lists of the apiservers evenly. They are offset so that they do not
    /// coincide with the compactions of a short run. That is rare in a real cluster, and stalls
    /// kine's writes.
    pub fn new(apiservers: usize, start: Instant, duration: Duration) -> Lists {
        let step = LIST_INTERVAL.min(duration).div_f64(float(apiservers as u64));
        let times = std::iter::successors(Some(start + step / 8), |due| Some(*due + step));
        let listers = times.take(apiservers).map(|due| Lister { due, list: None }).collect();
        Lists { listers, begun: 0, end: start + duration }
    }

    /// Returns the time at which [`Lists::send`] has work.
    pub fn next_due(&self) -> Option<Instant> {
        let idle = self.listers.iter().filter(|lister| lister.list.is_none());
        idle.map(|lister| lister.due).filter(|due| *due < self.end).min()
    }

    /// Begins the lists that are due.
    pub fn send(&mut self, apiservers: &mut Apiservers, registry: &Registry, now: Instant) {
        for (index, lister) in self.listers.iter_mut().enumerate() {
            if lister.list.is_none() && lister.due <= now && lister.due < self.end {
                let request = registry.first_page(self.begun);
                let connection = apiservers.connection(index, Resource::Pod);
                apiservers.call(connection, method::RANGE, &request, Tag::Page);
                lister.list = Some(List::new(request));
                self.begun += 1;
            }
        }
    }

    /// Takes a page, and asks for the next or records the list.
    pub fn receive(&mut self, reply: Reply<Tag>, apiservers: &mut Apiservers, into: &mut Recorder) {
        let lister = &mut self.listers[reply.connection % apiservers.count];
        let Some(list) = &mut lister.list else { return };
        match decode(reply.result).and_then(|page| list.advance(&page)) {
            Ok(true) => {
                return apiservers.call(reply.connection, method::RANGE, &list.request, Tag::Page);
            }
            Ok(false) => into.success(LIST, lister.due, reply.received),
            Err(status) => into.failure(LIST, &status),
        }
        *lister = Lister { due: lister.due + LIST_INTERVAL, list: None };
    }
}

impl List {
    /// Returns a list that begins with this request.
    pub fn new(request: RangeRequest) -> List {
        List { request, remaining: None, keys: 0, count: 0 }
    }

    /// Checks a page. Returns true if there is another, which `request` then asks for.
    pub fn advance(&mut self, page: &RangeResponse) -> Result<bool, Status> {
        self.add(page);
        self.end_page()
    }

    /// Takes a chunk of a page. Only the last has the count.
    pub fn add(&mut self, chunk: &RangeResponse) {
        self.keys += (chunk.kvs.len() as u64).cast_signed();
        self.count = chunk.count;
        if let Some(last) = chunk.kvs.last() {
            self.request.key = [&last.key[..], b"\0"].concat().into();
        }
        if self.request.revision == 0 {
            self.request.revision = chunk.header.as_ref().map_or(0, |one| one.revision);
        }
    }

    /// Like [`List::advance`], after the chunks of a page.
    pub fn end_page(&mut self) -> Result<bool, Status> {
        let keys = std::mem::take(&mut self.keys);
        let remaining = self.count.saturating_sub(keys);
        let is_consistent = self.remaining.is_none_or(|expected| expected == self.count);
        if !is_consistent || remaining < 0 || remaining > 0 && keys == 0 {
            return Err(Status::new(Code::DataLoss, "the pages of a list disagree with its count"));
        }
        self.remaining = Some(remaining);
        Ok(remaining > 0)
    }
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::ResponseHeader;
    use ringbolt_proto::mvccpb::KeyValue;

    use super::*;

    fn page(revision: i64, count: i64, keys: &[&'static str]) -> RangeResponse {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let kv = |key: &&'static str| KeyValue { key: (*key).into(), ..KeyValue::default() };
        RangeResponse { header, count, kvs: keys.iter().map(kv).collect(), more: false }
    }

    #[test]
    fn the_chunks_of_a_page_add_up() {
        let mut list = List::new(RangeRequest { revision: 4, ..RangeRequest::default() });
        list.add(&page(0, 0, &["a", "b"]));
        list.add(&page(9, 5, &["c"]));
        assert_eq!(list.end_page(), Ok(true));
        assert_eq!((&list.request.key[..], list.request.revision), (&b"c\0"[..], 4));
        list.add(&page(0, 0, &["d"]));
        assert!(list.end_page().is_err(), "the last chunk is missing");
    }

    #[test]
    fn a_list_continues_after_its_last_key_at_the_revision_of_its_first_page() {
        let mut list = List::new(RangeRequest::default());
        assert_eq!(list.advance(&page(7, 5, &["a", "b"])), Ok(true));
        assert_eq!(list.advance(&page(9, 3, &["c", "d"])), Ok(true));
        assert_eq!((&list.request.key[..], list.request.revision), (&b"d\0"[..], 7));
        assert!(list.advance(&page(9, 2, &["e", "f"])).is_err());
        assert!(list.advance(&page(9, 1, &[])).is_err());
        assert_eq!(list.advance(&page(9, 1, &["e"])), Ok(false));
    }
}
