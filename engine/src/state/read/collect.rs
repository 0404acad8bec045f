//! Applies a `RangeRequest`'s filters, sort order and limit to the keys of a scan.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::RangeRequest;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::mvccpb::KeyValue;

use super::abbreviation::{Abbreviation, Abbreviator};
use super::cursor::Budget;
use super::encoded::EncodedKvs;
use crate::mvcc::{Deferred, Value, ValueRef, Values, VersionRef};

/// Receives versions in key order, and emits key-values in the requested order.
///
/// It never buffers more than `limit + 1` key-values: a sorted range keeps only the best ones so
/// far. Ties stay in key order.
#[derive(Debug)]
pub(super) struct Collector {
    filters: Filters,
    order: Order,
    values: Values,
    /// The maximum number of key-values to return; `usize::MAX` for no limit.
    limit: usize,
    /// True if the scan can stop as soon as more than `limit` keys have matched.
    stops_early: bool,
    keys_only: bool,
    hides_lease: bool,
    /// The number of key-values that have passed the filters.
    matched: usize,
    /// The number of key-values of a sorted range that have been emitted.
    emitted: usize,
    /// The first key beyond the limit. Set only for results in key order.
    next: Option<Bytes>,
    buffer: Buffer,
    /// Receives the values that are built only when the response is sent. If `None`, every emitted
    /// key-value has its value.
    pub(super) deferred: Option<Deferred>,
}

#[derive(Debug)]
enum Buffer {
    InKeyOrder(Vec<KeyValue>),
    Encoded(EncodedKvs),
    /// The key-values are boxed, because each insertion moves several entries of a node.
    Sorted(BTreeMap<(SortKey, usize), Box<Unbuilt>>, Abbreviator),
}

/// A key-value, and its value if that is a patch, which is built only as it is emitted.
type Unbuilt = (KeyValue, Option<Box<Value>>);

/// The key by which a key-value is sorted. All key-values of one range use the same variant.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Ascending(i64),
    Descending(Reverse<i64>),
    AscendingBytes((Abbreviation, Value)),
    DescendingBytes(Reverse<(Abbreviation, Value)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Key,
    By { target: SortTarget, descending: bool },
}

