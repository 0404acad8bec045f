//! Who is at the other end of an accepted socket.

use ringbolt_io::ClientAddress;

/// The identity of a client, for access checks and logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    /// The client's address, as logs show it.
    pub name: String,
    /// The pid, uid and gid of a Unix socket client (`SO_PEERCRED`).
    pub credentials: Option<(i32, u32, u32)>,
    /// The common name of a verified client certificate; empty if it has none.
    pub common_name: Option<String>,
    /// The connection uses TLS.
    pub is_tls: bool,
    /// The user to whom `--unix-allow` maps the client's credentials.
    pub socket_user: Option<String>,
}

impl ClientInfo {
    /// The address without its port, or the process behind a Unix socket.
    #[must_use]
    pub fn host(&self) -> &str {
        let host = match self.credentials {
            Some(_) => {
                self.name.rsplit_once(" (").and_then(|(_, process)| process.strip_suffix(')'))
            }
            None => self.name.rsplit_once(':').map(|(host, _)| host),
        };
        host.unwrap_or(&self.name)
    }

    /// The authenticated `user`, or else the name that the connection itself has shown.
    #[must_use]
    pub fn user_or_name<'a>(&'a self, user: Option<&'a str>) -> Option<&'a str> {
        user.or(self.common_name.as_deref().filter(|name| !name.is_empty()))
            .or(self.socket_user.as_deref())
    }
}

impl From<ClientAddress> for ClientInfo {
    fn from(client: ClientAddress) -> ClientInfo {
        ClientInfo {
            name: client.name,
            credentials: client.credentials,
            common_name: None,
            is_tls: false,
            socket_user: None,
        }
    }
}
