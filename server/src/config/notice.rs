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

/// The readers of a line, which decide the log formats that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Only etcd's formats have the line. It is routine, or the human format says it elsewhere.
    Programs,
    /// Only the human format has the line.
    People,
    /// All formats have the line.
    Everyone,
}

impl Audience {
    /// The audience of a line that names none: people see only warnings and errors.
    #[must_use]
    pub fn of(level: Level) -> Audience {
        if level >= Level::Warn { Audience::Everyone } else { Audience::Programs }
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
    /// The formats that have the line.
    pub audience: Audience,
}

/// The structured fields of a log line, in output order.
pub type Fields = Vec<(&'static str, Value)>;

impl Notice {
    /// Creates a notice at any level.
    #[must_use]
    pub fn new(level: Level, message: &str, fields: Fields) -> Notice {
        Notice { level, message: message.to_owned(), fields, audience: Audience::of(level) }
    }

    /// The same notice for another audience.
    #[must_use]
    pub fn to(self, audience: Audience) -> Notice {
        Notice { audience, ..self }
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
