//! The handshake of a connection to a peer.

use std::io;

use ringbolt_connect::tls::server_name;
use ringbolt_io::Stream;
use rustls::ClientConnection;

use super::Handshakes;
use super::counts::Kind;
use crate::config::url::Url;
use crate::net::socket::{Session, Socket, describe};

const CLOSED: &str = "tls: the peer closed the connection during the handshake; check that it \
                      listens on an https:// or unixs:// URL, and see its log";

impl Handshakes {
    /// Secures a new connection to the peer at `url`. The caller limits the time.
    ///
    /// # Errors
    /// The cause and the next step. With TLS 1.3, a peer's rejection of our certificate arrives
    /// later, as the error of the first read.
    pub async fn dial(&self, stream: Stream, url: &Url) -> io::Result<Socket> {
        let connection = ClientConnection::new(self.tls.peer_client_config(), server_name(url)?);
        let mut session = Session::new(connection.map_err(|error| failed(&error))?);
        let outcome = exchange(&stream, &mut session).await;
        Kind::DialedPeer.count(outcome.is_ok());
        outcome.map(|()| Socket::new(stream, Some(session)))
    }
}

async fn exchange(stream: &Stream, session: &mut Session) -> io::Result<()> {
    loop {
        stream.write(session.take_output()).await?;
        if !session.is_handshaking() {
            return Ok(());
        }
        let (Ok(1..), input) = stream.read(Vec::new()).await else {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, CLOSED));
        };
        if let Err(error) = session.receive(&input) {
            stream.write_without_waiting(session.take_output());
            return Err(failed(&error));
        }
    }
}

fn failed(error: &rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, describe(error))
}
