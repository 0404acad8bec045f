//! Records made-up events and reads them back, without a server.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::WatchResponse;
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::format::{Flaw, Writer};
use super::outline::Outline;
use super::quota::stored_bytes;
use super::record::encoder::Encoder;
use super::record::watch::Watch;
use super::script::{Operation, Request, Script};
use super::similarity::{Window, find_copies};
use crate::kube::requests::Registry;
use crate::server::scratch::Scratch;
use crate::values::{POD, random};

/// What `check_replay` in tests/suites/bench.sh recorded from etcd. Never regenerate it: it proves
/// that old recordings can still be read.
const VERSION_1: &[u8] = include_bytes!("testdata/version-1.rec");

fn record(events: impl FnOnce(&mut Encoder) -> io::Result<()>) -> io::Result<String> {
    let scratch = Scratch::create(&std::env::temp_dir())?;
    let path = scratch.path().join("file");
    let mut encoder = Encoder::new(Writer::create(&path)?, "registry/");
    events(&mut encoder)?;
    encoder.end_write()?;
    encoder.writer.finish(1)?;
    unzip(&std::fs::read(path)?)
}

fn unzip(file: &[u8]) -> io::Result<String> {
    io::read_to_string(flate2::read::GzDecoder::new(file))
}

fn read(file: &[u8]) -> io::Result<(Outline, Vec<Request>)> {
    let scratch = Scratch::create(&std::env::temp_dir())?;
    let path = scratch.path().join("file");
    std::fs::write(&path, file)?;
    let outline = Outline::read(&path)?;
    let mut script = Script::open(&outline, Registry::recorded("/", outline.pods))?;
    let requests = (0..outline.fill_writes + outline.times_ms.len()).map(|_| script.next());
    let requests = requests.collect::<io::Result<_>>()?;
    Ok((outline, requests))
}

fn kv(key: &str, value: Bytes, lease: i64) -> KeyValue {
    KeyValue { key: key.to_owned().into(), value, lease, ..KeyValue::default() }
}

fn describe(request: &Request) -> String {
    let name = |key: &Bytes| String::from_utf8_lossy(key).replace(['0', '-', '\0'], "");
    let parts = request.operations.iter().map(|operation| match operation {
        Operation::Put { key, value, lease } => {
            format!("put {} {} {lease}", name(key), value.len())
        }
        Operation::Delete { key, range_end } => {
            format!("delete {}..{}", name(key), name(range_end))
        }
    });
    match request.revokes {
        0 => parts.collect::<Vec<_>>().join(", "),
        lease => format!("revoke {lease}"),
    }
}

#[test]
fn version_1_plays() -> io::Result<()> {
    let (outline, requests) = read(VERSION_1)?;
    assert_eq!(outline.times_ms, [258, 311, 362, 403, 459, 503, 539]);
    assert_eq!((outline.length_ms, outline.is_cut), (1026, false));
    let expected = [
        "put /pods// 299 0",
        "put /resource4/ 4 0",
        "put /pods// 301 0",
        "put /pods//1 1 0, put /pods//2 1 0, put /resource5/ 1 0",
        "put /events/ 1 1",
        "put /resource4/1 1 1",
        "revoke 1",
        "delete /pods//../pods//2",
        "delete /resource5/..",
    ];
    assert_eq!(requests.iter().map(describe).collect::<Vec<_>>(), expected);
    assert_eq!(value_of(&requests[2])[8..297], value_of(&requests[0])[10..]);
    Ok(())
}

fn value_of(request: &Request) -> Bytes {
    let Operation::Put { value, .. } = &request.operations[0] else { panic!("not a put") };
    value.clone()
}

#[test]
fn a_cut_file_plays_up_to_the_cut_and_damage_is_noticed() -> io::Result<()> {
    let (whole, mut writes) = (read(VERSION_1)?.0.times_ms, 0);
    for at in 0..VERSION_1.len() {
        let times = read(&VERSION_1[..at]).map_or(Vec::new(), |(outline, _)| outline.times_ms);
        assert!(whole.starts_with(&times) && times.len() >= writes, "{at}");
        writes = times.len();
        let mut damaged = VERSION_1.to_vec();
        damaged[at] ^= 4;
        if read(&damaged).is_ok_and(|(outline, _)| !outline.is_cut) {
            assert_eq!(unzip(&damaged)?, unzip(VERSION_1)?, "{at}");
        }
    }
    assert_eq!(writes, whole.len());
    Ok(())
}

#[test]
fn hostile_files_are_refused() -> io::Result<()> {
    let text = unzip(VERSION_1)?;
    for (good, bad, cause) in [
        ("version\":1", "version\":2", "format version 2"),
        ("ringbolt", "other", "no recording"),
        ("pods", "\\u001b[2J", "line 2: a resource has a bad name"),
        ("write", "\\u001b[2J", "line 3: it is malformed"),
        (":299", ":18446744073709551615", "larger than any request"),
        (":24", ":2000000000", "larger than any request"),
        ("after\":0", "after\":1", "a key is out of order"),
        ("resource\":0", "resource\":9", "a resource does not exist"),
        ("lease\":1", "lease\":7", "a lease is out of order"),
        ("{\"key\":5}", "{\"key\":1}", "a key does not exist"),
        (":311", ":1", "the time goes backwards"),
    ] {
        let error = read(text.replacen(good, bad, 1).as_bytes()).err().expect(bad).to_string();
        assert!(error.contains(cause) && !error.contains('\x1b'), "{error}");
    }
    assert_eq!(Window::default().generate(9, &[[0, 0, 0, 5], [usize::MAX; 4]], b"ab").len(), 9);
    Ok(())
}

