//! What a range keeps of the keys it walks over: filters, order and limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::RangeRequest;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::mvccpb::KeyValue;

use super::cursor::Budget;
use super::encoded::EncodedKvs;
use crate::mvcc::{Values, VersionRef};

/// Takes versions in key order, gives key-values in the order of the request.
///
/// With a limit it never holds more than one key above it, whatever the order: a sorted range
/// drops what can no longer be among the first. Equal sort keys stay in key order.
#[derive(Debug)]
pub(super) struct Collector {
    filters: Filters,
    order: Order,
    values: Values,
    /// Key-values wanted at most; `usize::MAX` is all.
    limit: usize,
    /// Whether the walk may end as soon as more than `limit` were taken.
    stops_early: bool,
    keys_only: bool,
    hides_lease: bool,
    /// Key-values that passed the filters so far.
    matched: usize,
    /// Key-values of a sorted range that left so far.
    emitted: usize,
    /// The key behind the limit, where that cut in key order.
    next: Option<Bytes>,
    buffer: Buffer,
}

#[derive(Debug)]
enum Buffer {
    InKeyOrder(Vec<KeyValue>),
    Encoded(EncodedKvs),
    Sorted(BTreeMap<(SortKey, usize), KeyValue>),
}

/// Where a key-value stands in a sorted range. One range uses one variant.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Ascending(i64),
    Descending(Reverse<i64>),
    AscendingBytes(Bytes),
    DescendingBytes(Reverse<Bytes>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Key,
    By { target: SortTarget, descending: bool },
}

/// Inclusive bounds; 0 is no bound. A negative lower bound lets all pass, a negative upper none.
#[derive(Clone, Copy, Debug)]
struct Filters {
    mod_min: i64,
    mod_max: i64,
    create_min: i64,
    create_max: i64,
}

impl Filters {
    fn any(&self) -> bool {
        [self.mod_min, self.mod_max, self.create_min, self.create_max]
            .iter()
            .any(|bound| *bound != 0)
    }

    fn pass(&self, version: &VersionRef<'_>) -> bool {
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(version.mod_.0, self.mod_min, self.mod_max)
            && within(version.create.0, self.create_min, self.create_max)
    }
}

impl Collector {
    /// Prepares for a request that was validated.
    pub(super) fn new(request: &RangeRequest) -> Collector {
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let sort_order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let order = match (sort_order, target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => Order::Key,
            (SortOrder::None | SortOrder::Ascend, target) => {
                Order::By { target, descending: false }
            }
            (SortOrder::Descend, target) => Order::By { target, descending: true },
        };
        // The revision and the order of a keys-only range come from the index alone, which knows
        // no leases. Source: etcd 3.7, observed.
        let needs_values = !request.keys_only || target == SortTarget::Value;
        let buffer = match order {
            Order::Key => Buffer::InKeyOrder(Vec::new()),
            Order::By { .. } => Buffer::Sorted(BTreeMap::new()),
        };
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        let filters = Filters {
            mod_min: request.min_mod_revision,
            mod_max: request.max_mod_revision,
            create_min: request.min_create_revision,
            create_max: request.max_create_revision,
        };
        Collector {
            filters,
            order,
            values: if needs_values { Values::Full } else { Values::KeysOnly },
            limit,
            // Without an explicit order and filters the limit cuts in key order, and what is left
            // is sorted. Source: etcd, observed.
            stops_early: order == Order::Key || (sort_order == SortOrder::None && !filters.any()),
            keys_only: request.keys_only,
            hides_lease: !needs_values,
            matched: 0,
            emitted: 0,
            next: None,
            buffer,
        }
    }

    /// Encodes what it takes, in key order, and holds about `buffer_bytes_max` bytes of it.
    pub(super) fn encoded(mut self, buffer_bytes_max: usize) -> Collector {
        assert!(self.is_in_key_order(), "what is sorted is encoded when it is");
        self.buffer = Buffer::Encoded(EncodedKvs::new(buffer_bytes_max));
        self
    }

    /// What was encoded so far.
    pub(super) fn encoding(&mut self) -> &mut EncodedKvs {
        match &mut self.buffer {
            Buffer::Encoded(encoded) => encoded,
            Buffer::InKeyOrder(_) | Buffer::Sorted(_) => unreachable!("it was told to encode"),
        }
    }

    /// What was encoded.
    pub(super) fn into_encoded(self) -> EncodedKvs {
        match self.buffer {
            Buffer::Encoded(encoded) => encoded,
            Buffer::InKeyOrder(_) | Buffer::Sorted(_) => unreachable!("it was told to encode"),
        }
    }

