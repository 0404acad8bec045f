//! How much history automatic compaction keeps: `--auto-compaction-mode` and its retention.

use std::fmt;

use super::number::GoDuration;
use super::size;

const HOUR_NS: i64 = 3_600_000_000_000;

/// The two settings, as they were typed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoCompaction {
    /// `--auto-compaction-mode`.
    pub mode: String,
    /// `--auto-compaction-retention`.
    pub retention: String,
}

/// The history to keep. An amount of 0 or less disables automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The revisions written within this much time before now.
    Time(GoDuration),
    /// This many revisions.
    Revisions(i64),
    /// At most this many bytes.
    Bytes(i64),
}

/// Checks a value of `--auto-compaction-mode`.
///
/// # Errors
/// etcd's message.
pub fn check_mode(mode: &str) -> Result<(), String> {
    match mode {
        "periodic" | "revision" | "size" => Ok(()),
        "" => Err("undefined auto-compaction-mode".to_owned()),
        other => Err(format!("unknown auto-compaction-mode {other:?}")),
    }
}

impl AutoCompaction {
    /// Parses the retention. A bare number means hours, revisions or bytes, by the mode. As in
    /// etcd, a duration in `revision` mode means as many revisions as it has nanoseconds.
    ///
    /// # Errors
    /// etcd's message, which wraps Go's duration error, or ours for a size.
    pub fn parse(&self) -> Result<Retention, String> {
        // Templates often leave it empty, which disables compaction as 0 does.
        let text = if self.retention.is_empty() { "0" } else { &self.retention };
        let number = text.parse::<i64>().ok().filter(|number| *number >= 0);
        let invalid = |reason| format!("error parsing CompactionRetention: {reason}");
        let duration = || GoDuration::parse(text).map_err(invalid);
        match (self.mode.as_str(), number) {
            ("size", _) => {
                number.or_else(|| size::parse(text)).map(Retention::Bytes).ok_or_else(|| {
                    invalid(format!("{text:?} is no size; in size mode, write {}", size::FORMS))
                })
            }
            ("revision", Some(revisions)) => Ok(Retention::Revisions(revisions)),
            ("revision", None) => duration().map(|duration| Retention::Revisions(duration.0)),
            (_, Some(hours)) => Ok(Retention::Time(GoDuration(hours.saturating_mul(HOUR_NS)))),
            (_, None) => duration().map(Retention::Time),
        }
    }
}

impl Retention {
    /// The amount in nanoseconds, revisions or bytes.
    #[must_use]
    pub fn amount(self) -> i64 {
        let (Self::Time(GoDuration(amount)) | Self::Revisions(amount) | Self::Bytes(amount)) = self;
        amount
    }
}

impl fmt::Display for Retention {
    /// For the log of the start, where etcd shows revisions as a duration too.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Retention::Bytes(bytes) => write!(f, "{bytes}B"),
            _ => GoDuration(self.amount()).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Outcome;
    use crate::config::tests::{expect_run, load_args};

    #[test]
    fn a_keyspace_inherits_what_it_does_not_set() {
        let load = |keys: &str| {
            let keyspace = format!("--keyspace=e,listen-client-urls=http://127.0.0.1:2479,{keys}");
            load_args(&["ringbolt", "--auto-compaction-retention=5h", &keyspace])
        };
        let (config, notices) =
            expect_run(load("auto-compaction-mode=size,auto-compaction-retention=5"));
        let retentions = config.keyspaces.iter().map(|it| it.auto_compaction.parse());
        assert!(
            retentions.eq([Retention::Time(GoDuration(5 * HOUR_NS)), Retention::Bytes(5)].map(Ok))
        );
        assert!(notices.iter().any(|notice| notice.message.contains("write a unit")));
        for keys in ["auto-compaction-mode=size", "auto-compaction-mode=bytes"] {
            assert!(matches!(load(keys), Outcome::Exit(_)), "{keys}");
        }
    }

    #[test]
    fn the_mode_decides_the_unit() {
        let parse = |mode: &str, retention: &str| {
            AutoCompaction { mode: mode.into(), retention: retention.into() }.parse()
        };
        assert_eq!(parse("periodic", "2"), Ok(Retention::Time(GoDuration(2 * HOUR_NS))));
        assert_eq!(parse("revision", "10m"), Ok(Retention::Revisions(600_000_000_000)));
        for (text, bytes) in [("512MiB", 512 << 20), ("1GB", 1_000_000_000), ("7", 7), ("", 0)] {
            assert_eq!(parse("size", text), Ok(Retention::Bytes(bytes)));
        }
        for (mode, text) in [("size", "1h"), ("size", "-1"), ("periodic", "512MiB")] {
            assert!(parse(mode, text).is_err(), "{mode} {text}");
        }
    }
}
