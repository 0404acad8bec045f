//! Where kine's table is: the URL and the TLS flags, in the forms that kine and k3s accept.
//!
//! A URL may hold a password, so no message quotes it and no type here has `Debug`.

pub mod mysql;
pub mod postgres;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

/// Where kine and k3s look for the URL.
const URL_VARIABLES: [&str; 2] = ["KINE_ENDPOINT", "K3S_DATASTORE_ENDPOINT"];
const FORMS: &str = "sqlite://PATH, postgres://USER:PASSWORD@HOST:PORT/DATABASE or \
                     mysql://USER:PASSWORD@tcp(HOST:PORT)/DATABASE";

/// Looks up an environment variable; an empty one counts as unset.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The TLS flags, under the names of kine and of k3s.
#[derive(clap::Args, Clone, Default)]
#[command(next_help_heading = "TLS to the database")]
pub struct TlsFlags {
    /// CA of the database server [env: KINE_CA_FILE, K3S_DATASTORE_CAFILE]
    #[arg(long, alias = "datastore-cafile", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Client certificate [env: KINE_CERT_FILE, K3S_DATASTORE_CERTFILE]
    #[arg(long, alias = "datastore-certfile", value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Key of the client certificate [env: KINE_KEY_FILE, K3S_DATASTORE_KEYFILE]
    #[arg(long, alias = "datastore-keyfile", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Use TLS without verifying the server's certificate
    #[arg(long)]
    pub skip_verify: bool,
}

/// A database with kine's table. `Display` names it without user and password.
pub enum Endpoint {
    /// The path of the file.
    Sqlite(PathBuf),
    /// PostgreSQL.
    Postgres(Box<postgres::Server>),
    /// MySQL or MariaDB.
    Mysql(Box<mysql::Server>),
}

impl Endpoint {
    /// Parses `url`, the value of `flag`, or else that in the environment. Prints the warnings.
    pub fn resolve(flag: &str, url: Option<&str>, tls: &TlsFlags) -> Result<Endpoint, String> {
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let variable = || URL_VARIABLES.iter().find_map(|&name| Some((name, environment(name)?)));
        let Some((origin, url)) = url.map(|url| (flag, url.to_owned())).or_else(variable) else {
            return Err(format!("no database: give {flag} or {}", URL_VARIABLES.join(" or ")));
        };
        let mut ignored = Vec::new();
        let endpoint =
            Endpoint::parse(&url, tls.completed(&environment), &environment, &mut ignored)
                .map_err(|error| format!("{origin}: {error}"))?;
        for setting in ignored {
            eprintln!("warning: {setting} has no effect here");
        }
        Ok(endpoint)
    }

    /// Adds the settings without effect to `ignored`.
    fn parse(
        url: &str,
        tls: TlsFlags,
        environment: Environment<'_>,
        ignored: &mut Vec<String>,
    ) -> Result<Endpoint, String> {
        let path = match url.split_once("://") {
            Some(("postgres" | "postgresql", rest)) => {
                let server = postgres::parse(rest, tls, environment, ignored)?;
                return Ok(Endpoint::Postgres(Box::new(server)));
            }
            Some(("mysql", rest)) => {
                return Ok(Endpoint::Mysql(Box::new(mysql::parse(rest, tls, ignored)?)));
            }
            Some(("sqlite" | "litestream", rest)) => sqlite_path(rest)?,
            None if Path::new(url).exists() => url.into(),
            // A URL with credentials but no scheme must not be taken for a path, because the error
            // about the missing file would print the password.
            None if !url.is_empty() && !url.contains(['@', ' ']) => sqlite_path(url)?,
            _ => return Err(format!("not the URL of an SQL database; use {FORMS}")),
        };
        if tls.is_set() {
            ignored.push("TLS for SQLite".into());
        }
        Ok(Endpoint::Sqlite(path))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Sqlite(path) => path.display().fmt(out),
            Endpoint::Postgres(server) => server.fmt(out),
            Endpoint::Mysql(server) => server.fmt(out),
        }
    }
}

impl TlsFlags {
    fn completed(&self, environment: Environment<'_>) -> TlsFlags {
        let file = |flag: &Option<PathBuf>, name: &str| {
            let kine = || environment(&format!("KINE_{name}_FILE"));
            let k3s = || environment(&format!("K3S_DATASTORE_{name}FILE"));
            flag.clone().or_else(|| kine().or_else(k3s).map(PathBuf::from))
        };
        TlsFlags {
            ca_file: file(&self.ca_file, "CA"),
            cert_file: file(&self.cert_file, "CERT"),
            key_file: file(&self.key_file, "KEY"),
            skip_verify: self.skip_verify,
        }
    }

    fn is_set(&self) -> bool {
        self.skip_verify || [&self.ca_file, &self.cert_file, &self.key_file] != [&None; 3]
    }

    fn check_pair(&self) -> Result<(), String> {
        match self.cert_file.is_some() == self.key_file.is_some() {
            true => Ok(()),
            false => Err("a client certificate and its key go together; give both".into()),
        }
    }
}

/// The options after `?` tune kine's own connections, and do not change what the file holds.
fn sqlite_path(rest: &str) -> Result<PathBuf, String> {
    let path = rest.split('?').next().unwrap_or_default();
    Ok(match path.strip_prefix("file:") {
        Some(uri) => decoded(uri.strip_prefix("//").unwrap_or(uri))?.into(),
        None if path.is_empty() => "./db/state.db".into(),
        None => path.into(),
    })
}

/// The parts of `[USER[:PASSWORD]@]HOSTS[/DATABASE][?PARAMETERS]`, decoded except for the hosts.
struct UrlParts<'a> {
    user: Option<String>,
    password: Option<String>,
    hosts: &'a str,
    database: String,
    parameters: Vec<(String, String)>,
}

impl<'a> UrlParts<'a> {
    fn split(rest: &'a str) -> Result<UrlParts<'a>, String> {
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let parameters = parameters(query)?;
        // An unescaped '/' or '?' in the password ends the authority early. Refuse that, or the
        // rest of the password would be printed in messages.
        if database.contains('@') || parameters.iter().any(|(name, _)| name.contains('@')) {
            return Err(invalid("an @ after the host"));
        }
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let optional = |part: &str| (!part.is_empty()).then(|| decoded(part)).transpose();
        Ok(UrlParts {
            user: optional(user)?,
            password: optional(password)?,
            hosts,
            database: decoded(database)?,
            parameters,
        })
    }
}

fn parameters(query: &str) -> Result<Vec<(String, String)>, String> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decoded(name)?, decoded(&value.replace('+', " "))?))
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(pair).collect()
}

/// Splits `HOST`, `HOST:PORT` or `[IPV6]:PORT`.
fn host_and_port(address: &str) -> Result<(&str, Option<u16>), String> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port),
        _ => (address, ""),
    };
    let port = (!port.is_empty()).then(|| port.parse()).transpose();
    Ok((host.trim_matches(['[', ']']), port.map_err(|_| invalid("a port that is no number"))?))
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn decoded(text: &str) -> Result<String, String> {
    let text = percent_decode_str(text).decode_utf8();
    text.map(Into::into).map_err(|_| invalid("percent-encoded bytes that are not UTF-8"))
}

fn invalid(what: &str) -> String {
    format!("the URL has {what}; percent-encode special characters in the user and the password")
}
