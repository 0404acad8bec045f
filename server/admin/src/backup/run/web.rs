//! The metrics port: one HTTP/1 request per connection.

use std::convert::Infallible;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ringbolt_server::log;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::limits::{HTTP_CONNECTIONS_MAX, HTTP_REQUEST_BYTES_MAX, HTTP_TIME_MAX, POLL_RETRY_MIN};
use super::metrics::Metrics;

/// Binds `address`, and serves it until the runtime ends. `:PORT` means every IPv4 address.
pub(super) async fn listen(address: &str, metrics: Arc<Metrics>) -> Result<(), String> {
    let bare = address.strip_prefix("http://").unwrap_or(address);
    let host = if bare.starts_with(':') { "0.0.0.0" } else { "" };
    let failed = |error| format!("--listen-metrics {address}: {error}; name a free HOST:PORT");
    let listener = TcpListener::bind(format!("{host}{bare}")).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?.to_string();
    log::info("serving /metrics and /healthz", vec![("address", bound.into())]);
    let permits = Arc::new(Semaphore::new(HTTP_CONNECTIONS_MAX));
    tokio::spawn(async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                // The process may be out of file descriptors, so pause before accepting again.
                sleep(POLL_RETRY_MIN).await;
                continue;
            };
            let metrics = metrics.clone();
            tokio::spawn(async move {
                let _only_the_client_is_affected =
                    timeout(HTTP_TIME_MAX, serve(stream, &metrics)).await;
                drop(permit);
            });
        }
    });
    Ok(())
}

async fn serve(stream: TcpStream, metrics: &Metrics) -> hyper::Result<()> {
    let service = service_fn(async |request: Request<_>| {
        Ok::<_, Infallible>(respond(request.uri().path(), metrics))
    });
    // A probe such as `nc` closes its side of the connection after the request.
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).max_buf_size(HTTP_REQUEST_BYTES_MAX);
    builder.serve_connection(TokioIo::new(stream), service).await
}

fn respond(path: &str, metrics: &Metrics) -> Response<String> {
    let (status, body) = match path {
        "/metrics" => (StatusCode::OK, metrics.text()),
        "/healthz" => match metrics.problem() {
            None => (StatusCode::OK, "ok\n".into()),
            Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}; see the log\n")),
        },
        _ => (StatusCode::NOT_FOUND, "try /metrics or /healthz\n".into()),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}
