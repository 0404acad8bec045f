//! Metrics of gRPC calls, and the service wrapper that records them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_proto::method::{METHODS, Method, Mode, Name};

use super::Metrics;
use super::counter::{Counter, Histogram};
use super::request_stages::{RequestStages, warn_if_slow};
use super::text::{Exposition, Kind, float};
use crate::codec::grpc::Code;
use crate::limits::{CLIENT_VERSION_BYTES_MAX, CLIENT_VERSIONS_MAX};
use crate::rpc::timing::{Marks, Timing};
use crate::rpc::{Call, CallEvent, Service};
use crate::trace::Tracer;

/// The names of the gRPC status codes, indexed by number.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const UNKNOWN_VERSION: &str = "unknown";
const REQUEST_HELP: &str = "Time from the arrival of a client's request to its response, by type. \
    Unlike in etcd, every error is a failure, a read-only transaction has the type Txn, and the \
    member's own requests are not counted.";
const HANDLING_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The maintenance calls that have a histogram of their own in etcd: the method, the family, its
/// help, its first bound and its number of buckets.
const MAINTENANCE: [(Name, &str, &str, f64, usize); 3] = [
    (Name::Hash, "etcd_mvcc_hash_duration_seconds", "Duration of Hash.", 0.01, 15),
    (Name::HashKV, "etcd_mvcc_hash_rev_duration_seconds", "Duration of HashKV.", 0.01, 15),
    (
        Name::Defragment,
        "etcd_disk_backend_defrag_duration_seconds",
        "Duration of Defragment.",
        0.1,
        13,
    ),
];

/// The call metrics of all methods, for one keyspace on one shard.
pub struct RpcMetrics {
    methods: Vec<MethodMetrics>,
    /// The numbers of unary and streaming calls, by client API version.
    clients: RefCell<BTreeMap<String, (u64, u64)>>,
    /// Payload bytes from clients.
    received_bytes: Counter,
    /// Payload bytes to clients.
    sent_bytes: Counter,
    /// Internal latency of ranges: failed, succeeded.
    range: [Histogram; 2],
    /// Latency of the successful calls of each row of [`MAINTENANCE`].
    maintenance: [Histogram; 3],
    stages: RequestStages,
    /// Reads and then writes: failed, succeeded.
    outcomes: [[Counter; 2]; 2],
    extensive: bool,
}

struct MethodMetrics {
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: [Counter; 17],
    /// `--metrics=extensive` only.
    handling: Option<Histogram>,
    /// `etcd_server_request_duration_seconds`: failed, succeeded.
    request: Option<[Histogram; 2]>,
}

impl MethodMetrics {
    fn merge(&self, other: &MethodMetrics) {
        let pairs = [
            (&self.started, &other.started),
            (&self.received, &other.received),
            (&self.sent, &other.sent),
        ];
        for (own, other) in pairs.into_iter().chain(self.handled.iter().zip(&other.handled)) {
            own.add(other.get());
        }
        let handling = self.handling.iter().zip(&other.handling);
        let request = self.request.iter().flatten().zip(other.request.iter().flatten());
        for (own, other) in handling.chain(request) {
            own.merge(other);
        }
    }
}

impl RpcMetrics {
    /// Creates zeroed counters. `extensive` (`--metrics=extensive`) adds a histogram per method.
    #[must_use]
    pub fn new(extensive: bool) -> RpcMetrics {
        let pair = |first: f64, count: usize| {
            [Histogram::exponential(first, 2.0, count), Histogram::exponential(first, 2.0, count)]
        };
        let rpc = |method: &Method| MethodMetrics {
            started: Counter::default(),
            received: Counter::default(),
            sent: Counter::default(),
            handled: std::array::from_fn(|_| Counter::default()),
            handling: extensive.then(|| Histogram::new(HANDLING_BOUNDS.to_vec())),
            request: request_type(method).map(|_| pair(0.001, 14)),
        };
        RpcMetrics {
            methods: METHODS.iter().map(rpc).collect(),
            clients: RefCell::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            range: pair(0.0001, 20),
            maintenance: MAINTENANCE
                .map(|(.., first, count)| Histogram::exponential(first, 2.0, count)),
            stages: RequestStages::default(),
            outcomes: Default::default(),
            extensive,
        }
    }

