//! Members of the built binary that differ in their fsync mode.

use crate::support::Server;
use crate::support::cluster::{flags, harnesses, start_all, start_with};

const WARNING: &str = "a peer runs with --fsync=unsafe-no-fsync, although this member is safe";

fn warnings(server: &Server, keyspace: &str) -> usize {
    server.lines(WARNING).filter(|line| line["keyspace"] == keyspace).count()
}

/// Each member must serve before the next one is restarted, as under kubeadm or in a StatefulSet.
#[test]
fn a_rolling_restart_adds_and_removes_unsafe_no_fsync() {
    let all = &harnesses("modes");
    let mut servers = start_all(all);
    for (more, values) in [(&["--unsafe-no-fsync"][..], ["a", "b", "c"]), (&[], ["d", "e", "f"])] {
        for (index, value) in values.into_iter().enumerate() {
            servers[index].terminate();
            // A member warns of a peer in a less safe mode. That happens only in the first round,
            // and not on the first member, which is stopped before any peer is unsafe.
            let has_warned = !more.is_empty() && index > 0;
            for keyspace in ["default", "events"] {
                let count = warnings(&servers[index], keyspace);
                assert_eq!(count > 0, has_warned, "m{index} before {value}, in {keyspace}");
            }
            servers[index] = start_with(all, index, more);
            for socket in ["e.sock", "c.sock"] {
                servers.iter_mut().for_each(|server| server.select_socket(socket));
                servers[index].put("key", value);
                assert!(servers.iter().all(|server| server.holds("key", value)));
            }
        }
    }
}

/// A member in memory mode cannot connect to members with a WAL. They go on without it, and its log
/// says why.
#[test]
fn a_member_in_memory_mode_stays_apart() {
    let all = &harnesses("modes-memory");
    let mut flags = flags(all, 2);
    flags.push("--fsync=memory".to_owned());
    let mut volatile = all[2].spawn(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let safe = std::thread::scope(|scope| {
        let starting = [0, 1].map(|index| scope.spawn(move || start_with(all, index, &[])));
        starting.map(|thread| thread.join().expect("the member starts"))
    });
    safe[0].put("key", "value");
    let names_the_cause = |server: &Server| {
        let mut errors = server.lines("cannot reach peer").map(|line| line["error"].to_string());
        errors.any(|error| error.contains("has --fsync=memory"))
    };
    assert!(volatile.read_while("the refusal", |server| !names_the_cause(server)));
    volatile.terminate();
    assert_eq!(volatile.count("peer became active"), 0);
}
