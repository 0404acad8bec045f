//! `mysql://` URLs: the DSN of Go's driver, which kine takes, and the ordinary form of a URL.

use std::fmt;

use super::{TlsFlags, UrlParts, address, decoded, host_and_port, parameters};

const DEFAULT_DSN: &str = "root@unix(/var/run/mysqld/mysqld.sock)/";
const DEFAULT_TLS_DSN: &str = "root@tcp(127.0.0.1)/";

/// Whether a connection uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsUse {
    /// Plaintext.
    Never,
    /// If the server offers it.
    Preferred,
    /// Without TLS, no connection is made.
    Required,
}

/// How to reach a MySQL or MariaDB database.
pub struct Server {
    /// The account.
    pub user: Option<String>,
    /// Its password.
    pub password: Option<String>,
    /// A name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The path of a Unix socket, which replaces host and port.
    pub socket: Option<String>,
    /// The database with the table.
    pub database: String,
    /// Whether to use TLS.
    pub tls_use: TlsUse,
    /// The files for it.
    pub tls: TlsFlags,
    /// Whether the server may ask for the password itself, as it does with PAM or IAM.
    pub allows_cleartext_password: bool,
}

/// Parses what follows `mysql://`.
pub(super) fn parse(
    rest: &str,
    tls: TlsFlags,
    ignored: &mut Vec<String>,
) -> Result<Server, String> {
    tls.check_pair()?;
    let has_flags = tls.is_set();
    let rest = match rest {
        "" if has_flags => DEFAULT_TLS_DSN,
        "" => DEFAULT_DSN,
        rest => rest,
    };
    let url = split_dsn(rest).unwrap_or_else(|| UrlParts::split(rest))?;
    if url.hosts.contains(['(', ')']) {
        return Err("expected tcp(HOST:PORT)/ or unix(PATH)/ after the password".into());
    }
    let (host, port) = host_and_port(url.hosts)?;
    let mut server = Server {
        user: url.user,
        password: url.password,
        host: if host.is_empty() { "127.0.0.1" } else { host }.into(),
        port: port.unwrap_or(3306),
        socket: None,
        database: if url.database.is_empty() { "kubernetes".into() } else { url.database },
        tls_use: if has_flags { TlsUse::Required } else { TlsUse::Never },
        tls,
        allows_cleartext_password: false,
    };
    for (name, value) in url.parameters {
        match (&*name, &*value) {
            ("socket", _) => server.socket = Some(value),
            ("allowCleartextPasswords", "true" | "1") => server.allows_cleartext_password = true,
            // As in kine, the flags replace this parameter.
            ("tls", _) if has_flags => {}
            ("tls", "false" | "0") => server.tls_use = TlsUse::Never,
            ("tls", "true" | "1") => server.tls_use = TlsUse::Required,
            ("tls", "skip-verify") => {
                (server.tls_use, server.tls.skip_verify) = (TlsUse::Required, true);
            }
            ("tls", "preferred") => {
                (server.tls_use, server.tls.skip_verify) = (TlsUse::Preferred, true);
            }
            // Ignoring another driver's demand for TLS would send the data in plaintext.
            (name, _) if name == "tls" || name.contains("ssl") => {
                let values = "tls=true, tls=false, tls=skip-verify or tls=preferred";
                return Err(format!("{name} is not understood; use {values}, or --ca-file"));
            }
            _ => ignored.push(format!("the parameter {}", name.escape_debug())),
        }
    }
    Ok(server)
}

/// Splits `[USER[:PASSWORD]@][NETWORK[(ADDRESS)]]/DATABASE[?PARAMETERS]`; `None` for other forms.
/// The password is not encoded and may hold any character, so the search starts at the end.
fn split_dsn(dsn: &str) -> Option<Result<UrlParts<'_>, String>> {
    let (server, rest) = dsn.rsplit_once('/')?;
    let (credentials, server) = server.rsplit_once('@').unwrap_or(("", server));
    let (network, address) = match server.split_once('(') {
        Some((network, address)) => (network, address.strip_suffix(')')?),
        None => (server, ""),
    };
    let (hosts, socket) = match (network, address) {
        ("" | "tcp" | "tcp4" | "tcp6", hosts) => (hosts, None),
        ("unix", "") => ("", Some("/tmp/mysql.sock")),
        ("unix", path) => ("", Some(path)),
        _ => return None,
    };
    let (database, query) = rest.split_once('?').unwrap_or((rest, ""));
    if database.contains('@') {
        return None;
    }
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let optional = |part: &str| (!part.is_empty()).then(|| part.to_owned());
    Some(parameters(query).and_then(|mut parameters| {
        parameters.extend(socket.map(|path| ("socket".to_owned(), path.to_owned())));
        let (user, password) = (optional(user), optional(password));
        Ok(UrlParts { user, password, hosts, database: decoded(database)?, parameters })
    }))
}

impl fmt::Display for Server {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            Some(path) => write!(out, "mysql://unix({path})/{}", self.database),
            None => {
                write!(out, "mysql://tcp({})/{}", address(&self.host, self.port), self.database)
            }
        }
    }
}