    /// Returns the current counts and resets them to zero.
    #[must_use]
    pub fn take(&self) -> RpcMetrics {
        let taken = RpcMetrics::new(self.extensive);
        taken.merge(self);
        self.reset();
        taken
    }

    /// Adds the counts of another shard.
    pub fn merge(&self, other: &RpcMetrics) {
        for (own, other) in self.methods.iter().zip(&other.methods) {
            own.merge(other);
        }
        let mut clients = self.clients.borrow_mut();
        for (version, (unary, streams)) in other.clients.borrow().iter() {
            let has_capacity = clients.len() < CLIENT_VERSIONS_MAX || clients.contains_key(version);
            let name = if has_capacity { version.as_str() } else { UNKNOWN_VERSION };
            let counts = clients.entry(name.to_owned()).or_default();
            *counts = (counts.0 + unary, counts.1 + streams);
        }
        self.received_bytes.add(other.received_bytes.get());
        self.sent_bytes.add(other.sent_bytes.get());
        self.stages.merge(&other.stages);
        for (own, other) in self.outcomes.iter().flatten().zip(other.outcomes.iter().flatten()) {
            own.add(other.get());
        }
        let maintenance = self.maintenance.iter().zip(&other.maintenance);
        for (own, other) in self.range.iter().zip(&other.range).chain(maintenance) {
            own.merge(other);
        }
    }

    fn reset(&self) {
        for rpc in &self.methods {
            let counters = [&rpc.started, &rpc.received, &rpc.sent];
            counters.into_iter().chain(&rpc.handled).for_each(Counter::reset);
            let pair = rpc.request.iter().flatten();
            rpc.handling.iter().chain(pair).for_each(Histogram::reset);
        }
        self.clients.borrow_mut().clear();
        self.received_bytes.reset();
        self.sent_bytes.reset();
        self.stages.reset();
        self.outcomes.iter().flatten().for_each(Counter::reset);
        self.range.iter().chain(&self.maintenance).for_each(Histogram::reset);
    }

    /// Updates the counters of the event's method.
    pub fn observe(&self, event: &CallEvent<'_>) {
        match event {
            CallEvent::Started { method, client_version } => {
                self.method_metrics(method).started.increment();
                self.count_client(method.mode, *client_version);
            }
            CallEvent::Received { method, bytes } => {
                self.method_metrics(method).received.increment();
                self.received_bytes.add(u64::try_from(*bytes).unwrap_or(0));
            }
            CallEvent::Sent { method, messages, bytes } => {
                self.method_metrics(method).sent.add(u64::try_from(*messages).unwrap_or(0));
                self.sent_bytes.add(u64::try_from(*bytes).unwrap_or(0));
            }
            CallEvent::Ended { method, code, took } => {
                let rpc = self.method_metrics(method);
                rpc.handled[usize::from(code.number())].increment();
                let succeeded = usize::from(*code == Code::Ok);
                if let Some(handling) = &rpc.handling {
                    handling.observe_time(*took);
                }
                if let Some(request) = &rpc.request {
                    request[succeeded].observe_time(*took);
                }
                if matches!(method.name, Name::Range | Name::RangeStream) {
                    self.range[succeeded].observe_time(*took);
                }
                let row = MAINTENANCE.iter().position(|row| row.0 == method.name);
                if let Some(row) = row.filter(|_| *code == Code::Ok) {
                    self.maintenance[row].observe_time(*took);
                }
            }
            CallEvent::Finished { timing, at, .. } => {
                self.stages.observe(timing, *at);
                self.count_outcome(timing);
            }
        }
    }

    fn count_outcome(&self, timing: &Timing) {
        // A call that is refused at once has no marks.
        let is_write = match (&timing.marks, timing.method.name) {
            (Marks::Read { .. }, _) | (_, Name::Range) => false,
            (Marks::Write(_), _) | (_, Name::Put | Name::DeleteRange | Name::Txn) => true,
            _ => return,
        };
        self.outcomes[usize::from(is_write)][usize::from(timing.code == Code::Ok)].increment();
    }

    fn method_metrics(&self, method: &Method) -> &MethodMetrics {
        &self.methods[method.name as usize]
    }

