//! Tests of the built server. They are one program, so that they are linked once and run together.
//!
//! They share a process: a test has its own directory, binds no fixed port, and leaves the
//! environment, the working directory and the umask alone. A test that needs root, or a program
//! that is not on every Linux system, checks for it with `ringbolt_test_support::skip`.

mod access;
mod accidents;
mod advice;
mod cluster;
mod config_check;
mod cores;
mod dev;
mod directories;
mod discovery;
mod failover;
mod gone;
mod health;
mod kept_folders;
mod member_folder;
mod memory;
mod modes;
mod nearby;
mod offline;
mod power_cut;
mod process;
mod rescue;
mod sockets;
mod spans;
mod stages;
mod streams;
mod support;
mod survivors;
mod terminal;
mod tls;
