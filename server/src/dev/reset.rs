//! `ringbolt dev reset`, and the control socket through which it reaches the store.
//!
//! The command never connects to the endpoint that it is given, and it knows neither gRPC nor a
//! key. The endpoint only names a control socket, on which nothing but a throw-away store listens.
//! That store then resets itself.
//!
//! ```text
//! unix://DIR/etcd.sock    ─► DIR/dev.sock
//! http://127.0.0.1:PORT   ─► @ringbolt-dev-PORT, which belongs to the same network namespace
//! ```
//! The request is the line `reset`, and the response is one line of JSON.

use std::io::{self, IsTerminal, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock, mpsc};

use ringbolt_engine::replica::Replica;
use ringbolt_engine::{Error, Reason};
use ringbolt_io::{Io, TaskHandle, error_text, mailbox, shell_word};
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Uid, geteuid};

use super::baseline::{Baseline, Reset};
use super::directories;
use super::limits::{
    CONTROL_REQUEST_TIME_MAX, CONTROL_RESPONSE_BYTES_MAX, CONTROL_RETRY_INTERVAL,
    CONTROL_SOCKETS_MAX, RESET_TIME_MAX,
};
use crate::config::secret::hide_in_urls;

const REQUEST: &[u8; 6] = b"reset\n";

type Response = Result<Reset, String>;
/// A request to the shard is the endpoint that was named, and the channel for the response.
type Requests = mailbox::Sender<(String, mpsc::SyncSender<Response>)>;

