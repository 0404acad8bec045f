//! Timeouts that restart while data keeps arriving, so that a slow link does not exceed them.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use super::limits::PROGRESS_BYTES_MIN;

/// Counts the bytes that the connections to one member have received.
#[derive(Clone, Default)]
pub(super) struct Received(Arc<AtomicUsize>);

/// A socket whose input is counted.
pub(super) struct Counted<S> {
    socket: S,
    received: Received,
}

impl Received {
    /// Counts what `socket` receives from now on.
    pub fn count<S>(&self, socket: S) -> Counted<S> {
        Counted { socket, received: self.clone() }
    }

    /// Waits for `work`. Gives up after a `period` with less than `PROGRESS_BYTES_MIN` of input.
    pub async fn unless_stalled<F: Future>(&self, period: Duration, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        loop {
            let before = self.0.load(Ordering::Relaxed);
            if let Ok(output) = timeout(period, &mut work).await {
                return Some(output);
            }
            if self.0.load(Ordering::Relaxed).wrapping_sub(before) < PROGRESS_BYTES_MIN {
                return None;
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.socket).poll_read(context, buffer);
        self.received.0.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