/// RE1: other names, values and lease ids of the same shape give the same file.
#[test]
fn the_file_does_not_depend_on_names_or_values() -> io::Result<()> {
    let keys = "/registry/pods/X/X /registry/zX.io/X/X/X /registry/zz.io/X/X /registry/zzzX/X \
                /zX/X/X /zz/registry/X/X X/X zX";
    let [one, other] = [("secrets", 7), ("minions", 8)].map(|(name, lease)| {
        let put = |key: &str| kv(&key.replace('X', name), random(15), lease);
        record(|encoder| keys.split(' ').try_for_each(|key| encoder.put(Some(0), &put(key), b"")))
    });
    let one = one?;
    assert_eq!(one, other?);
    assert_eq!((one.matches("pods").count(), one.matches("null").count()), (1, 7));
    Ok(())
}

#[test]
fn replayed_values_are_as_similar_except_among_secrets() -> io::Result<()> {
    let pods = [1, 2].map(|id| POD.value(1, id, 10_000));
    let shared = |[one, next]: &[Bytes; 2]| -> usize {
        find_copies(next, &[(0, one)]).iter().map(|[.., length]| length).sum()
    };
    assert!(shared(&pods) > 9500);
    for (resource, expected) in [("pods", shared(&pods)), ("secrets", 0), ("other/secrets", 0)] {
        let text = record(|encoder| {
            pods.iter().enumerate().try_for_each(|(id, pod)| {
                encoder.put(
                    Some(0),
                    &kv(&format!("/registry/{resource}/{id}"), pod.clone(), 0),
                    b"",
                )?;
                encoder.end_write()
            })
        })?;
        let requests = read(text.as_bytes())?.1;
        let replayed = [0, 1].map(|index| value_of(&requests[index]));
        assert!(shared(&replayed).abs_diff(expected) < 10, "{resource}");
    }
    Ok(())
}

#[test]
fn a_watch_resumes_within_a_revision_and_after_a_compaction() -> io::Result<()> {
    let response = |keys: &str, mod_revision, fragment| {
        let kvs = keys.split(' ').map(|key| KeyValue { mod_revision, ..kv(key, random(1), 0) });
        let events = kvs.map(|kv| Event { kv: Some(kv), ..Event::default() }).collect();
        WatchResponse { events, fragment, ..WatchResponse::default() }
    };
    let text = record(|encoder| {
        let (mut watch, now) = (Watch::new(4, 5, Duration::ZERO), Instant::now());
        watch.receive(&response("a", 5, false), now, encoder)?;
        watch.receive(&response("b c", 6, true), now, encoder)?;
        assert_eq!(watch.resume().start_revision, 6);
        watch.receive(&response("b", 6, true), now, encoder)?;
        watch.receive(&response("c d", 6, false), now, encoder)?;
        let compacted = WatchResponse { compact_revision: 9, ..WatchResponse::default() };
        assert!(watch.receive(&compacted, now, encoder)?.is_some());
        assert_eq!(watch.resume().start_revision, 9);
        Ok(())
    })?;
    let (outline, requests) = read(text.as_bytes())?;
    assert_eq!(requests.iter().map(|it| it.changed.len()).collect::<Vec<_>>(), [1, 3]);
    assert_eq!((outline.fill_writes, outline.flaws), (1, [Flaw::Gap].into()));
    Ok(())
}

#[test]
fn a_lease_ends_although_a_compaction_has_hidden_one_of_its_deletes() -> io::Result<()> {
    let keys = Vec::from_iter((100..500).map(|id| kv(&id.to_string(), random(1), id % 2)));
    let text = record(|encoder| {
        keys.iter().try_for_each(|kv| encoder.put(None, kv, b""))?;
        encoder.end_write()?;
        encoder.note(Flaw::Gap)?;
        keys.iter().skip(3).step_by(2).try_for_each(|kv| encoder.delete(Some(0), kv))?;
        encoder.end_revision()
    })?;
    let requests = read(text.as_bytes())?.1;
    assert_eq!((requests[1].revokes, requests[1].changed.len()), (1, 200));
    Ok(())
}

#[test]
fn the_estimate_for_the_quota_follows_bursts() -> io::Result<()> {
    let mut outline = read(VERSION_1)?.0;
    (outline.fill_bytes, outline.peak_bytes) = (10, 20);
    outline.timed_bytes = vec![700, 1, 1, 1, 1, 500, 500, 1];
    let bytes = |length, interval| stored_bytes(&outline, Duration::from_secs(length), interval);
    assert_eq!([bytes(1, None), bytes(9, None), bytes(9, Some(1.0))], [711.0, 1715.0, 1021.0]);
    Ok(())
}