    fn count_client(&self, mode: Mode, version: Option<&[u8]>) {
        let version = version.filter(|bytes| bytes.len() <= CLIENT_VERSION_BYTES_MAX);
        let version = version.and_then(|bytes| std::str::from_utf8(bytes).ok());
        let mut clients = self.clients.borrow_mut();
        let version = version.unwrap_or(UNKNOWN_VERSION);
        let has_capacity = clients.len() < CLIENT_VERSIONS_MAX;
        let counts = match clients.get_mut(version) {
            Some(counts) => counts,
            None => {
                let name = if has_capacity { version } else { UNKNOWN_VERSION };
                clients.entry(name.to_owned()).or_default()
            }
        };
        match mode {
            Mode::Unary => counts.0 += 1,
            Mode::ServerStream | Mode::Bidi => counts.1 += 1,
        }
    }

    /// The number of calls of a method that ended with `OK`.
    #[cfg(test)]
    #[must_use]
    pub fn succeeded(&self, service: &str, method: &str) -> u64 {
        self.find(service, method).map_or(0, |rpc| rpc.handled[0].get())
    }

    /// The number of response messages that a method has sent.
    #[cfg(test)]
    #[must_use]
    pub fn sent(&self, service: &str, method: &str) -> u64 {
        self.find(service, method).map_or(0, |rpc| rpc.sent.get())
    }

    /// The number of calls of a method that have started but not ended.
    #[must_use]
    pub fn open(&self, service: &str, method: &str) -> u64 {
        self.find(service, method).map_or(0, |rpc| {
            let ended: u64 = rpc.handled.iter().map(Counter::get).sum();
            rpc.started.get().saturating_sub(ended)
        })
    }

    fn find(&self, service: &str, method: &str) -> Option<&MethodMetrics> {
        let index =
            METHODS.iter().position(|row| row.service == service && row.method == method)?;
        self.methods.get(index)
    }

    /// Writes all families about calls to `out`.
    pub fn write(&self, out: &mut Exposition) {
        for (method, rpc) in METHODS.iter().zip(&self.methods) {
            let lazy = is_lazy(method);
            if !lazy || rpc.started.get() > 0 {
                write_rpc(out, method, rpc, lazy);
            }
            if let Some((kind, request)) = request_type(method).zip(rpc.request.as_ref()) {
                let name = "etcd_server_request_duration_seconds";
                write_pair(out, name, REQUEST_HELP, Some(&kind), request);
            }
        }
        let help = "Time from the arrival of a range request to its response. etcd also counts the \
                    reads of health checks.";
        write_pair(out, "etcd_server_range_duration_seconds", help, None, &self.range);
        for ((_, name, help, ..), histogram) in MAINTENANCE.into_iter().zip(&self.maintenance) {
            out.histogram(name, help, &[], histogram.snapshot());
        }
        for (version, (unary, stream)) in self.clients.borrow().iter() {
            for (kind, count) in [("stream", *stream), ("unary", *unary)] {
                if count > 0 {
                    let labels = [("client_api_version", version.as_str()), ("type", kind)];
                    let help = "Calls by client API version.";
                    let name = "etcd_server_client_requests_total";
                    out.value(Kind::Counter, name, help, &labels, float(count));
                }
            }
        }
        let received = float(self.received_bytes.get());
        let name = "etcd_network_client_grpc_received_bytes_total";
        let help = "Message bytes from gRPC clients. A nested request of the JSON gateway counts a \
                    few bytes more than in etcd.";
        out.value(Kind::Counter, name, help, &[], received);
        let sent = float(self.sent_bytes.get());
        let name = "etcd_network_client_grpc_sent_bytes_total";
        out.value(Kind::Counter, name, "Message bytes to gRPC clients.", &[], sent);
        self.stages.write(out);
        for (kind, counters) in ["read", "write"].into_iter().zip(&self.outcomes) {
            for (result, counter) in ["failed", "succeeded"].into_iter().zip(counters) {
                let help = "Reads and writes of this member's clients, by result. A transaction \
                            that is refused before it runs counts as a write.";
                let (labels, count) = ([("kind", kind), ("result", result)], float(counter.get()));
                out.value(Kind::Counter, "ringbolt_requests_total", help, &labels, count);
            }
        }
        if self.extensive {
            for (method, rpc) in METHODS.iter().zip(&self.methods) {
                write_handling(out, method, rpc);
            }
        }
    }
}

