//! A store that fills a real control group can do everything within it. The suite `memory` runs
//! these tests, as root and with the optimized server in `OURS`.

#[allow(dead_code, reason = "the program `server` uses the rest")]
#[path = "../support/mod.rs"]
mod support;

mod crowd;
mod group;
mod load;

use std::io::Write;
use std::ops::Range;

use prost::Message;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, DeleteRangeResponse, HashKvResponse,
    LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RangeResponse,
    SnapshotResponse,
};
use ringbolt_proto::method::Name;

use crate::group::Group;
use crate::load::{Load, MANY_OPS, key};
use crate::support::{Call, Harness, Server, cluster};

const KEYS_MAX: usize = 999_999_999;

struct Member {
    server: Option<Server>,
    harness: Harness,
    group: Group,
    flags: Vec<String>,
}

impl Member {
    fn new(harness: Harness, name: &str, mib: u64, mut flags: Vec<String>) -> Member {
        // The server refuses a setting that is given both as a variable and as a flag.
        flags.retain(|flag| {
            let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
            std::env::var_os(format!("RINGBOLT_{}", name.replace('-', "_").to_uppercase()))
                .is_none()
        });
        // One large delete takes seconds, during which a member sends no heartbeat.
        flags.extend(
            [MANY_OPS, "--quota-backend-bytes=-1", "--election-timeout=10000"].map(String::from),
        );
        Member { server: None, harness, group: Group::new(name, mib << 20), flags }
    }

    fn program(&self) -> std::process::Command {
        let mut command = self.group.command(&std::env::var("OURS").expect("OURS names a server"));
        command.current_dir(&self.harness.path);
        command
    }

    fn spawn(&self) -> Server {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.harness.spawn_with(self.program(), &flags)
    }

    fn server(&self) -> &Server {
        self.server.as_ref().expect("it runs")
    }

    /// The number of keys and their hash, once it has applied all that is committed.
    fn contents(&self) -> (usize, u32) {
        let all = RangeRequest {
            key: key(0),
            range_end: key(KEYS_MAX),
            count_only: true,
            ..Default::default()
        };
        let found: RangeResponse = self.server().call(Name::Range, &all);
        let hashed: HashKvResponse = self.server().call(Name::HashKV, &());
        (found.count.try_into().expect("a count"), hashed.hash)
    }
}

/// Kills the members that run, and starts all.
fn restart(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.server = None);
    let started: Vec<_> = members.iter().map(Member::spawn).collect();
    for (member, server) in members.iter_mut().zip(started) {
        member.server = Some(server.ready());
    }
}

/// Checks that all have the same `keys`, and that none has been killed.
fn check(step: &str, members: &[Member], keys: usize) {
    let contents: Vec<_> = members.iter().map(Member::contents).collect();
    assert!(contents.iter().all(|it| *it == (keys, contents[0].1)), "{step}: {keys}, {contents:?}");
    assert!(members.iter().all(|member| member.group.kills() == 0), "{step}");
    let peaks: Vec<_> = members.iter().map(|it| it.server().peak_bytes() >> 20).collect();
    println!("  {step:<12} {keys:>8} keys, peak RSS {peaks:?} MiB");
}

fn save_and_restore(from: &Member, name: &str, mib: u64, keys: usize) {
    let mut restored = [Member::new(Harness::new(name), name, mib, Vec::new())];
    let mut file = std::fs::File::create(restored[0].harness.path.join("s.db")).expect("a file");
    let mut call = Call::start(from.server().connect(), Name::Snapshot, None, &[]);
    while let Ok(part) = call.next_response() {
        file.write_all(&SnapshotResponse::decode(part).expect("valid").blob).expect("written");
    }
    let output =
        restored[0].program().args(["snapshot", "restore", "s.db", "--data-dir=data"]).output();
    assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
    restart(&mut restored);
    check("restored", &restored, keys);
}

/// Deletes `keys`, and checks that the response and a watcher on each member get every previous
/// value. Returns the revision.
fn delete_watched(members: &[Member], load: &Load, keys: Range<usize>) -> i64 {
    let watchers: Vec<_> = members.iter().map(|it| load::watch(it.server(), &keys, 0)).collect();
    let deleted: DeleteRangeResponse =
        members[0].server().call(Name::DeleteRange, &load::delete(&keys));
    load.assert_values(deleted.prev_kvs, keys.clone());
    for events in watchers {
        load.assert_values(events().into_iter().filter_map(|event| event.prev_kv), keys.clone());
    }
    deleted.header.expect("a header").revision
}

/// Writes until the server refuses, and expects the alarm. Returns the first key that is missing.
fn fill(server: &Server, load: &Load, first: usize) -> usize {
    let end = load.write(server, first..KEYS_MAX);
    let AlarmResponse { alarms, .. } = server.call(Name::Alarm, &());
    assert!(!alarms.is_empty());
    end
}

/// Compacts and disarms the alarms, as the manual advises after a delete. A member that has not
/// restarted may have cleared the alarm already.
fn clear_no_space(server: &Server, revision: i64) {
    server.call::<()>(Name::Compact, &CompactionRequest { revision, physical: true });
    let AlarmResponse { alarms, .. } = server.call(Name::Alarm, &());
    for raised in alarms {
        let (action, member_id) = (AlarmAction::Deactivate.into(), raised.member_id);
        server.call::<()>(Name::Alarm, &AlarmRequest { action, member_id, alarm: raised.alarm });
    }
}

