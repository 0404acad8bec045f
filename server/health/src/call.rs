//! One call, with limits on its time and on the size of its responses.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use ringbolt_client::{Connection, header_block};
use ringbolt_proto::method::{METHODS, Mode, Name};

/// Called with each encoded response. An error ends the call.
pub type OnMessage<'a> = &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>;

/// A request, and the limits of its call.
pub struct Call {
    /// The method to call.
    pub method: Name,
    /// The encoded message.
    pub request: Vec<u8>,
    /// The time limit of the whole call.
    pub time_max: Duration,
    /// The limit on the size of all responses together.
    pub bytes_max: u64,
}

impl Call {
    /// Makes the call, and passes each response to `on_message` until the member ends the call. At
    /// the time or size limit, the error is `TimedOut` or `FileTooLarge`. `Status::of` finds a gRPC
    /// error.
    pub fn over_grpc(
        &self,
        connection: &mut Connection,
        on_message: OnMessage<'_>,
    ) -> io::Result<()> {
        let (method, deadline) = (&METHODS[self.method as usize], Instant::now() + self.time_max);
        let headers = header_block(method.path);
        let stream = if method.mode == Mode::Bidi {
            let stream = connection.open_stream(&headers);
            connection.send_message(stream, &self.request);
            stream
        } else {
            connection.call(&headers, &self.request)
        };
        connection.stream_responses_of(stream);
        let (mut responses, mut bytes) = (Vec::new(), 0);
        while bytes < self.bytes_max {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            connection.set_read_timeout(left)?;
            let flushed = connection.flush();
            match flushed.and_then(|()| connection.receive_at_most(usize::MAX, &mut responses)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                count => bytes += count? as u64,
            }
            for response in responses.drain(..).filter(|response| response.stream == stream) {
                match response.error {
                    Some(status) => return Err(io::Error::other(status)),
                    None if response.is_last => return Ok(()),
                    None => on_message(response.message)?,
                }
            }
        }
        Err(ErrorKind::FileTooLarge.into())
    }
}
