//! The parts of a revert that need no server. The suites `revert` and `undelete` have the rest.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Parser;
use ringbolt_engine::LeaseId;
use ringbolt_engine::mvcc::{KeyRange, Mvcc};
use ringbolt_proto::mvccpb::KeyValue;
use serde_json::json;

use super::formats::Formats;
use super::kubernetes::{DEFINITIONS, Registry};
use super::limits::SPOOL_MEMORY_BYTES;
use super::named::NamedKeys;
use super::object::{Metadata, content, has_signature, is_object};
use super::order::Order;
use super::parsed::Parsed;
use super::plan::{Plan, Views};
use super::policy::{Action, is_lock};
use super::risks::Risks;
use super::spool::{Spool, Write};
use super::verdict::undone_writes;
use super::view::View;
use super::{Options, command};

const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:0123";

pub fn options(words: &str) -> Options {
    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct Arguments {
        #[command(flatten)]
        options: Options,
    }
    Arguments::parse_from(words.split(' ')).options
}

pub fn put(mvcc: &mut Mvcc, key: &str, value: &str) -> i64 {
    let mut write = mvcc.begin();
    write.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
    write.finish().0
}

fn keys_in(view: View<'_>, range: &KeyRange) -> Vec<String> {
    let mut cursor = view.cursor(range);
    let next = || cursor.next_version().unwrap();
    std::iter::from_fn(next).map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

/// The UID of each object is its kind.
fn object(kind: &str, owners: &[&str]) -> String {
    let owners = Vec::from_iter(owners.iter().map(|it| json!({"kind": it, "uid": it})));
    json!({"metadata": {"uid": kind, "ownerReferences": owners}}).to_string()
}

/// Each object must have a later step than the one before it.
#[track_caller]
fn assert_order(objects: &[(&str, String)], is_deletion: bool) {
    let writes = Vec::from_iter(objects.iter().map(|(path, value)| Write {
        key: format!("/registry/{path}").into(),
        guard: is_deletion.into(),
        value_bytes: (!is_deletion).then_some(0),
        metadata: Metadata::of(value.as_bytes()),
        ..Write::default()
    }));
    let (mut spool, registry) = (Spool::default(), Registry::from("registry"));
    writes.iter().rev().for_each(|write| spool.push(write, b"").unwrap());
    let order = Order::of(&spool, &registry).unwrap();
    let steps = Vec::from_iter(writes.iter().map(|write| order.step(write)));
    assert_eq!(steps, Vec::from_iter(order.steps));
}

#[test]
fn a_namespace_selects_its_objects_once_and_no_lookalike() {
    let inside =
        ["a.io/specs/specs/x", "namespaces/specs", "pods/specs/x", "services/specs/specs/x"];
    let outside = "a.io/specs/other/x b.io/specs/global health minions/specs namespaces/specs2 \
                   pods/other/specs pods/specs2/x services/specs/other/x";
    let mut mvcc = Mvcc::new();
    for path in inside.into_iter().chain(outside.split(' ')) {
        put(&mut mvcc, &format!("/k/{path}"), "");
    }
    let words = "-n specs -n specs --prefix /k/pods/specs/x --etcd-prefix k//";
    let ranges = options(words).scope.ranges(&[View::loaded(&mvcc)]).unwrap();
    let selected = Vec::from_iter(ranges.iter().flat_map(|it| keys_in(View::loaded(&mvcc), it)));
    assert_eq!(selected, inside.map(|path| format!("/k/{path}")));
}

#[test]
fn owners_are_created_first_and_deleted_last_while_the_namespace_is_missing() {
    let mut objects = [
        ("secrets/n/plain", object("Secret", &[])),
        ("z.io/apps/n/x", object("App", &["Node"])),
        ("configmaps/n/z", object("Outer", &["App"])),
        ("configmaps/n/a", object("Inner", &["Secret", "Outer"])),
        ("deployments/n/x", object("Deployment", &["Inner"])),
        ("pods/n/x", object("Pod", &[])),
        ("secrets/n/owned", object("Token", &["Pod"])),
        ("namespaces/n", object("Namespace", &[])),
    ];
    assert_order(&objects, false);
    assert_order(&objects[..7], true);
    objects.reverse();
    assert_order(&objects, true);
}

#[test]
fn encrypted_objects_follow_their_usual_owners_and_a_cycle_ends() {
    let objects = [
        ("z.io/apps/n/x", object("App", &[])),
        ("deployments/n/x", ENCRYPTED.into()),
        ("replicasets/n/x", ENCRYPTED.into()),
        ("pods/n/x", ENCRYPTED.into()),
        ("secrets/n/x", ENCRYPTED.into()),
        ("configmaps/n/x", object("ConfigMap", &["Secret"])),
        ("roles/n/x", object("Role", &["Role"])),
    ];
    assert_order(&objects, false);
}

#[test]
fn a_token_follows_its_account_and_a_volume_its_claim() {
    let token =
        json!({"metadata": {"annotations": {"kubernetes.io/service-account.uid": "Account"}}});
    let objects = [
        ("serviceaccounts/n/x", object("Account", &[])),
        ("secrets/n/x", token.to_string()),
        ("persistentvolumeclaims/n/x", ENCRYPTED.into()),
        ("persistentvolumes/x", object("PersistentVolume", &[])),
    ];
    assert_order(&objects, false);
    assert_order(&["serviceaccounts/n/x", "secrets/n/x"].map(|it| (it, ENCRYPTED.into())), false);
}

#[test]
fn protobuf_gives_the_same_metadata_as_json_and_a_cut_one_none() {
    let value = b"k8s\0\x12\x17\x0a\x15\x2a\x03Pod\x4a\x02\x08\x01\x6a\x0a\x0a\x03Job\x22\x03Job";
    let expected = Metadata::of(object("Pod", &["Job"]).as_bytes()).unwrap();
    assert_eq!(Metadata::of(value), Some(Metadata { is_terminating: true, ..expected }));
    assert!((5..value.len()).all(|size| Metadata::of(&value[..size]).is_none()));
}

#[test]
fn only_an_object_may_be_updated_after_the_write_of_a_named_key() {
    let (old, scaled) = (&*object("old", &[]), r#"{"metadata": {"uid": "old"}, "spec": 2}"#);
    let ending = r#"{"metadata": {"uid": "old", "deletionTimestamp": "2027-01-15T08:00:00Z"}}"#;
    let cases = [
        ("/app/x", old, old, true),
        ("/app/x", old, scaled, false),
        ("/r/services/web/x", "192.0.2.1", "192.0.2.2", false),
        ("/r/deployments/n/x", old, scaled, true),
        ("/r/deployments/n/x", ENCRYPTED, "k8s:enc:aescbc:v1:key:4567", true),
        ("/r/deployments/n/x", old, &object("new", &[]), false),
        ("/r/deployments/n/x", old, ending, false),
    ];
    for (key, target, now, succeeds) in cases {
        let (mut mvcc, registry, mut named) =
            (Mvcc::new(), Registry::from("r"), NamedKeys::default());
        put(&mut mvcc, key, target);
        let wanted = View::loaded(&mvcc).get(&key.into()).unwrap();
        named.add(&registry, Action::Create, [wanted.as_ref(), None]);
        put(&mut mvcc, key, now);
        let failure = named.check(&registry, View::loaded(&mvcc)).unwrap();
        assert_eq!(failure.is_none(), succeeds, "{key}: {now}");
    }
}

#[test]
fn a_deleted_object_that_is_back_is_a_failure_unless_a_controller_manages_it() {
    let (mut mvcc, mut plan) = (Mvcc::new(), Plan::default());
    plan.registry = Registry::from("r");
    plan.written_ranges.push(KeyRange::everything());
    for key in ["/r/configmaps/n/back", "/r/configmaps/n/gone", "/r/replicasets/n/back"] {
        let write = Write { key: key.into(), deletes_object: true, ..Write::default() };
        plan.spool.push(&write, b"").unwrap();
        if key.ends_with("back") {
            put(&mut mvcc, key, ENCRYPTED);
        }
    }
    let failures = undone_writes(&plan, View::loaded(&mvcc)).unwrap().concat();
    assert!(failures.contains("again: /r/configmaps/n/back. Pause"), "{failures}");
}

#[test]
fn a_value_in_an_unknown_encoding_is_an_object_but_plain_text_is_not() {
    let is_object = |value| is_object(value, Metadata::of(value).as_ref());
    let (cbor, gzip, yaml) = (b"\xd9\xd9\xf7\xa0", b"\x1f\x8b\x08", b"kind: Pod\nmetadata:\n");
    for value in [&cbor[..], gzip, yaml] {
        assert!(is_object(value) && !has_signature(value), "{value:?}");
    }
    assert!(is_object(b"\0k8s\0{}") && is_object(ENCRYPTED.as_bytes()));
    for value in ["", "192.0.2.1:80", "{}", r#"{"metadata": {"zone": "a"}}"#] {
        assert!(!is_object(value.as_bytes()), "{value}");
    }
}

#[test]
fn the_content_of_an_object_is_all_but_its_status() {
    let of = |[second, third]: [u8; 2], has_status| {
        content(&[b"k8s\0\x12\x06", &[0x12, 1, second, 0x1a, 1, third][..]].concat(), has_status)
            .unwrap()
    };
    assert_eq!(of([1, 1], true), of([1, 2], true));
    assert_ne!(of([1, 1], true), of([2, 1], true));
    assert_ne!(of([1, 1], false), of([1, 2], false));
}

/// An EndpointSlice has its ports in field 4, and a PriorityClass a flag in field 3.
#[test]
fn every_field_of_an_object_without_a_status_is_content_although_it_has_a_generation() {
    let version = |resource: &str, field: &[u8]| {
        let object = [b"\x0a\x05\x2a\x01u\x38\x01", field].concat();
        let value = [b"k8s\0\x12", &[object.len().try_into().unwrap()][..], &object].concat();
        KeyValue {
            key: format!("/r/{resource}/a").into(),
            value: value.into(),
            ..Default::default()
        }
    };
    let differs = |resource, [old, new]: [&[u8]; 2]| {
        let [old, new] = [old, new].map(|field| version(resource, field));
        let [old, new] = [&old, &new].map(|kv| Parsed::new(&Registry::from("r"), kv));
        new.changes_content(&old)
    };
    assert_eq!(differs("endpointslices", [b"\x22\x01a", b"\x22\x01b"]), Some(true));
    assert_eq!(differs("priorityclasses", [b"\x18\x00", b"\x18\x01"]), Some(true));
    assert_eq!(differs("deployments", [b"\x1a\x01a", b"\x1a\x01b"]), Some(false));
}

#[test]
fn an_object_is_equivalent_after_its_controller_has_updated_it_but_not_after_an_edit() {
    let old = json!({"metadata": {"uid": "a", "annotations": {"note": "1"}}, "spec": 1});
    let is_equivalent = |key: &'static str, pointer: &str, name: &str| {
        let mut new = old.clone();
        new.pointer_mut(pointer).unwrap()[name] = "2".into();
        let kv = |it: &serde_json::Value| KeyValue {
            key: key.into(),
            value: it.to_string().into(),
            ..Default::default()
        };
        Registry::from("r").is_equivalent(Some(&kv(&old)), Some(&kv(&new)))
    };
    let key = "/r/deployments/n/x";
    assert!(is_equivalent(key, "", "status") && !is_equivalent("/app/x", "", "status"));
    assert!(is_equivalent(key, "/metadata", "managedFields"));
    assert!(is_equivalent(key, "/metadata/annotations", "deployment.kubernetes.io/revision"));
    assert!(!is_equivalent(key, "/metadata/annotations", "note"));
    assert!(!is_equivalent(key, "/metadata", "uid"));
    assert!(!is_equivalent(key, "/metadata", "deletionTimestamp"));
    assert!(!is_equivalent(key, "", "spec"));
}

#[test]
fn a_lock_ends_with_its_lease_id_in_any_notation() {
    let is_lock = |key: &str, lease| {
        is_lock(&KeyValue { key: key.to_owned().into(), lease, ..Default::default() })
    };
    for key in ["l/1a", "l/1A", "l/000000000000001a", "l/26"] {
        assert!(is_lock(key, 26) && !is_lock(key, 27) && !is_lock(key, 0), "{key}");
    }
    for key in ["l/-1a", "l/-26", "l/ffffffffffffffe6", "l/18446744073709551590"] {
        assert!(is_lock(key, -26) && !is_lock(key, 26), "{key}");
    }
    for key in ["26", "l/126", "l/web-26", "l/26/x", "l/"] {
        assert!(!is_lock(key, 26), "{key}");
    }
}

#[test]
fn a_plan_that_outgrows_memory_reads_back_whole() {
    let half = SPOOL_MEMORY_BYTES / 2;
    let large = [Some(half), None, Some(0), Some(half), Some(3), Some(half)];
    // The small records straddle the ends of the blocks in which the file is read.
    let sizes = (0..1000).map(Some).chain(large).zip((1..=u8::MAX).cycle());
    let values = Vec::from_iter(sizes.map(|(size, byte)| size.map(|it| vec![byte; it])));
    let mut spool = Spool::default();
    for value in &values {
        let value_bytes = value.as_ref().map(|value| value.len() as u64);
        let write = Write { value_bytes, ..Write::default() };
        spool.push(&write, value.as_deref().unwrap_or_default()).unwrap();
    }
    let read = spool.writes().flatten().map(|(write, at)| spool.value(&write, at).unwrap());
    assert!(Vec::from_iter(read.map(|value| value.map(Vec::from))) == values);
}

#[test]
fn a_printed_command_runs_in_sh_and_has_no_password() {
    let line = b"printf|%s,|--prefix=a b|--force|-\xff7%\n'\\\n\n|--user|u:pw|--password=pw|\
                 --auth-jwt-token|pw|--to-time|10m|";
    let words = line.split(|byte| *byte == b'|').map(|word| OsString::from_vec(word.to_vec()));
    let line = command::rewrite(words, &["--force", "--to-time"]);
    assert!(line.is_ascii() && !line.contains('\n'), "{line}");
    let _alone = crate::CHILD_PROCESSES.write();
    let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
    assert_eq!(output.stdout, b"--prefix=a b,-\xff7%\n'\\\n\n,--user=u,,");
}

#[test]
fn beside_a_certificate_the_key_that_is_a_file_belongs_to_it() {
    for (words, file, keys) in [
        ("--key /dev/null --key=", None, "/dev/null"),
        ("--cert c --key a --key /dev/null --key b.pem", Some("/dev/null"), "a b.pem"),
        ("--cert c --key missing.pem --key a", Some("missing.pem"), "a"),
        ("--cert c --cert-key k --key /dev/null", Some("k"), "/dev/null"),
    ] {
        let Options { mut scope, mut connection, .. } = options(words);
        scope.move_certificate_key(&mut connection);
        assert_eq!(connection.key, file.map(Into::into));
        assert!(scope.named_ranges().map(|it| it.start).eq(keys.split(' ')), "{words}");
    }
}

#[test]
fn a_plan_that_can_lose_a_volume_or_a_namespace_has_a_risk() {
    let (old, new) = (&*object("old", &[]), &*object("new", &[]));
    let ending = r#"{"metadata": {"uid": "old", "deletionTimestamp": "2027-01-15T08:00:00Z"}}"#;
    let [claim, volume, namespace] =
        ["/r/persistentvolumeclaims/n/x", "/r/persistentvolumes/x", "/r/namespaces/n"];
    let cases: [(&[[&str; 3]], &str); 12] = [
        (&[[namespace, old, ending], [claim, old, ending], [volume, old, ""]], ""),
        (&[[namespace, ENCRYPTED, ""], [claim, ending, ""], ["/r/pods/n/x", ending, new]], ""),
        (&[[claim, "", old]], "deletes or replaces"),
        (&[[claim, old, new]], "deletes or replaces"),
        (&[["/r/apiextensions.k8s.io/customresourcedefinitions/x", "", old]], "a definition"),
        (&[[namespace, ending, old]], "during its deletion"),
        (&[[claim, ending, ""], [volume, old, ""]], "during its deletion"),
        (&[[namespace, ending, ""]], "during its deletion"),
        (&[[volume, ENCRYPTED, ""]], "is encrypted"),
        (&[[claim, ENCRYPTED, ENCRYPTED]], "is encrypted"),
        (&[[namespace, "", ENCRYPTED]], "is encrypted"),
        (&[["/other/pods/n/x", "", ENCRYPTED]], "--etcd-prefix"),
    ];
    for (writes, expected) in cases {
        let mut risks = Risks::default();
        for write in writes {
            let [key, wanted, live] = write.map(|text| bytes::Bytes::from(text.to_owned()));
            let kv = |value| KeyValue { key: key.clone(), value, ..KeyValue::default() };
            let [wanted, live] = [wanted, live].map(|it| (!it.is_empty()).then(|| kv(it)));
            risks.add(&"r".into(), wanted.as_ref(), live.as_ref());
        }
        let text = risks.warnings(None).concat();
        assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{writes:?}");
    }
}

#[test]
fn an_object_that_the_apiserver_may_not_read_is_a_risk() {
    let typed = |version| json!({"apiVersion": version, "metadata": {}}).to_string();
    let defined = |name| {
        json!({"spec": {"versions": [{"name": name}]}, "status": {"storedVersions": [name]}})
            .to_string()
    };
    let (mut mvcc, definition) = (Mvcc::new(), format!("/registry/{DEFINITIONS}/apps.a.io"));
    let then = put(&mut mvcc, &definition, &defined("v1"));
    put(&mut mvcc, &definition, &defined("v2"));
    put(&mut mvcc, "/registry/secrets/n/a", "k8s:enc:kms:v2:plugin:\x12\x03new");
    put(&mut mvcc, "/registry/secrets/n/b", ENCRYPTED);
    put(&mut mvcc, "/registry/a.io/apps/n/a", ENCRYPTED);
    put(&mut mvcc, "/registry/a.io/apps/n/b", &typed("a.io/v2"));
    put(&mut mvcc, "/registry/jobs/n/a", &typed("batch/v1beta2"));
    let views =
        Views { source: View::loaded(&mvcc).at(then), before: None, live: View::loaded(&mvcc) };
    let cases = [
        ("secrets", "k8s:enc:aescbc:v1:key:4:5", ""),
        ("secrets", "k8s:enc:kms:v2:plugin:\n\x01x\x12\x03new", ""),
        ("secrets", "k8s:enc:kms:v2:plugin:\x12\x03old", "key kms:v2:plugin:old is"),
        ("secrets", "k8s:enc:aescbc:v1:retired:0123", "key aescbc:v1:retired is"),
        ("secrets", &typed("v1"), "the provider identity"),
        ("pods", ENCRYPTED, "key aescbc:v1:key is"),
        ("jobs", ENCRYPTED, "key aescbc:v1:key is"),
        ("jobs", &typed("batch/v1"), ""),
        ("jobs", &typed("batch/v1beta2"), ""),
        ("jobs", &typed("batch/v1beta1"), "version batch/v1beta1 may"),
        ("a.io/apps", &typed("a.io/v2"), ""),
        ("a.io/apps", &typed("a.io/v1"), "version a.io/v1 may"),
        ("a.io/apps", ENCRYPTED, "version may"),
        (DEFINITIONS, &defined("v1"), "lacks a version"),
    ];
    for (resource, value, expected) in cases {
        let (mut formats, live) = (Formats::default(), defined("v2"));
        let version = Metadata::of(value.as_bytes()).unwrap_or_default().version;
        formats.add(resource.as_bytes(), b"key", [value, &live].map(str::as_bytes), &version);
        let text = formats.risks(&options("-n n"), views).unwrap().concat();
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{value}: {text}"
        );
    }
}
