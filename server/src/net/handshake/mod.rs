//! TLS handshakes. Those of accepted connections run on threads of their own, so that a storm of
//! them cannot stall a shard.
//!
//! ```text
//! listener's shard                 handshake thread
//! Acceptor::submit ══ mailbox ══► Worker::run: handshake ─► (peers: address check, first line)
//! Acceptor::next ◄═══ mailbox ═══ the socket with its session and identity, or the cause
//! ```
//! Peers have their own thread, so clients cannot delay them. A listener with more than half of
//! its handshakes in progress is *crowded*, and then gives up on clients that keep it waiting.
//!
//! Dialing is rare and paced by this member, so that handshake runs on the dialer's shard.

mod acceptor;
mod address;
mod counts;
mod dial;
mod hello;
mod limits;
mod worker;

use std::rc::Rc;
use std::sync::{Arc, mpsc};

use ringbolt_io::{Engine, Executor, error_text, mailbox, make_driver, process};

pub use self::acceptor::{Accepted, Acceptor};
pub use self::counts::counts;
pub use self::hello::{Hello, new_session};

use self::limits::{CLIENT_THREAD_NICE, CLIENT_THREADS_MAX, CORES_PER_THREAD, QUEUED_JOBS_MAX};
use self::worker::{Job, Worker};
use crate::config::Config;
use crate::net::tls::Tls;

/// The handshake threads of the process, which all shards share. They end with their last user.
pub struct Handshakes {
    tls: Arc<Tls>,
    client_threads: Vec<mailbox::Sender<Job>>,
    peer_threads: Vec<mailbox::Sender<Job>>,
}

impl Handshakes {
    /// Starts the threads that the TLS listeners of `config` need, if any. A thread that panics
    /// calls `on_panic`.
    ///
    /// # Errors
    /// The process is out of threads or file descriptors.
    pub fn start(
        config: &Config,
        tls: &Arc<Tls>,
        on_panic: impl Fn() + Clone + Send + 'static,
    ) -> Result<Arc<Handshakes>, String> {
        let spawn = |name, nice| {
            spawn_thread(name, nice, tls.clone(), on_panic.clone())
                .map_err(|error| format!("TLS handshakes: {}", error_text(&error)))
        };
        let (mut client_threads, mut peer_threads) = (Vec::new(), Vec::new());
        if config.client_side_urls().any(|url| url.is_tls()) {
            for _ in 0..(process::cores() / CORES_PER_THREAD).clamp(1, CLIENT_THREADS_MAX) {
                client_threads.push(spawn("tls-clients", CLIENT_THREAD_NICE)?);
            }
        }
        if config.listen_peer_urls.iter().any(|url| url.is_tls()) {
            peer_threads.push(spawn("tls-peers", 0)?);
        }
        Ok(Arc::new(Handshakes { tls: tls.clone(), client_threads, peer_threads }))
    }
}

/// Spawns a thread that runs each job of the returned mailbox as a task.
fn spawn_thread(
    name: &str,
    nice: i32,
    tls: Arc<Tls>,
    on_panic: impl Fn() + Send + 'static,
) -> std::io::Result<mailbox::Sender<Job>> {
    let (report, started) = mpsc::channel();
    let body = move || {
        process::lower_thread_priority(nice);
        // Unlike io_uring, epoll reads nothing ahead, so a used socket can still be detached.
        let executor = match make_driver(Engine::Epoll, process::seed()) {
            Ok((driver, _)) => Executor::new(driver),
            Err(error) => return drop(report.send(Err(std::io::Error::other(error.to_string())))),
        };
        let io = executor.io();
        let (sender, jobs) = mailbox::mailbox(&io, QUEUED_JOBS_MAX);
        drop(report.send(Ok(sender)));
        let worker = Rc::new(Worker::new(&io, tls));
        executor.run(async move {
            while let Some(job) = jobs.receive().await {
                io.spawn("handshake", worker.clone().run(job));
            }
        });
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(body)).is_err() {
            on_panic();
        }
    })?;
    started.recv().map_err(std::io::Error::other)?
}