/// Runs the command. It prints the revision at which the store is reset.
pub fn run(endpoint: Option<&str>) -> ExitCode {
    let variable = std::env::var("ETCDCTL_ENDPOINTS").ok();
    let Some(endpoint) = endpoint.or(variable.as_deref()) else {
        super::complain("name the store's endpoint after reset, or set ETCDCTL_ENDPOINTS");
        return ExitCode::from(2);
    };
    match request(endpoint) {
        Ok(Reset { revision, puts, deletes }) => {
            let line = match io::stdout().is_terminal() {
                true => format!("Reset at revision {revision} (puts: {puts}, deletes: {deletes})."),
                false => revision.to_string(),
            };
            let _closed = writeln!(io::stdout(), "{line}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            super::complain(&hide_in_urls(&error));
            ExitCode::FAILURE
        }
    }
}

fn request(endpoint: &str) -> Response {
    let absent = |cause: &str| {
        format!(
            "{endpoint} is not a running store of ringbolt dev{cause}, so nothing was reset; give \
             the endpoint exactly as ringbolt dev has printed it"
        )
    };
    let address = control_address(endpoint).ok_or_else(|| absent(""))?;
    let connected = UnixStream::connect_addr(&address);
    let mut store = connected.map_err(|error| absent(&format!(" ({})", error_text(&error))))?;
    if !peer_user(&store).is_some_and(|owner| may_reset(geteuid(), owner)) {
        return Err(format!("{endpoint} belongs to another user; reset it as that user"));
    }
    let mut text = String::new();
    let sent = store.set_read_timeout(Some(RESET_TIME_MAX)).and_then(|()| store.write_all(REQUEST));
    let read = sent.and_then(|()| store.take(CONTROL_RESPONSE_BYTES_MAX).read_to_string(&mut text));
    let response = read.ok().and_then(|_| serde_json::from_str(&text).ok());
    response.unwrap_or_else(|| Err("the store has not answered; see its log".to_owned()))
}

/// The control socket of the throw-away store that would have this endpoint.
fn control_address(endpoint: &str) -> Option<SocketAddr> {
    if let Some(socket) = endpoint.strip_prefix("unix://") {
        return SocketAddr::from_pathname(directories::control_socket(Path::new(socket))?).ok();
    }
    let port: u16 = endpoint.strip_prefix("http://127.0.0.1:")?.parse().ok()?;
    SocketAddr::from_abstract_name(format!("ringbolt-dev-{port}")).ok()
}

fn peer_user(socket: &UnixStream) -> Option<Uid> {
    socket_peercred(socket).ok().map(|credentials| credentials.uid)
}

/// An abstract socket has no permissions, so both of its ends check this.
fn may_reset(caller: Uid, owner: Uid) -> bool {
    caller == owner || caller.is_root()
}

/// The store's side: threads wait on the control sockets, and a task on the shard does the work.
pub struct Control {
    /// The task takes it.
    baseline: Mutex<Baseline>,
    requests: OnceLock<Requests>,
}

impl Control {
    /// Nothing runs until `spawn_task` and `listen` are called.
    pub fn new(baseline: Baseline) -> Arc<Control> {
        Arc::new(Control { baseline: Mutex::new(baseline), requests: OnceLock::new() })
    }

    /// Spawns the task, which makes one reset at a time.
    pub fn spawn_task(&self, io: &Io, replica: Rc<Replica>) -> TaskHandle {
        let (requests, inbox) = mailbox::mailbox(io, CONTROL_SOCKETS_MAX);
        assert!(self.requests.set(requests).is_ok(), "the store has one keyspace");
        let mut baseline = std::mem::take(&mut *self.baseline.lock().expect("it is locked once"));
        io.spawn("reset", async move {
            while let Some((endpoint, respond)) = inbox.receive().await {
                let reset = baseline.restore(&replica).await;
                let response = reset.map_err(|error| explain(&error, &replica, &endpoint));
                let _has_room = respond.try_send(response);
            }
        })
    }

    /// Listens on the control socket of `endpoint`. The store must be ready.
    pub fn listen(&self, endpoint: &str) -> io::Result<()> {
        let address = control_address(endpoint).ok_or(io::ErrorKind::InvalidInput)?;
        let listener = UnixListener::bind_addr(&address)?;
        let requests = self.requests.get().expect("a ready store has its task").clone();
        let endpoint = endpoint.to_owned();
        let serve = move || {
            for caller in listener.incoming() {
                match caller {
                    Ok(caller) => drop(respond(caller, &endpoint, &requests)),
                    Err(_out_of_descriptors) => std::thread::sleep(CONTROL_RETRY_INTERVAL),
                }
            }
        };
        std::thread::Builder::new().name("control".to_owned()).spawn(serve).map(drop)
    }
}

fn respond(mut caller: UnixStream, endpoint: &str, requests: &Requests) -> io::Result<()> {
    if !peer_user(&caller).is_some_and(|user| may_reset(user, geteuid())) {
        return Ok(());
    }
    let mut request = [0; REQUEST.len()];
    caller.set_read_timeout(Some(CONTROL_REQUEST_TIME_MAX))?;
    caller.read_exact(&mut request)?;
    let (respond, response) = mpsc::sync_channel(1);
    if request == *REQUEST
        && requests.try_send((endpoint.to_owned(), respond)).is_ok()
        && let Ok(response) = response.recv()
    {
        caller.write_all((serde_json::to_string(&response)? + "\n").as_bytes())?;
    }
    Ok(())
}

fn explain(error: &Error, replica: &Replica, endpoint: &str) -> String {
    // Without the endpoint, a pasted command could compact another store. etcdctl refuses the flag
    // if the variable is set, as it often is here.
    let etcdctl = format!("ETCDCTL_ENDPOINTS={} etcdctl", shell_word(endpoint));
    let step = match error {
        Error::Refuse(Reason::NoSpace) => format!(
            "run `{etcdctl} compact --physical {}` and `{etcdctl} alarm disarm`, and reset again",
            replica.state().mvcc.revision()
        ),
        Error::Refuse(Reason::RequestTooLarge) => {
            "start ringbolt dev with a --max-request-bytes above the largest value".to_owned()
        }
        Error::Refuse(Reason::Corrupt) => format!("run `{etcdctl} alarm disarm`, and reset again"),
        _ => "reset again".to_owned(),
    };
    format!("the reset is incomplete: {}; {step}", crate::rpc::error::status(error).message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endpoints_of_dev_name_a_control_socket() {
        let socket = control_address("unix:///tmp/ringbolt-0123456789/etcd.sock").unwrap();
        assert_eq!(socket.as_pathname(), Some(Path::new("/tmp/ringbolt-0123456789/dev.sock")));
        let port = control_address("http://127.0.0.1:2379").unwrap();
        assert_eq!(port.as_abstract_name(), Some(&b"ringbolt-dev-2379"[..]));
        for other in [
            "",
            "unix:///srv/store/etcd.sock",
            "unix:///tmp/ringbolt-0123456789/client.sock",
            "https://127.0.0.1:2379",
            "http://192.0.2.1:2379",
            "http://127.0.0.1:2379,http://127.0.0.1:2479",
        ] {
            assert!(control_address(other).is_none(), "{other}");
        }
    }
}
