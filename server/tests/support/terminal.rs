//! Runs a line of shell on a pseudo-terminal, as its controlling terminal, with `script`.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ringbolt_test_support::skip;
use rustix::process::Pid;

use super::{Harness, PATIENCE, server_path};

/// A terminal, which closes when it is dropped.
pub struct Terminal {
    script: Child,
    output: Receiver<Vec<u8>>,
    screen: Vec<u8>,
    /// How much of the screen `expect` has passed.
    seen: usize,
}

/// Whether this machine cannot run these tests, which is then reported.
pub fn is_missing() -> bool {
    skip::cannot_run("env --default-signal script -qec true /dev/null")
}

impl Terminal {
    /// Runs `line` in the harness's directory, with `ringbolt` in `PATH` and no ignored signal.
    pub fn run(harness: &Harness, line: &str) -> Terminal {
        let programs = Path::new(server_path()).parent().expect("a directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
        let mut command = harness.wrapped("env");
        command.args(["--default-signal", "script", "-qefc", line, "/dev/null"]);
        command.env_clear().envs([("PATH", &*path), ("SHELL", "/bin/sh"), ("NO_COLOR", "1")]);
        let mut script =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("script");
        let (mut stdout, (sender, output)) = (script.stdout.take().expect("a pipe"), channel());
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(size @ 1..) = stdout.read(&mut buffer) {
                let _the_test_may_be_over = sender.send(buffer[..size].to_vec());
            }
        });
        Terminal { script, output, screen: Vec::new(), seen: 0 }
    }

    /// Waits for the next `text`. Returns the output since the previous call, up to and with it.
    pub fn expect(&mut self, text: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let new = String::from_utf8_lossy(&self.screen[self.seen..]).into_owned();
            if let Some(at) = new.find(text) {
                self.seen += at + text.len();
                return new[..at + text.len()].to_owned();
            }
            let more = self.output.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let more = more.unwrap_or_else(|_| panic!("no {text:?} in:\n{new}"));
            self.screen.extend(more.into_iter().filter(|byte| *byte != b'\r'));
        }
    }

    /// Types `keys`.
    pub fn press(&mut self, keys: &str) {
        self.script
            .stdin
            .as_mut()
            .expect("a pipe")
            .write_all(keys.as_bytes())
            .expect("the terminal reads");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

/// Waits until `is_done`.
pub fn eventually(what: &str, is_done: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < PATIENCE, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// The process whose id a shell writes to `file`.
pub fn pid_in(harness: &Harness, file: &str) -> Pid {
    let read = || fs::read_to_string(harness.path.join(file)).ok()?.trim().parse().ok();
    eventually(&format!("{file} is written"), || read().is_some());
    read().and_then(Pid::from_raw).expect("a process id")
}

/// Waits for the end of a process that is not our child. A zombie counts as ended, because a
/// container's first process may never reap it.
pub fn await_end(pid: Pid) {
    let file = format!("/proc/{}/status", pid.as_raw_nonzero());
    eventually("the process ends", || {
        fs::read_to_string(&file).map_or(true, |status| status.contains("State:\tZ"))
    });
}
