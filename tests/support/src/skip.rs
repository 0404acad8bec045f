//! Reports the checks that a test skips because this machine cannot run them. Cargo counts such
//! tests as passed, so each prints a line.

use std::fmt::Display;
use std::io::Write;
use std::process::Command;

/// Reports that the calling test leaves out a check because of `reason`.
///
/// # Panics
/// With `SKIPS=fail`, as in CI.
pub fn report(reason: impl Display) {
    assert!(std::env::var("SKIPS").as_deref() != Ok("fail"), "SKIPS=fail, but {reason}");
    print(reason);
}

/// Reports a check that is skipped because it needs root. `SKIPS=fail` allows this, because the
/// quick tests must pass for any user.
pub fn report_needs_root(what: &str) {
    print(format_args!("{what} needs root"));
}

/// Whether the command line `probe` fails here, which is then reported.
#[must_use]
pub fn cannot_run(probe: &str) -> bool {
    let words = Vec::from_iter(probe.split(' '));
    match Command::new(words[0]).args(&words[1..]).output() {
        Ok(output) if output.status.success() => return false,
        Ok(output) => {
            report(format!("`{probe}` fails: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        Err(error) => report(format!("`{probe}` fails: {error}; install {}", words[0])),
    }
    true
}

/// Whether strace is missing or may not trace, which is then reported.
#[must_use]
pub fn lacks_strace() -> bool {
    cannot_run("strace -D -o/dev/null true")
}

fn print(reason: impl Display) {
    let thread = std::thread::current();
    let line = format!("not checked: {}: {reason}\n", thread.name().unwrap_or("a test"));
    // Not `eprint!`, whose output the test harness hides.
    let _closed = std::io::stderr().write_all(line.as_bytes());
}