    /// Whether it reads the values of what it is given.
    pub(super) fn values(&self) -> Values {
        self.values
    }

    /// Whether a further key would change nothing but `more`, which is known by now.
    pub(super) fn is_full(&self) -> bool {
        self.stops_early && self.matched > self.limit
    }

    /// Whether keys leave in the order in which they came: then they can leave at once.
    pub(super) fn is_in_key_order(&self) -> bool {
        self.order == Order::Key
    }

    /// Where the next page begins, and how many keys this one has, if all of them passed.
    pub(super) fn next_page(&mut self) -> Option<(Bytes, u64)> {
        let next = self.next.take().filter(|_| !self.filters.any())?;
        Some((next, self.limit as u64))
    }

    /// Whether more keys passed the filters than the limit lets through.
    pub(super) fn more(&self) -> bool {
        self.matched > self.limit
    }

    /// Takes one version. Breaks when no further one is wanted.
    pub(super) fn push(&mut self, version: &VersionRef<'_>) -> ControlFlow<()> {
        if self.is_full() {
            return ControlFlow::Break(());
        }
        if !self.filters.pass(version) {
            return ControlFlow::Continue(());
        }
        self.matched += 1;
        match &mut self.buffer {
            // The one behind the limit only tells that there is more.
            Buffer::InKeyOrder(kvs) if self.matched <= self.limit => {
                let mut kv = version.to_kv(self.values);
                if self.hides_lease {
                    kv.lease = 0;
                }
                kvs.push(kv);
            }
            Buffer::InKeyOrder(_) => self.next = Some(version.key.clone()),
            Buffer::Encoded(encoded) if self.matched <= self.limit => {
                encoded.push(version, self.values, self.hides_lease);
            }
            Buffer::Encoded(encoded) => {
                encoded.set_next_key(version);
                self.next = Some(version.key.clone());
            }
            Buffer::Sorted(sorted) => {
                let rank = sort_key(self.order, version);
                sorted.insert((rank, self.matched), version.to_kv(self.values));
                // A range that is cut in key order keeps one too many until it is sorted.
                let capacity =
                    if self.stops_early { self.limit.saturating_add(1) } else { self.limit };
                if sorted.len() > capacity {
                    sorted.pop_last();
                }
            }
        }
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Gives what may leave now, within `budget`. Sorted ranges give only after the walk; in key
    /// order the walk has kept to the budget's bytes already.
    pub(super) fn take(&mut self, budget: Budget) -> Vec<KeyValue> {
        let count_max = budget.keys;
        match &mut self.buffer {
            Buffer::InKeyOrder(kvs) if kvs.len() <= count_max => std::mem::take(kvs),
            Buffer::InKeyOrder(kvs) => kvs.drain(..count_max).collect(),
            Buffer::Encoded(_) => Vec::new(),
            Buffer::Sorted(sorted) => {
                while sorted.len() > self.limit - self.emitted {
                    sorted.pop_last();
                }
                let (mut kvs, mut bytes) = (Vec::new(), 0);
                while kvs.len() < count_max
                    && bytes < budget.bytes
                    && let Some((_, kv)) = sorted.pop_first()
                {
                    bytes += kv.key.len() + if self.keys_only { 0 } else { kv.value.len() };
                    kvs.push(kv);
                }
                self.emitted += kvs.len();
                kvs.iter_mut().for_each(|kv| self.hide(kv));
                kvs
            }
        }
    }

    /// Whether everything kept has left.
    pub(super) fn is_drained(&self) -> bool {
        match &self.buffer {
            Buffer::InKeyOrder(kvs) => kvs.is_empty(),
            Buffer::Encoded(_) => true,
            Buffer::Sorted(sorted) => sorted.is_empty(),
        }
    }

    fn hide(&self, kv: &mut KeyValue) {
        if self.keys_only {
            kv.value = Bytes::new();
        }
        if self.hides_lease {
            kv.lease = 0;
        }
    }
}

fn sort_key(order: Order, version: &VersionRef<'_>) -> SortKey {
    let (target, descending) = match order {
        Order::Key => (SortTarget::Key, false),
        Order::By { target, descending } => (target, descending),
    };
    let number = match target {
        SortTarget::Version => version.version,
        SortTarget::Create => version.create.0,
        SortTarget::Mod => version.mod_.0,
        SortTarget::Key | SortTarget::Value => {
            let bytes = if target == SortTarget::Key { version.key } else { version.value };
            return if descending {
                SortKey::DescendingBytes(Reverse(bytes.clone()))
            } else {
                SortKey::AscendingBytes(bytes.clone())
            };
        }
    };
    if descending { SortKey::Descending(Reverse(number)) } else { SortKey::Ascending(number) }
}
