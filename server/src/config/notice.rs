//! Log lines as values, so that they can be collected before the logger is open.

use serde_json::Value;

/// A log level, named as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Detail for troubleshooting.
    Debug,
    /// Normal operation.
    Info,
    /// An unexpected condition that the server tolerates.
    Warn,
    /// A failed operation.
    Error,
    /// A broken invariant.
    Panic,
    /// An error that ends the process.
    Fatal,
}

impl Level {
    /// Returns the level's name in log lines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }

    /// Parses a value of `--log-level`. An empty value means `info`.
    #[must_use]
    pub fn parse(word: &str) -> Option<Level> {
        let word = match word.to_ascii_lowercase() {
            word if word.is_empty() => "info".to_owned(),
            word if word == "warning" => "warn".to_owned(),
            // zap has this level between error and panic; nothing is logged at it.
            word if word == "dpanic" => "panic".to_owned(),
            word => word,
        };
        let all =
            [Level::Debug, Level::Info, Level::Warn, Level::Error, Level::Panic, Level::Fatal];
        all.into_iter().find(|level| level.as_str() == word)
    }
}

/// A log line that has not been written yet.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// The line is dropped if this is below `--log-level`.
    pub level: Level,
    /// The `msg` field.
    pub message: String,
    /// Additional structured fields.
    pub fields: Fields,
}

/// The structured fields of a log line, in output order.
pub type Fields = Vec<(&'static str, Value)>;

impl Notice {
    /// Creates a notice at any level.
    #[must_use]
    pub fn new(level: Level, message: &str, fields: Fields) -> Notice {
        Notice { level, message: message.to_owned(), fields }
    }

    /// Creates an `info` notice.
    #[must_use]
    pub fn info(message: &str, fields: Fields) -> Notice {
        Notice::new(Level::Info, message, fields)
    }

    /// Creates a `warn` notice.
    #[must_use]
    pub fn warn(message: &str, fields: Fields) -> Notice {
        Notice::new(Level::Warn, message, fields)
    }

    /// Creates a `fatal` notice.
    #[must_use]
    pub fn fatal(message: &str, fields: Fields) -> Notice {
        Notice::new(Level::Fatal, message, fields)
    }
}