fn labels(method: &Method) -> [(&'static str, &'static str); 3] {
    let mode = match method.mode {
        Mode::Unary => "unary",
        Mode::ServerStream => "server_stream",
        Mode::Bidi => "bidi_stream",
    };
    [("grpc_method", method.method), ("grpc_service", method.service), ("grpc_type", mode)]
}

fn write_rpc(out: &mut Exposition, method: &Method, rpc: &MethodMetrics, lazy: bool) {
    let labels = labels(method);
    let received = "Messages received from clients. etcd also counts the end of a stream.";
    let sent = "Messages sent to clients. etcd also counts the error of a unary call.";
    let rows = [
        ("grpc_server_started_total", "Calls started.", &rpc.started),
        ("grpc_server_msg_received_total", received, &rpc.received),
        ("grpc_server_msg_sent_total", sent, &rpc.sent),
    ];
    for (name, help, counter) in rows {
        out.value(Kind::Counter, name, help, &labels, float(counter.get()));
    }
    for (code, counter) in CODES.iter().zip(&rpc.handled) {
        if lazy && counter.get() == 0 {
            continue;
        }
        let [method, service, mode] = labels;
        let labels = [("grpc_code", *code), method, service, mode];
        let name = "grpc_server_handled_total";
        let help = "Calls completed, by status code.";
        out.value(Kind::Counter, name, help, &labels, float(counter.get()));
    }
}

/// Whether a method's series appear only after its first call, as those of etcd's Lock and Election
/// services do.
fn is_lazy(method: &Method) -> bool {
    matches!(method.service, "v3lockpb.Lock" | "v3electionpb.Election" | "ringboltpb.Backup")
}

fn write_handling(out: &mut Exposition, method: &Method, rpc: &MethodMetrics) {
    let Some(handling) = &rpc.handling else { return };
    let buckets = handling.snapshot();
    if !is_lazy(method) || buckets.counts.iter().any(|count| *count > 0) {
        let help = "Time from the start of a call to its completion.";
        let name = "grpc_server_handling_seconds";
        out.histogram(name, help, &labels(method), buckets);
    }
}

/// Writes the histograms of failures and of successes, omitting one that has no observations.
fn write_pair(
    out: &mut Exposition,
    name: &'static str,
    help: &'static str,
    kind: Option<&str>,
    pair: &[Histogram; 2],
) {
    for (succeeded, histogram) in ["false", "true"].into_iter().zip(pair) {
        let buckets = histogram.snapshot();
        if buckets.counts.iter().all(|count| *count == 0) {
            continue;
        }
        let mut labels = vec![("success", succeeded)];
        labels.extend(kind.map(|kind| ("type", kind)));
        out.histogram(name, help, &labels, buckets);
    }
}

/// The `type` label of a method in `etcd_server_request_duration_seconds`.
fn request_type(method: &Method) -> Option<String> {
    let (name, is_auth) = (method.method, method.service == "etcdserverpb.Auth");
    Some(match name {
        "Range" | "Put" | "DeleteRange" | "Txn" | "LeaseGrant" | "LeaseRevoke" | "Alarm" => {
            name.into()
        }
        "Compact" => "Compaction".into(),
        _ if is_auth => format!("Auth{}", name.strip_prefix("Auth").unwrap_or(name)),
        _ => return None,
    })
}

/// Counts the calls of a service, logs the slow ones, and has the sampled ones traced.
pub struct InstrumentedService {
    inner: Rc<dyn Service>,
    metrics: Rc<Metrics>,
    slow: Duration,
    tracer: Option<Arc<Tracer>>,
}

impl InstrumentedService {
    /// Wraps `inner`. A unary call that takes longer than `slow` is logged.
    #[must_use]
    pub fn new(
        inner: Rc<dyn Service>,
        metrics: Rc<Metrics>,
        slow: Duration,
        tracer: Option<Arc<Tracer>>,
    ) -> Rc<InstrumentedService> {
        Rc::new(InstrumentedService { inner, metrics, slow, tracer })
    }
}

impl Service for InstrumentedService {
    fn call(self: Rc<Self>, call: Call) {
        self.inner.clone().call(call);
    }

    fn shut_down(&self) {
        self.inner.shut_down();
    }

    fn observe(&self, event: &CallEvent<'_>) {
        self.metrics.rpcs.observe(event);
        warn_if_slow(event, self.slow);
    }

    fn tracer(&self) -> Option<Arc<Tracer>> {
        self.tracer.clone()
    }
}
