//! Passes a client's input to its session, and starts that over if rustls refuses the server name
//! of the ClientHello.

use rustls::{Error, PeerMisbehaved, ServerConnection};

use super::limits::SECOND_HELLO_BYTES_MAX;
use crate::net::socket::Session;
use crate::net::tls::{Side, Sni, Tls, mask_server_name};

/// How far the client's ClientHello has come.
pub enum Hello {
    /// The session has seen this input, and has not responded yet.
    First(Vec<u8>),
    /// A ClientHello whose server name was masked (see `tls::sni`) got a HelloRetryRequest. This
    /// input is held back until the second ClientHello is complete, so that it can be masked too.
    Second(Vec<u8>),
    /// The ClientHello is done with, and further input goes straight to the session.
    Over,
}

/// A listener's session for one connection.
pub fn new_session(tls: &Tls, side: Side, sni: Sni) -> Result<Box<Session>, Error> {
    let config = tls.server_config(side, sni).expect("a TLS listener has a certificate");
    ServerConnection::new(config).map(Session::new)
}

impl Hello {
    /// Like [`Session::receive`]. If rustls refuses the server name, it replaces the session with
    /// one from `new_masked`, and replays the input with the name masked.
    pub fn receive(
        &mut self,
        session: &mut Box<Session>,
        input: &[u8],
        mut new_masked: impl FnMut() -> Result<Box<Session>, Error>,
    ) -> Result<(), Error> {
        match std::mem::replace(self, Hello::Over) {
            Hello::First(mut seen) => match session.receive(input) {
                Err(Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName))
                    if !session.has_requested_retry() =>
                {
                    seen.extend(input);
                    let end = mask_server_name(&mut seen).unwrap_or(seen.len());
                    *session = new_masked()?;
                    session.receive(&seen[..end])?;
                    if session.has_requested_retry() {
                        *self = Hello::Second(Vec::new());
                    }
                    // The read may end inside a later record, which `Second` must see in full.
                    self.receive(session, &seen[end..], new_masked)?;
                }
                Ok(()) if !session.has_output() => {
                    seen.extend(input);
                    *self = Hello::First(seen);
                }
                outcome => outcome?,
            },
            Hello::Second(mut waiting) => {
                waiting.extend(input);
                if mask_server_name(&mut waiting).is_some()
                    || waiting.len() > SECOND_HELLO_BYTES_MAX
                {
                    return session.receive(&waiting);
                }
                *self = Hello::Second(waiting);
            }
            Hello::Over => session.receive(input)?,
        }
        Ok(())
    }
}