fn live_at_the_limit(name: &str, count: usize, mib: u64, load: &Load) {
    let harnesses = cluster::harnesses(name);
    let flags = [0, 1, 2].map(|at| if count > 1 { cluster::flags(&harnesses, at) } else { vec![] });
    let member = |(at, (harness, flags))| Member::new(harness, &format!("{name}-{at}"), mib, flags);
    let mut all: Vec<_> =
        harnesses.into_iter().zip(flags).take(count).enumerate().map(member).collect();
    restart(&mut all);
    let full = fill(all[0].server(), load, 0);
    check("filled", &all, full);
    restart(&mut all);
    check("replayed", &all, full);
    save_and_restore(&all[0], name, mib, full);
    all.iter().for_each(|member| member.server().call(Name::Defragment, &()));
    check("defragmented", &all, full);

    let (running, behind) = all.split_at_mut(count.min(2));
    behind.iter_mut().for_each(|member| member.server.take().expect("it runs").terminate());
    let (mut first, mut end) = (0, full);
    // After two rounds, the WAL lacks what the stopped member has missed.
    for _ in 0..2 {
        let deleted = first..end - (end - first) / 8;
        let revision = delete_watched(running, load, deleted.clone());
        first = deleted.end;
        check("deleted", running, end - first);
        if deleted.start == 0 {
            restart(running);
        }
        let server = running[0].server();
        clear_no_space(server, revision);
        assert_eq!(load::watch(server, &deleted, revision)().len(), deleted.len());
        let refilled = fill(server, load, end);
        assert!(refilled - end > deleted.len() / 4, "{} keys fit again", refilled - end);
        end = refilled;
        running.iter().for_each(|member| member.server().call(Name::Defragment, &()));
        check("refilled", running, end - first);
    }
    restart(behind);
    behind.iter().for_each(|it| println!("  unloaded: {}", it.server().mentions("unloading")));
    check("caught up", &all, end - first);
    let revision = delete_watched(&all, load, first..end);
    clear_no_space(all[0].server(), revision);
    all.iter().for_each(|member| member.server().put("again", "taken"));
    check("recovered", &all, 0);
}

/// `LeaseTimeToLive` builds its list of keys in one piece, so it must be refused if that does not
/// fit in memory.
#[test]
fn a_lease_with_long_keys_is_charged_for_them() {
    let mut all = [Member::new(Harness::new("long-keys"), "long-keys", 256, Vec::new())];
    restart(&mut all);
    let server = all[0].server();
    let call =
        |name, request: Vec<u8>| Call::start(server.connect(), name, None, &request).response();
    server.call::<()>(Name::LeaseGrant, &LeaseGrantRequest { id: 1, ttl: 1000 });
    let put = |n| PutRequest { key: format!("{n:50000}").into(), lease: 1, ..Default::default() };
    assert!((0..9000).any(|number| call(Name::Put, put(number).encode_to_vec()).is_err()));
    let request = LeaseTimeToLiveRequest { id: 1, keys: true };
    let refusal = call(Name::LeaseTimeToLive, request.encode_to_vec()).map(drop).unwrap_err();
    assert!(refusal.contains("the result needs"), "{refusal}");
}

#[test]
fn a_start_under_a_lowered_limit_tells_why_it_is_killed() {
    let mut all = [Member::new(Harness::new("lowered"), "lowered", 512, Vec::new())];
    restart(&mut all);
    assert_eq!(Load::new(0, 16_000).write(all[0].server(), 0..12_000), 12_000);
    all[0].server = None;
    let roomy = std::mem::replace(&mut all[0].group, Group::new("lowered-to", 128 << 20));
    all[0].spawn().await_mention("start it with a higher limit");
    all[0].group = roomy;
    restart(&mut all);
    check("raised again", &all, 12_000);
}

#[test]
fn a_member_that_the_store_has_outgrown_waits_for_the_deletes() {
    let harnesses = cluster::harnesses("outgrown");
    let flags = [0, 1, 2].map(|at| cluster::flags(&harnesses, at));
    let member = |(at, (harness, flags))| {
        Member::new(harness, &format!("outgrown-{at}"), if at < 2 { 512 } else { 128 }, flags)
    };
    let mut all: Vec<_> = harnesses.into_iter().zip(flags).enumerate().map(member).collect();
    restart(&mut all);
    all[2].server.take().expect("it runs").terminate();
    assert_eq!(Load::new(0, 1).write(all[0].server(), 0..800_000), 800_000);
    for _ in 0..2 {
        all[2].spawn().await_mention("the memory limit of the others");
    }
    let revision = delete_all(all[0].server());
    all[0].server().call::<()>(Name::Compact, &CompactionRequest { revision, physical: true });
    restart(&mut all[2..]);
    check("caught up", &all, 0);
}

/// Deletes all keys. Returns a later revision, whose compaction also removes the tombstones.
fn delete_all(server: &Server) -> i64 {
    let deleted: DeleteRangeResponse =
        server.call(Name::DeleteRange, &load::delete(&(0..KEYS_MAX)));
    server.put("later", "");
    deleted.header.expect("a header").revision + 1
}

macro_rules! scenarios {
    ($($values:ident: $load:expr;)*) => {$(
        mod $values {
            scenarios!($values, $load, one_128 1 128, three_128 3 128);
            scenarios!($values, $load, one_1024 1 1024, three_1024 3 1024);
        }
    )*};
    ($values:ident, $load:expr, $($name:ident $count:literal $mib:literal),*) => {$(
        #[test]
        fn $name() {
            let name = concat!(stringify!($values), "-", stringify!($name));
            super::live_at_the_limit(name, $count, $mib, &$load);
        }
    )*};
}

scenarios! {
    small: super::Load::new(0, 20);
    similar: super::Load::new(650, 350);
    // One byte above a size class of the allocator, which wastes the most.
    random: super::Load::new(0, 16_385);
}
