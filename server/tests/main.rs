//! Tests of the built server. They are one program, so that they are linked once and run together.
//!
//! They share a process: a test has its own directory, binds no fixed port, and leaves the
//! environment, the working directory and the umask alone. A test that needs root, or a program
//! that is not on every Linux system, checks for it with `ringbolt_test_support::skip`.

mod access;
#[path = "accidents/main.rs"]
mod accidents;
#[path = "advice/main.rs"]
mod advice;
mod cluster;
mod config_check;
mod cores;
mod directories;
mod discovery;
mod member_folder;
#[path = "memory/main.rs"]
mod memory;
mod nearby;
#[path = "power_cut/main.rs"]
mod power_cut;
mod process;
mod sockets;
#[path = "spans/main.rs"]
mod spans;
mod stages;
mod support;
mod survivors;
mod tls;
