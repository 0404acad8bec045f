//! raft-rs logs through `slog`. `Effects` carries the same information, so its log lines are
//! discarded before they are formatted.

pub(crate) fn silent() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}
