//! What a failed call means, and what to do about it.

use std::error::Error;
use std::{fmt, io};

use ringbolt_proto::method::Name;
use ringbolt_server::net::socket::describe;
use tonic::{Code, Status};

use crate::text::printable;

/// Why a call failed. Each text is ready to show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The member cannot continue the log. Another member may.
    Gone(String),
    /// The backup's log is not the cluster's history.
    Forked(String),
    /// The server lacks the service, so it is etcd or an older Ringbolt. A retry cannot help.
    Unserved(String),
    /// The server rejects the caller or the request. A retry cannot help.
    Refused(String),
    /// A retry may succeed.
    Failed(String),
}

impl CallError {
    /// Classifies the status of a call to the server at `endpoint`.
    pub(super) fn new(endpoint: &impl fmt::Display, method: Name, status: &Status) -> CallError {
        if let Some(cause) = status.source() {
            return CallError::Failed(format!("{endpoint}: {}", connection_error(cause)));
        }
        let text = format!("{endpoint}: {}", status.message());
        if matches!(method, Name::Range | Name::Txn | Name::LeaseTimeToLive | Name::Watch) {
            return CallError::of_key_call(status.code(), printable(&text));
        }
        let is_backup = matches!(method, Name::BackupFull | Name::BackupLog);
        let is_finish = method == Name::MixedFinish;
        let needs = match method {
            _ if is_backup => "backups need",
            Name::MixedFinish => "finish needs",
            _ => "top needs",
        };
        match status.code() {
            Code::FailedPrecondition if is_finish => CallError::Refused(text),
            Code::Unimplemented if is_finish => CallError::Unserved(format!(
                "not every member runs Ringbolt: {endpoint} is etcd, or an older Ringbolt"
            )),
            Code::OutOfRange => CallError::Gone(text),
            Code::Aborted => CallError::Forked(text),
            Code::Unimplemented if !is_backup => CallError::Unserved(format!(
                "{endpoint} does not tell who loads it, so it is etcd or an older Ringbolt"
            )),
            Code::Unimplemented => CallError::Unserved(format!(
                "{endpoint} has no backup service, so it is etcd or an older Ringbolt; back up one \
                 endpoint with: etcdctl snapshot save"
            )),
            // The last two are etcd's codes for a wrong password and for an unknown user.
            Code::PermissionDenied
            | Code::Unauthenticated
            | Code::InvalidArgument
            | Code::FailedPrecondition => CallError::Refused(format!(
                "{text}; {needs} the role root: check --user and its password, or --cert"
            )),
            _ => CallError::Failed(text),
        }
    }

    fn of_key_call(code: Code, text: String) -> CallError {
        let is_busy = ["too many requests", "memory budget", "write more slowly"];
        match code {
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Internal
            | Code::Unknown => CallError::Failed(text),
            _ if is_busy.iter().any(|words| text.contains(words)) => CallError::Failed(text),
            _ => CallError::Refused(text),
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (CallError::Gone(text)
        | CallError::Forked(text)
        | CallError::Unserved(text)
        | CallError::Refused(text)
        | CallError::Failed(text)) = self;
        formatter.write_str(text)
    }
}

/// The innermost cause, which is the only one that tells more than "transport error".
fn connection_error(mut error: &(dyn Error + 'static)) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    let io_error = error.downcast_ref::<io::Error>();
    match io_error.and_then(|error| error.get_ref()?.downcast_ref()) {
        Some(tls) => format!("{} (see --cacert, --cert and --key)", describe(tls)),
        None if io_error.is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) => {
            "connection refused; check that the member runs, and --endpoints".into()
        }
        None => format!("{error}; if this lasts, check the scheme and the TLS flags"),
    }
}
