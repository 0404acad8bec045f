//! The TLS state of one connection, without I/O: ciphertext in, plaintext out, and the reverse.

use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};

use bytes::{Buf, Bytes};
use rustls::pki_types::CertificateDer;
use rustls::{Connection, HandshakeKind};

use super::limits::{
    ENCRYPT_BYTES_MAX, INCOMPLETE_BYTES_MAX, QUEUE_CAPACITY, RECEIVE_BUFFER_BYTES,
    RECORD_BYTES_MAX, RECORD_OVERHEAD_BYTES_MAX, SESSION_BYTES,
};

/// One side of a TLS connection. It can move between threads.
pub struct Session {
    connection: Connection,
    /// Decrypted bytes that the reader has not taken yet.
    plaintext: Vec<u8>,
    /// An estimate of the received bytes that do not form a whole record or message yet.
    incomplete_bytes: usize,
    is_closed: bool,
}

impl Session {
    /// Wraps a connection whose handshake has yet to begin.
    #[must_use]
    pub fn new(connection: impl Into<Connection>) -> Box<Session> {
        let mut connection = connection.into();
        // rustls needs no limit on its buffer, because `encrypt` limits the output.
        connection.set_buffer_limit(None);
        let plaintext = Vec::new();
        Box::new(Session { connection, plaintext, incomplete_bytes: 0, is_closed: false })
    }

    /// Whether the handshake needs more input.
    #[must_use]
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the handshake has had a HelloRetryRequest.
    #[must_use]
    pub fn has_requested_retry(&self) -> bool {
        self.connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest)
    }

    /// Whether [`Session::take_output`] has any records.
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// The verified certificate chain of the other side, leaf first. Empty if it sent none.
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// The host name that a client asked for (SNI).
    #[must_use]
    pub fn server_name(&self) -> Option<&str> {
        match &self.connection {
            Connection::Server(server) => server.server_name(),
            Connection::Client(_) => None,
        }
    }

    /// Processes received bytes, which may end anywhere in a record.
    ///
    /// # Errors
    /// The connection has failed. The plaintext before the error remains readable, and
    /// [`Session::take_output`] may have an alert for the other side.
    pub fn receive(&mut self, mut input: &[u8]) -> Result<(), rustls::Error> {
        let (input_bytes, mut decrypted_bytes) = (input.len(), 0);
        let expected_bytes = self.incomplete_bytes + input_bytes;
        while !input.is_empty() && !self.is_closed {
            // Reading from a slice fails only if rustls's buffer is full.
            let too_large = |_| rustls::InvalidMessage::HandshakePayloadTooLarge;
            self.connection.read_tls(&mut input).map_err(too_large)?;
            let outcome = self.connection.process_new_packets();
            let mut reader = self.connection.reader();
            while let Ok(record) = reader.fill_buf() {
                let size = record.len();
                if size == 0 {
                    self.is_closed = true;
                    break;
                }
                if decrypted_bytes == 0 {
                    self.plaintext.reserve(expected_bytes);
                }
                self.plaintext.extend_from_slice(record);
                reader.consume(size);
                decrypted_bytes += size + RECORD_OVERHEAD_BYTES_MAX;
            }
            outcome?;
        }
        self.incomplete_bytes = match decrypted_bytes {
            0 => expected_bytes.min(INCOMPLETE_BYTES_MAX),
            // A record has ended within this input, so only bytes of this input can be left.
            _ => expected_bytes.saturating_sub(decrypted_bytes).min(input_bytes),
        };
        if expected_bytes > RECEIVE_BUFFER_BYTES {
            // rustls shrinks its buffer only at the start of a read, and the next may be far off.
            let _would_block = self.connection.read_tls(&mut NoInput);
        }
        Ok(())
    }

    /// The decrypted bytes that have not been read yet.
    #[must_use]
    pub fn plaintext(&self) -> &[u8] {
        &self.plaintext
    }

    /// Moves the decrypted bytes to the end of `into`, and returns their count.
    pub(super) fn take_plaintext(&mut self, into: &mut Vec<u8>) -> usize {
        let plaintext = std::mem::take(&mut self.plaintext);
        let size = plaintext.len();
        if into.is_empty() && size > 0 {
            *into = plaintext;
        } else {
            into.extend_from_slice(&plaintext);
        }
        size
    }

    /// Whether the other side has sent its close_notify alert.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Encrypts up to `ENCRYPT_BYTES_MAX` from the front of `queue`. Small buffers share records.
    pub(super) fn encrypt(&mut self, queue: &mut VecDeque<Bytes>) -> io::Result<Vec<Bytes>> {
        let size = queue.iter().map(Bytes::len).sum::<usize>().min(ENCRYPT_BYTES_MAX);
        let records = size.div_ceil(RECORD_BYTES_MAX).max(1);
        let mut output = Vec::with_capacity(size + records * RECORD_OVERHEAD_BYTES_MAX);
        // One at a time, so that rustls's copy of each record stays in the CPU's cache.
        for _ in 0..records {
            self.encrypt_record(queue)?;
            self.append_output(&mut output);
        }
        Ok(if output.is_empty() { Vec::new() } else { vec![output.into()] })
    }

    fn encrypt_record(&mut self, queue: &mut VecDeque<Bytes>) -> io::Result<()> {
        let (mut slices, mut size) = (Vec::with_capacity(QUEUE_CAPACITY), 0);
        for buffer in queue.iter() {
            let part = &buffer[..buffer.len().min(RECORD_BYTES_MAX - size)];
            slices.push(IoSlice::new(part));
            size += part.len();
            if size == RECORD_BYTES_MAX {
                break;
            }
        }
        let mut taken = self.connection.writer().write_vectored(&slices)?;
        if taken == 0 && size > 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        while let Some(buffer) = queue.pop_front_if(|buffer| buffer.len() <= taken) {
            taken -= buffer.len();
        }
        if let Some(buffer) = queue.front_mut() {
            buffer.advance(taken);
        }
        Ok(())
    }

    /// Queues the close_notify alert, unless an alert has already ended the connection.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }

    /// Takes the records that are ready. They must be sent before any that are taken later.
    pub fn take_output(&mut self) -> Vec<Bytes> {
        let mut output = Vec::new();
        self.append_output(&mut output);
        if output.is_empty() { Vec::new() } else { vec![output.into()] }
    }

    fn append_output(&mut self, output: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(output).expect("a write to memory succeeds");
        }
    }

    /// An estimate of the memory that the session holds.
    pub(super) fn memory_bytes(&self) -> usize {
        SESSION_BYTES + self.incomplete_bytes + self.plaintext.capacity()
    }
}

struct NoInput;

impl Read for NoInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }
}
