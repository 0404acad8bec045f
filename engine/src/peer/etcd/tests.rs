//! The bytes of Raft's messages, and the reuse of connections.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_consensus::{Entry, EntryKind, Message, MessageKind};
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{SimConfig, World};

use super::http::Http;
use super::link::EtcdLink;
use super::{FromEtcd, wire};
use crate::state::Command;
use crate::state::etcd::{Dialect, wrap};
use crate::types::MemberId;

fn append(entries: Vec<bytes::Bytes>) -> Message {
    let entry = |(index, data)| Entry { index, term: 2, kind: EntryKind::Command, data };
    let entries = (5..).zip(entries).map(entry).collect();
    let (from, to, term, index, log_term, commit) = (1, 3, 2, 4, 2, 4);
    Message { from, to, term, index, log_term, commit, entries, ..Message::default() }
}

#[test]
fn an_append_has_these_bytes_and_decodes_to_itself() {
    let message = append(vec![wrap(EntryKind::Command, &[])]);
    let bytes = wire::encode(&message).expect("etcd has appends");
    assert_eq!(
        bytes,
        b"\x08\x03\x10\x03\x18\x01\x20\x02\x28\x02\x30\x04\x3a\x04\x10\x02\x18\x05\x40\x04"
    );
    let decoded = wire::decode(&bytes, MemberId(1), Dialect::default());
    assert!(matches!(decoded, Ok(Some(FromEtcd::Raft(decoded))) if decoded == message));
    assert!(
        matches!(wire::decode(&bytes, MemberId(2), Dialect::default()), Ok(None)),
        "another member has sent it"
    );
}

#[test]
fn nothing_native_is_sent() {
    let (empty, native) = (wrap(EntryKind::Command, &[]), Command::Finish.encode());
    let mixed = append(vec![empty.clone(), native.clone(), empty.clone()]);
    assert_eq!(wire::encode(&mixed), wire::encode(&append(vec![empty])));
    assert_eq!(wire::encode_proposal(MemberId(1), MemberId(2), &native), None);
    assert_eq!(wire::encode(&Message { kind: MessageKind::Commit, ..Message::default() }), None);
}

#[test]
fn an_entry_that_cannot_be_applied_is_refused() {
    let unknown_request = wrap(EntryKind::Command, b"\x92\x03\x00");
    let bytes = wire::encode(&append(vec![unknown_request])).expect("etcd has appends");
    let error = wire::decode(&bytes, MemberId(1), Dialect::default())
        .err()
        .expect("it has the unknown type 50");
    assert!(error.contains("type 50"), "{error}");
    assert!(matches!(wire::decode(wire::KEEP_ALIVE, MemberId(1), Dialect::default()), Ok(None)));
}

/// etcd closes an idle connection after 5 s, and a request takes time to arrive. So a connection
/// that was used 4 s ago is not reused.
#[test]
fn a_connection_is_reused_only_well_before_etcd_closes_it() {
    let mut world = World::new(1, SimConfig::default());
    let (machine, link) = (world.add_machine(), Rc::new(EtcdLink::default()));
    let (address, kept) = (world.address(machine, 2380), link.clone());
    let at = |seconds| ringbolt_io::MonoTime(0) + Duration::from_secs(seconds);
    world.start(machine, move |io| {
        let own = io.clone();
        io.spawn("dial", async move {
            let _listener = own.listen(&address, &ListenOptions::default()).unwrap();
            for (url, used) in [("recent", 3), ("old", 0)] {
                let stream = Rc::new(own.connect(&address).await.unwrap());
                kept.keep_idle(Http::new(&own, stream, Vec::new()), url.into(), at(used));
            }
        });
    });
    assert!(world.run_until(Duration::from_secs(1), |_| link.idle.borrow().len() == 2));
    let urls: Vec<_> = std::iter::from_fn(|| Some(link.take_idle(at(4))?.1)).collect();
    assert_eq!(urls, ["recent"]);
}
