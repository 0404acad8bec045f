//! Where, when and with which command line a report was made.

use jiff::Timestamp;
use procfs::{CpuInfo, Current};
use ringbolt_connect::text::shell_word;
use serde::{Deserialize, Serialize};

/// Replaces a password.
const HIDDEN: &str = "***";
/// The value of a flag with one of these words in its name is hidden.
const SECRET_WORDS: [&str; 3] = ["password", "secret", "token"];

/// The circumstances of a report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Context {
    /// The version of this program.
    pub tool_version: String,
    /// The command line, without passwords.
    pub command: Vec<String>,
    /// The start of the command, in RFC 3339.
    pub started: String,
    /// The machine of the client.
    pub machine: Machine,
}

/// The properties of a machine that affect its results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The model of the CPU, or the architecture if the kernel names no model.
    pub cpu: String,
    /// The logical CPUs that this process may use.
    pub cores: usize,
    /// The physical memory.
    pub ram_bytes: u64,
    /// The name and release of the kernel.
    pub kernel: String,
}

impl Context {
    /// Describes this process.
    pub fn capture(started: Timestamp) -> Context {
        let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        let program = words.next().and_then(|path| path.rsplit('/').next().map(str::to_owned));
        Context {
            tool_version: env!("CARGO_PKG_VERSION").to_owned(),
            command: without_passwords(program.into_iter().chain(words)),
            started: format!("{started:.0}"),
            machine: Machine::this(),
        }
    }

    /// Returns the words of the command line, quoted for a POSIX shell.
    pub fn shell_words(&self) -> Vec<String> {
        self.command.iter().map(|word| shell_word(word)).collect()
    }
}

impl Machine {
    fn this() -> Machine {
        let (system, memory) = (rustix::system::uname(), rustix::system::sysinfo());
        let model = CpuInfo::current().ok().and_then(|it| it.model_name(0).map(str::to_owned));
        let (name, release) = (system.sysname(), system.release());
        Machine {
            cpu: model.unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            ram_bytes: u64::from(memory.mem_unit).saturating_mul(memory.totalram as _),
            kernel: format!("{} {}", name.to_string_lossy(), release.to_string_lossy()),
        }
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let gib = self.ram_bytes as f64 / f64::from(1 << 30);
        write!(out, "{}, {} cores, {gib:.1} GiB RAM, {}", self.cpu, self.cores, self.kernel)
    }
}

/// Returns a command line without its secrets.
pub fn without_passwords(words: impl Iterator<Item = String>) -> Vec<String> {
    let mut previous = String::new();
    let hide = |word: String| {
        let is_value = previous.starts_with('-') && !previous.contains('=');
        let shown = if is_value { flag_value(&previous, &word) } else { flag(&word) };
        previous = word;
        shown
    };
    words.map(hide).collect()
}

/// Returns a word such as `--name=value` without its secret.
fn flag(word: &str) -> String {
    match word.split_once('=') {
        Some((name, value)) if name.starts_with('-') => {
            format!("{name}={}", flag_value(name, value))
        }
        _ => without_url_passwords(word),
    }
}

/// Returns the value of a flag without its secret. The value may be a flag for a server.
pub fn flag_value(name: &str, value: &str) -> String {
    match value.split_once(':') {
        _ if SECRET_WORDS.iter().any(|word| name.contains(word)) => HIDDEN.to_owned(),
        Some((user, _)) if name.ends_with("user") => format!("{user}:{HIDDEN}"),
        _ => flag(value),
    }
}

/// Hides the passwords of the URLs in a name or message.
pub fn message(text: &str) -> String {
    text.split(' ').map(without_url_passwords).collect::<Vec<_>>().join(" ")
}

/// Hides the password in each `name:password@host` and `password=` parameter of a list of URLs.
fn without_url_passwords(urls: &str) -> String {
    let hide = |part: &str| match part.rsplit_once('@') {
        Some((credentials, host)) if !part.starts_with('/') => match credentials.split_once(':') {
            Some((name, _)) => format!("{name}:{HIDDEN}@{host}"),
            None => part.to_owned(),
        },
        _ => part.to_owned(),
    };
    let urls = urls.split("://").map(hide).collect::<Vec<_>>().join("://");
    let hide = |part: &str| match part.split_once("password=") {
        Some((before, _)) => format!("{before}password={HIDDEN}"),
        None => part.to_owned(),
    };
    urls.split('&').map(hide).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::without_passwords;

    #[test]
    fn passwords_are_removed_in_every_spelling() {
        for (given, shown) in [
            ("--user root:a:b put", "--user root:*** put"),
            ("--user=root:a=b --password=c", "--user=root:*** --password=***"),
            ("--user root --password --a=b put", "--user root --password *** put"),
            (
                "--endpoints=http://a:b@c:1,http://d:e/@f@g",
                "--endpoints=http://a:***@c:1,http://d:***@g",
            ),
            ("a:b@c:1 postgres://c/d?password=e&f=g", "a:***@c:1 postgres://c/d?password=***&f=g"),
            ("--etcd-flag --a-password=b --x=1", "--etcd-flag --a-password=*** --x=1"),
            ("--etcd-flag=--a-user=b:c --tls", "--etcd-flag=--a-user=b:*** --tls"),
            ("unix:///run/a:b@c http://c:1", "unix:///run/a:b@c http://c:1"),
        ] {
            assert_eq!(without_passwords(given.split(' ').map(str::to_owned)).join(" "), shown);
        }
    }
}
