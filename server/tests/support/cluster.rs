//! Three members, each with two keyspaces on two shards, that reach each other over Unix sockets.

use std::thread;

use ringbolt_proto::etcdserverpb::StatusResponse;
use ringbolt_proto::method::Name;

use super::{Harness, Server};

pub(super) const EVENTS: &str = "--keyspace=events,listen-client-urls=unix://e.sock";

/// The directories of the members.
pub fn harnesses(test: &str) -> [Harness; 3] {
    [0, 1, 2].map(|index| Harness::new(&format!("{test}-{index}")))
}

/// The flags of the member at `index`.
pub fn flags(all: &[Harness; 3], index: usize) -> Vec<String> {
    let url = |index: usize| format!("unix://{}/p.sock", all[index].path.display());
    let members = [0, 1, 2].map(|index| format!("m{index}={}", url(index)));
    vec![
        format!("--name=m{index}"),
        format!("--initial-advertise-peer-urls={}", url(index)),
        format!("--initial-cluster={}", members.join(",")),
        "--shards=2".to_owned(),
        "--home-connections=0".to_owned(),
        "--bcrypt-cost=4".to_owned(),
        EVENTS.to_owned(),
    ]
}

/// Starts the member at `index` and waits until it is ready.
pub fn start(all: &[Harness; 3], index: usize) -> Server {
    start_with(all, index, &[])
}

/// Like `start`, with further flags.
pub fn start_with(all: &[Harness; 3], index: usize, more: &[&str]) -> Server {
    let flags = flags(all, index);
    all[index].start(&[&flags.iter().map(String::as_str).collect::<Vec<_>>(), more].concat())
}

/// Starts all members at once.
pub fn start_all(all: &[Harness; 3]) -> [Server; 3] {
    start_all_with(all, &[])
}

/// Like `start_all`, with further flags for each member.
pub fn start_all_with(all: &[Harness; 3], more: &[&str]) -> [Server; 3] {
    thread::scope(|scope| {
        let starting = [0, 1, 2].map(|index| scope.spawn(move || start_with(all, index, more)));
        starting.map(|thread| thread.join().expect("the member starts"))
    })
}

/// Whether the member says that it is the leader.
pub fn leads(server: &Server) -> bool {
    let status: StatusResponse = server.call(Name::Status, &());
    status.header.is_some_and(|header| header.member_id == status.leader)
}
