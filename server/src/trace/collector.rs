//! The blocking connection to the collector. Source: the OTLP specification, "OTLP/gRPC".

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message;
use ringbolt_client::{Code, Connection, Endpoint, Response, header_block, tls_error};
use ringbolt_connect::file::read_file;
use ringbolt_connect::tls::{self, ServerCheck, TlsFlags};
use ringbolt_io::error_text;
use ringbolt_proto::schema::{Field, Kind, Schema};
use ringbolt_proto::wire::sanitize;

use super::limits::RECEIVED_BYTES_MAX;
use crate::config::trace::TraceConfig;
use crate::config::url::Url;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const CA_FILE: &str = "the file of OTEL_EXPORTER_OTLP_CERTIFICATE";
const RETRYABLE: [Code; 6] = [
    Code::Canceled,
    Code::DeadlineExceeded,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unavailable,
    Code::DataLoss,
];
/// The nesting of the response. prost must not see groups, which it skips by unlimited recursion.
static RESPONSE: Schema =
    Schema { fields: &[Field { number: 1, kind: Kind::Message(&Schema { fields: &[] }) }] };

/// A collector, which need not be running.
pub struct Collector {
    url: Url,
    tls: TlsFlags,
    headers: Vec<(String, String)>,
    idle: Option<Connection>,
    /// The bytes received on the latest connection. Their limit bounds the memory that a collector
    /// can make us use.
    received_bytes: usize,
}

/// Why spans were not accepted.
pub enum Failure {
    /// The same request may succeed later.
    Transient(String),
    /// The request must not be repeated.
    Permanent(String),
    /// The collector has accepted all but this number of spans.
    Partial(u64, String),
}

impl Collector {
    /// Does not connect yet.
    pub fn new(config: &TraceConfig) -> Collector {
        let headers = config.headers.clone();
        let (ca, own) = (config.ca.clone(), config.own.clone());
        let tls = TlsFlags { ca, own, check: ServerCheck::ChainAndName, domain: None };
        Collector { url: config.collector.clone(), tls, headers, idle: None, received_bytes: 0 }
    }

    /// Sends one encoded request, and waits for its response.
    pub fn export(&mut self, request: &[u8], deadline: Instant) -> Result<(), Failure> {
        let idle = self.idle.take().filter(|_| self.received_bytes < RECEIVED_BYTES_MAX / 2);
        // The collector may have closed the idle connection.
        let response = match idle.map(|connection| self.call(connection, request, deadline)) {
            Some(Ok(response)) => Ok(response),
            _ => self.connect(deadline).and_then(|new| self.call(new, request, deadline)),
        };
        check(response.map_err(|error| Failure::Transient(describe(&error)))?)
    }

    /// Reads the TLS files each time, so that they can be replaced.
    fn connect(&mut self, deadline: Instant) -> io::Result<Connection> {
        let mut endpoint = Endpoint::plain(&self.url);
        if self.url.is_tls() {
            let files = self.tls.load(read_file).map_err(io::Error::other)?;
            endpoint = endpoint.with_tls(files.grpc_config(&self.url));
        }
        let mut connection = Connection::open_within(&endpoint, time_left(deadline)?)?;
        connection.truncate_responses();
        connection.set_metadata(self.headers.iter().map(|(name, value)| (&name[..], &value[..])));
        self.received_bytes = 0;
        Ok(connection)
    }

    fn call(
        &mut self,
        mut connection: Connection,
        request: &[u8],
        deadline: Instant,
    ) -> io::Result<Response> {
        let stream = connection.call(&header_block(EXPORT), request);
        connection.keep_response_of(stream);
        while self.received_bytes < RECEIVED_BYTES_MAX {
            let mut responses = Vec::new();
            connection.set_read_timeout(time_left(deadline)?)?;
            connection.flush()?;
            self.received_bytes += connection.receive_at_most(usize::MAX, &mut responses)?;
            if let Some(response) = responses.into_iter().find(|it| it.stream == stream) {
                // After an error the stream may be open still, with a part of the request.
                self.idle = response.error.is_none().then_some(connection);
                return Ok(response);
            }
        }
        Err(io::Error::other("the response is too large"))
    }
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
}

fn describe(error: &io::Error) -> String {
    match (error.kind(), tls_error(error)) {
        (ErrorKind::WouldBlock | ErrorKind::TimedOut, _) => "no response in time".to_owned(),
        (_, Some(error)) => tls::error::explain(error, CA_FILE),
        (_, None) => error_text(error),
    }
}

fn check(response: Response) -> Result<(), Failure> {
    let not_otlp = || Failure::Permanent("the address does not serve OTLP over gRPC".to_owned());
    match response.error {
        Some(status) if status.is_unserved() => Err(not_otlp()),
        Some(status) if RETRYABLE.contains(&status.code) => {
            Err(Failure::Transient(status.to_string()))
        }
        Some(status) => Err(Failure::Permanent(status.to_string())),
        None => {
            let message = sanitize(response.message.into(), &RESPONSE, usize::MAX);
            let decoded = ExportTraceServiceResponse::decode(message.map_err(|_| not_otlp())?);
            let partial = decoded.map_err(|_| not_otlp())?.partial_success.unwrap_or_default();
            match u64::try_from(partial.rejected_spans) {
                Ok(rejected @ 1..) => Err(Failure::Partial(rejected, partial.error_message)),
                _ => Ok(()),
            }
        }
    }
}