/// The request's revision filters: inclusive bounds, where 0 means no bound. A negative minimum
/// passes every key, and a negative maximum none.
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
    /// Creates a collector for a validated request.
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
        // etcd serves a keys-only range from its index, which has no leases, unless the range is
        // sorted by value. The lease is then reported as 0. Source: observed in etcd 3.7.
        let needs_values = !request.keys_only || target == SortTarget::Value;
        let buffer = match order {
            Order::Key => Buffer::InKeyOrder(Vec::new()),
            Order::By { .. } => Buffer::Sorted(BTreeMap::new(), Abbreviator::default()),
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
            // Without an explicit sort order or filters, etcd applies the limit in key order first
            // and sorts afterwards. Source: observed in etcd.
            stops_early: order == Order::Key || (sort_order == SortOrder::None && !filters.any()),
            keys_only: request.keys_only,
            hides_lease: !needs_values,
            matched: 0,
            emitted: 0,
            next: None,
            buffer,
            deferred: None,
        }
    }

    /// Switches to encoding key-values as they arrive, buffering about `buffer_bytes_max` bytes.
    pub(super) fn encoded(mut self, buffer_bytes_max: usize) -> Collector {
        assert!(self.is_in_key_order(), "a sorted range cannot be encoded during the scan");
        self.buffer = Buffer::Encoded(EncodedKvs::new(buffer_bytes_max));
        self
    }

    /// The key-values encoded so far. Panics unless [`Collector::encoded`] was called.
    pub(super) fn encoding(&mut self) -> &mut EncodedKvs {
        match &mut self.buffer {
            Buffer::Encoded(encoded) => encoded,
            Buffer::InKeyOrder(_) | Buffer::Sorted(..) => {
                unreachable!("the collector is not encoding")
            }
        }
    }

    /// Returns the encoded key-values. Panics unless [`Collector::encoded`] was called.
    pub(super) fn into_encoded(self) -> EncodedKvs {
        match self.buffer {
            Buffer::Encoded(encoded) => encoded,
            Buffer::InKeyOrder(_) | Buffer::Sorted(..) => {
                unreachable!("the collector is not encoding")
            }
        }
    }

    /// Whether the collector reads values, and thus whether the scan should prefetch them.
    pub(super) fn values(&self) -> Values {
        self.values
    }

    /// True if further key-values are neither copied nor kept.
    pub(super) fn only_measures(&self) -> bool {
        matches!(&self.buffer, Buffer::Encoded(encoded) if encoded.remaining_count > 0)
    }

    /// True if further keys cannot change the result, including its `more` flag.
    pub(super) fn is_full(&self) -> bool {
        self.stops_early && self.matched > self.limit
    }

    /// True if the result is in key order, so that key-values can be emitted during the scan.
    pub(super) fn is_in_key_order(&self) -> bool {
        self.order == Order::Key
    }

    /// Returns the first key of the next page and the number of keys in this page. `None` if there
    /// is no next page, or if filters make that number useless for counting.
    pub(super) fn next_page(&mut self) -> Option<(Bytes, u64)> {
        let next = self.next.take().filter(|_| !self.filters.any())?;
        Some((next, self.limit as u64))
    }

    /// The number of key-values that a range of `count` keys is known to return.
    pub(super) fn expected(&self, count: u64) -> usize {
        let count = usize::try_from(count).ok().filter(|_| !self.filters.any());
        count.unwrap_or(self.matched).min(self.limit)
    }

    /// The response's `more` flag: true if more keys passed the filters than the limit allows.
    pub(super) fn more(&self) -> bool {
        self.matched > self.limit
    }

    /// Adds one version. Returns `Break` once no more are needed.
    pub(super) fn push(&mut self, version: &VersionRef<'_>) -> ControlFlow<()> {
        if self.is_full() {
            return ControlFlow::Break(());
        }
        if !self.filters.pass(version) {
            return ControlFlow::Continue(());
        }
        self.matched += 1;
        match &mut self.buffer {
            // The key beyond the limit is not returned; it only shows that there are more.
            Buffer::InKeyOrder(kvs) if self.matched <= self.limit => {
                let mut kv = version.to_kv(Values::KeysOnly);
                if !self.keys_only {
                    set_value(&mut self.deferred, &mut kv, version.value);
                }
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
            Buffer::Sorted(sorted, abbreviator) => {
                let rank = sort_key(self.order, version, abbreviator);
                let (mut kv, mut patched) = (version.to_kv(Values::KeysOnly), None);
                match version.value.whole() {
                    _ if self.keys_only => {}
                    Some(whole) => kv.value = whole.clone(),
                    None => patched = Some(Box::new(version.value.to_value())),
                }
                if self.hides_lease {
                    kv.lease = 0;
                }
                sorted.insert((rank, self.matched), Box::new((kv, patched)));
                // If the limit applies in key order, etcd sorts `limit + 1` keys and then
                // truncates.
                let capacity =
                    if self.stops_early { self.limit.saturating_add(1) } else { self.limit };
                if sorted.len() > capacity {
                    sorted.pop_last();
                }
            }
        }
        if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Emits buffered key-values within `budget`. For a sorted range, call this only after the
    /// scan. For key order, the scan has already enforced the byte limit.
    pub(super) fn take(&mut self, budget: Budget) -> Vec<KeyValue> {
        let count_max = budget.keys;
        match &mut self.buffer {
            Buffer::InKeyOrder(kvs) if kvs.len() <= count_max => std::mem::take(kvs),
            Buffer::InKeyOrder(kvs) => kvs.drain(..count_max).collect(),
            Buffer::Encoded(_) => Vec::new(),
            Buffer::Sorted(sorted, _) => {
                while sorted.len() > self.limit - self.emitted {
                    sorted.pop_last();
                }
                let (mut kvs, mut bytes) = (Vec::new(), 0);
                while kvs.len() < count_max
                    && bytes < budget.bytes
                    && let Some((_, unbuilt)) = sorted.pop_first()
                {
                    let (mut kv, patched) = *unbuilt;
                    let patched = patched.as_deref().map(Value::get);
                    bytes += kv.key.len() + patched.map_or(kv.value.len(), ValueRef::len);
                    if let Some(value) = patched {
                        set_value(&mut self.deferred, &mut kv, value);
                    }
                    kvs.push(kv);
                }
                self.emitted += kvs.len();
                kvs
            }
        }
    }

    /// True if all buffered key-values have been emitted.
    pub(super) fn is_drained(&self) -> bool {
        match &self.buffer {
            Buffer::InKeyOrder(kvs) => kvs.is_empty(),
            Buffer::Encoded(_) => true,
            Buffer::Sorted(sorted, _) => sorted.is_empty(),
        }
    }
}

fn set_value(deferred: &mut Option<Deferred>, kv: &mut KeyValue, value: ValueRef<'_>) {
    match deferred {
        Some(deferred) => deferred.set_value(kv, value),
        None => kv.value = value.to_bytes(),
    }
}

fn sort_key(order: Order, version: &VersionRef<'_>, abbreviator: &mut Abbreviator) -> SortKey {
    let (target, descending) = match order {
        Order::Key => (SortTarget::Key, false),
        Order::By { target, descending } => (target, descending),
    };
    let number = match target {
        SortTarget::Version => version.version,
        SortTarget::Create => version.create.0,
        SortTarget::Mod => version.mod_.0,
        SortTarget::Key | SortTarget::Value => {
            let bytes = if target == SortTarget::Key { version.key.into() } else { version.value };
            let string = (abbreviator.abbreviate(bytes), bytes.to_value());
            return if descending {
                SortKey::DescendingBytes(Reverse(string))
            } else {
                SortKey::AscendingBytes(string)
            };
        }
    };
    if descending { SortKey::Descending(Reverse(number)) } else { SortKey::Ascending(number) }
}
