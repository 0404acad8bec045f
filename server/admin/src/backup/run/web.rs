//! The metrics port: one HTTP/1 request per connection.

use std::io;
use std::sync::Arc;

use ringbolt_server::log;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::limits::{
    HTTP_CONNECTIONS_MAX, HTTP_FIELDS_MAX, HTTP_REQUEST_BYTES_MAX, HTTP_TIME_MAX, POLL_RETRY_MIN,
};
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

async fn serve(mut stream: TcpStream, metrics: &Metrics) -> io::Result<()> {
    let (mut buffer, mut size) = (vec![0; HTTP_REQUEST_BYTES_MAX], 0);
    loop {
        match stream.read(&mut buffer[size..]).await? {
            0 => return Ok(()),
            count => size += count,
        }
        if let Some(response) = respond(&buffer[..size], metrics) {
            return stream.write_all(response.as_bytes()).await;
        }
    }
}

/// The response to a request; `None` if its head is incomplete.
fn respond(bytes: &[u8], metrics: &Metrics) -> Option<String> {
    let mut fields = [httparse::EMPTY_HEADER; HTTP_FIELDS_MAX];
    let mut request = httparse::Request::new(&mut fields);
    let parsed = request.parse(bytes);
    let path = request.path.and_then(|target| target.split('?').next());
    let (status, body) = match (parsed, path) {
        (Ok(httparse::Status::Partial), _) => return None,
        (Err(_), _) => ("400 Bad Request", "not an HTTP/1 request\n".into()),
        (_, Some("/metrics")) => ("200 OK", metrics.text()),
        (_, Some("/healthz")) => match metrics.problem() {
            None => ("200 OK", "ok\n".into()),
            Some(problem) => ("503 Service Unavailable", format!("{problem}; see the log\n")),
        },
        _ => ("404 Not Found", "try /metrics or /healthz\n".into()),
    };
    Some(format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if request.method == Some("HEAD") { "" } else { &body }
    ))
}
