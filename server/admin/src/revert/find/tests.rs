//! Histories, and the revisions that a search advises for them.

use ringbolt_engine::mvcc::Mvcc;
use serde_json::{Value, json};

use super::{Changes, Detail, Found, Query};
use crate::revert::json::PARSES;
use crate::revert::tests::{options, put};
use crate::revert::view::View;

fn search(mvcc: &Mvcc, detail: Detail) -> Found<'static> {
    let options = Box::leak(Box::new(options("-n n --prefix /a")));
    let query = Query { detail, shows_creations: true, ..options.query() };
    Found::in_snapshot(query, mvcc, View::loaded(mvcc)).unwrap()
}

/// Renews the Lease of an apiserver.
fn put_clock(mvcc: &mut Mvcc, second: u8) {
    let lease = format!("k8s\0\x12\x06\x12\x04\x22\x02\x08{}", char::from(second));
    put(mvcc, "/registry/leases/kube-system/apiserver-a", &lease);
}

/// Each word of `story` is a write. The search must advise exactly the revisions at the words `|`,
/// or `^` with companions.
///
/// `+` puts an object, `@` one with a controller, `?` an encrypted one and `!` one that is being
/// deleted; `=` edits one; `-` deletes keys; `t` tells the seconds, and `c` compacts.
#[track_caller]
fn assert_advice(story: &str) -> Found<'static> {
    let (mut mvcc, mut expected) = (Mvcc::new(), Vec::new());
    for word in story.split_whitespace() {
        let (sign, rest) = word.split_at(1);
        let key = |path: &str| {
            if path.starts_with('/') { path.to_owned() } else { format!("/registry/{path}") }
        };
        let mut object =
            |more| put(&mut mvcc, &key(rest), &format!(r#"{{"metadata": {{"uid": "u"{more}}}}}"#));
        match sign {
            "+" => _ = object(""),
            "=" => _ = object(r#", "labels": {"edited": ""}"#),
            "@" => _ = object(r#", "ownerReferences": [{"controller": true}]"#),
            "!" => _ = object(r#", "deletionTimestamp": "now""#),
            "?" => _ = put(&mut mvcc, &key(rest), "k8s:enc:"),
            "t" => put_clock(&mut mvcc, rest.parse().unwrap()),
            "-" => {
                let mut write = mvcc.begin();
                rest.split(',').for_each(|path| _ = write.delete(key(path).as_bytes()));
                _ = write.finish();
            }
            "c" => mvcc.compact(mvcc.revision()).unwrap(),
            _ => expected.push(mvcc.revision().0),
        }
    }
    let found = search(&mvcc, Detail::Newest);
    let advised = found.bursts.iter().filter(|it| it.is_primary()).flat_map(|it| {
        [
            found.revision_before(it, &it.companions(&found.companions)),
            found.revision_before(it, &[]),
        ]
    });
    let mut advised = Vec::from_iter(advised.flatten());
    advised.dedup();
    assert_eq!(advised, expected);
    found
}

#[test]
fn a_burst_begins_before_the_namespace_and_after_routine_deletions() {
    let found = assert_advice(
        "t1 +namespaces/n +secrets/n/a +secrets/n/b +secrets/m/a @pods/n/a @pods/n/b -pods/n/a
         -secrets/m/a t10 | -secrets/n/a !namespaces/n t99 =secrets/n/b -secrets/n/b -pods/n/b
         -namespaces/n",
    );
    let listed = &found.json()["bursts"][0];
    assert_eq!(listed["resources"].to_string(), r#"{"namespaces":1,"pods":1,"secrets":2}"#);
    assert_eq!(listed["time"], "1970-01-01T00:00:10Z");
}

#[test]
fn a_pause_a_range_or_newer_content_begins_another_burst() {
    assert_advice("+/a1 +/a2 +/a3 t1 | -/a1 t20 -/a2 t60 | -/a3");
    assert_advice(&format!("+/a1 +/a2 | -/a1 {} | -/a2", "+/b ".repeat(1000)));
    assert_advice("+/a1 +/a2 +/a3 | -/a1 | -/a2,/a3");
    assert_advice("+/a1 +/a2 +/a3 | -/a1 +/a3 | -/a2 -/a3");
    assert_advice("+jobs/n/a +roles/n/b | -jobs/n/a =roles/n/b | -roles/n/b");
    assert_advice("+jobs/n/a +jobs/n/b | -jobs/n/a +jobs/n/b -jobs/n/b");
    assert_advice("+namespaces/n +jobs/n/a | -namespaces/n +namespaces/n t1 t99 | -jobs/n/a");
}

#[test]
fn an_owner_outside_of_the_namespace_moves_the_revision_back() {
    assert_advice(
        "+clusterroles/old +clusterroles/owner +minions/a @namespaces/n t1 -clusterroles/old t60
         -minions/a ^ -clusterroles/owner | !namespaces/n -namespaces/n",
    );
}

#[test]
fn no_revision_from_during_a_deletion_is_advised() {
    assert_advice("?namespaces/n ?jobs/n/a | ?namespaces/n -jobs/n/a ?namespaces/n -namespaces/n");
    assert_advice("?namespaces/n ?jobs/n/a | ?namespaces/n -jobs/n/a");
    let found = assert_advice("+namespaces/n +jobs/n/a !namespaces/n c -jobs/n/a -namespaces/n");
    assert!(found.conclusion().ends_with("--from"));
    let found = assert_advice("+jobs/n/a +jobs/n/b -jobs/n/a c | -jobs/n/b");
    assert!(found.text().contains("may have begun earlier"));
}

/// Puts an object with the records of its writers, each of which has a name and a second.
fn put_object(mvcc: &mut Mvcc, path: &str, mut object: Value, writers: &[(&str, u8)]) {
    let record = |(name, second): &(&str, u8)| {
        let time = format!("1970-01-01T00:00:{second:02}Z");
        json!({"manager": name, "time": time})
    };
    object["metadata"]["uid"] = path.into();
    object["metadata"]["managedFields"] = writers.iter().map(record).collect();
    put(mvcc, &format!("/registry/{path}"), &object.to_string());
}

/// For each batch that is shown: the revision before it, and what happened to which key.
fn listed_edits(found: &Found<'_>) -> Vec<String> {
    let describe = |batch: &Value| {
        let keys = batch["keys"].as_array().unwrap().iter();
        let keys = String::from_iter(keys.map(|it| format!(" {} {}", it["change"], it["key"])));
        format!("{}{keys}", batch["to_revision"]).replace('"', "").replace("/registry/", "")
    };
    found.json()["edits"].as_array().unwrap().iter().map(describe).collect()
}

#[test]
fn an_apply_is_one_batch_without_the_writes_of_controllers() {
    const CONTROLLER: &str = "kube-controller-manager";
    let (mut mvcc, web) = (Mvcc::new(), "deployments/n/web");
    put_object(&mut mvcc, web, json!({"spec": "good"}), &[("kubectl", 1)]);
    put_object(&mut mvcc, "services/specs/n/web", json!({}), &[("kubectl", 2)]);
    put_object(&mut mvcc, web, json!({"spec": "bad"}), &[("kubectl", 9)]);
    put_object(&mut mvcc, "replicasets/n/web-2", json!({}), &[(CONTROLLER, 9)]);
    let annotations = json!({"annotations": {"deployment.kubernetes.io/revision": "2"}});
    let updated = json!({"spec": "bad", "status": 1, "metadata": annotations});
    put_object(&mut mvcc, web, updated, &[("kubectl", 9)]);
    put_object(&mut mvcc, "events/n/web.1", json!({}), &[]);
    put_object(&mut mvcc, "leases/n/leader", json!({}), &[]);
    put_object(&mut mvcc, "configmaps/n/flags", json!({}), &[("kubectl", 10)]);

    let found = search(&mvcc, Detail::Newest);
    let expected = [
        "1 created deployments/n/web created services/specs/n/web",
        "3 edited deployments/n/web created configmaps/n/flags",
    ];
    assert_eq!(listed_edits(&found), expected);
    let command = found.json()["edits"][1]["command"].to_string();
    let flags = "--key=/registry/deployments/n/web --key=/registry/configmaps/n/flags --overwrite \
                 --delete-new --to-revision 3 --apply";
    assert!(command.contains(flags), "{command}");
    assert!(found.hides_routine);
    assert_eq!(listed_edits(&search(&mvcc, Detail::Routine)).len(), 6);
}

#[test]
fn no_command_is_advised_that_rewinds_the_whole_cluster() {
    let mut mvcc = Mvcc::new();
    for (name, second) in [("a", 1), ("b", 1), ("a", 20), ("b", 40)] {
        let path = format!("configmaps/n/{name}");
        put_object(&mut mvcc, &path, json!({"data": second}), &[("kubectl", second)]);
    }
    for (flags, is_advised) in
        [("-n n", true), ("--prefix /registry/", false), ("--prefix /", false)]
    {
        let options = options(flags);
        let found = Found::in_snapshot(options.query(), &mvcc, View::loaded(&mvcc)).unwrap();
        assert_eq!(found.text().contains("--to-revision N"), is_advised, "{flags}");
    }
}

#[test]
fn the_undo_of_a_quick_second_apply_deletes_nothing_of_the_first() {
    let mut mvcc = Mvcc::new();
    put_object(&mut mvcc, "deployments/n/web", json!({"spec": "good"}), &[("kubectl", 1)]);
    put_object(&mut mvcc, "services/specs/n/web", json!({}), &[("kubectl", 1)]);
    put_object(&mut mvcc, "deployments/n/web", json!({"spec": "bad"}), &[("kubectl", 2)]);
    assert_eq!(listed_edits(&search(&mvcc, Detail::Newest))[2], "3 edited deployments/n/web");
}

/// Each word of `story` writes the object of that name. `a9` is written by kubectl in second 9, a
/// capital letter is an encrypted Secret, and `t9` is an apiserver's Lease of second 9. Returns the
/// names in each batch, with `?` after a guess, and `!` if the command has `--apply`.
fn batches_of(story: &str) -> String {
    let mut mvcc = Mvcc::new();
    for (number, word) in story.split(' ').enumerate() {
        let (name, second) = word.split_at(1);
        match second.parse() {
            Ok(second) if name == "t" => put_clock(&mut mvcc, second),
            Ok(second) => {
                let path = format!("configmaps/n/{name}");
                put_object(&mut mvcc, &path, json!({"data": number}), &[("kubectl", second)]);
            }
            Err(_) => {
                put(
                    &mut mvcc,
                    &format!("/registry/secrets/n/{name}"),
                    &format!("k8s:enc:{number}"),
                );
            }
        }
    }
    let describe = |batch: &Value| {
        let names = batch["keys"].as_array().unwrap().iter().map(|it| {
            let name = it["key"].as_str().unwrap().rsplit('/').next().unwrap();
            format!("{name}{}", if it["guess"] == true { "?" } else { "" })
        });
        let applies = batch["command"].as_str().unwrap().ends_with("--apply");
        String::from_iter(names) + if applies { "!" } else { "" }
    };
    let edits = &search(&mvcc, Detail::Complete).json()["edits"];
    Vec::from_iter(edits.as_array().unwrap().iter().map(describe)).join(" ")
}

#[test]
fn an_encrypted_secret_does_not_split_an_apply() {
    assert_eq!(batches_of("a1 S b1 a5 S b5"), "aS?b aS?b!");
    assert_eq!(batches_of("a1 S T b1 a9 S t10 T b10"), "aS?T?b aS?T?b!");
    // A guess never deletes an object before the user has seen the plan.
    assert_eq!(batches_of("a1 b1 a5 S b5"), "ab aS?b");
}

#[test]
fn an_encrypted_secret_of_another_namespace_is_a_guess_that_needs_a_plan() {
    let mut mvcc = Mvcc::new();
    for second in [1, 9] {
        put_object(&mut mvcc, "roles/n/a", json!({"spec": second}), &[("kubectl", second)]);
        put(&mut mvcc, "/registry/secrets/other/tls", &format!("k8s:enc:{second}"));
        put_object(&mut mvcc, "roles/n/b", json!({"spec": second}), &[("kubectl", second)]);
    }
    let options = options("--prefix /registry/");
    let found = Found::in_snapshot(options.query(), &mvcc, View::loaded(&mvcc)).unwrap();
    let command = found.json()["edits"][0]["command"].as_str().unwrap().to_owned();
    assert!(command.contains("other/tls") && command.ends_with("--to-revision 4"), "{command}");
}

#[test]
fn an_encrypted_secret_at_either_end_of_an_apply_is_a_guess_that_needs_a_plan() {
    assert_eq!(batches_of("S a1 S a5"), "S?a S?a");
    assert_eq!(batches_of("a1 S a5 S"), "aS? aS?");
    assert_eq!(batches_of("a1 S T a5 S T"), "aS?T? aS?T?");
    assert_eq!(batches_of("t1 S T t11 S T"), "S?T? S?T?");
}

#[test]
fn an_apply_that_begins_with_an_encrypted_secret_has_the_time_of_its_writer() {
    let mut mvcc = Mvcc::new();
    put_clock(&mut mvcc, 1);
    put(&mut mvcc, "/registry/secrets/n/a", "k8s:enc:");
    put_object(&mut mvcc, "roles/n/a", json!({}), &[("kubectl", 9)]);
    assert_eq!(search(&mvcc, Detail::Newest).json()["edits"][0]["time"], "1970-01-01T00:00:09Z");
}

#[test]
fn an_encrypted_secret_from_another_time_stays_apart() {
    assert_eq!(batches_of("t1 a1 t11 S t21 a25 t31 S"), "a S a! S!");
    assert_eq!(batches_of("a1 S S"), "aS? S!");
    assert_eq!(batches_of(&format!("a1 {}S", "t1 ".repeat(60))), "a S");
}

#[test]
fn a_revert_is_not_blamed_on_the_writer_of_the_old_value() {
    let mut mvcc = Mvcc::new();
    for (spec, second) in [("good", 1), ("bad", 9), ("good", 1)] {
        put_object(&mut mvcc, "roles/n/a", json!({"spec": spec}), &[("kubectl", second)]);
    }
    let edits = &search(&mvcc, Detail::Newest).json()["edits"];
    assert_eq!([&edits[1]["writer"], &edits[2]["writer"]], [&json!("kubectl"), &Value::Null]);
    assert_eq!(edits[1]["notes"][0], "The command also undoes later changes, up to revision 4.");
}

#[test]
fn neither_a_busy_key_nor_new_keys_hide_an_older_edit() {
    let mut mvcc = Mvcc::new();
    for value in ["good", "bad", "bad"] {
        put(&mut mvcc, "/a/config", value);
    }
    (0..100).for_each(|count| _ = put(&mut mvcc, "/a/counter", &count.to_string()));
    (0..10).for_each(|number| _ = put(&mut mvcc, &format!("/a/new/{number}"), ""));
    let listed = listed_edits(&search(&mvcc, Detail::Newest));
    assert_eq!(listed[..2], ["2 edited /a/config", "97 edited /a/counter"]);
}

#[test]
fn no_command_deletes_a_new_namespace_from_under_its_objects() {
    let mut mvcc = Mvcc::new();
    put_object(&mut mvcc, "namespaces/n", json!({}), &[("kubectl", 1)]);
    put_object(&mut mvcc, "roles/n/a", json!({}), &[("kubectl", 1)]);
    let found = search(&mvcc, Detail::Newest);
    assert_eq!(found.json()["edits"][0]["command"], Value::Null);
    assert!(found.text().contains("kubectl delete namespace n\n"));
}

#[test]
fn an_owner_is_an_edit_only_if_a_user_adds_it() {
    let owned = json!({"metadata": {"ownerReferences": [{"uid": "owner"}]}});
    for (writer, batches) in [("an-operator", 1), ("kubectl-patch", 2)] {
        let mut mvcc = Mvcc::new();
        put_object(&mut mvcc, "roles/n/a", json!({}), &[("kubectl", 1)]);
        put_object(&mut mvcc, "roles/n/a", owned.clone(), &[("kubectl", 1), (writer, 9)]);
        assert_eq!(listed_edits(&search(&mvcc, Detail::Newest)).len(), batches);
    }
}

#[test]
fn a_command_that_may_reset_more_than_its_edit_shows_its_plan_first() {
    let command = |key: &str, later_writes: usize| {
        let [mut snapshot, mut live] = [Mvcc::new(), Mvcc::new()];
        for value in ["good", "bad"] {
            put(&mut snapshot, key, value);
            put(&mut live, key, value);
        }
        (0..later_writes).for_each(|_| _ = put(&mut live, key, "later"));
        let options = options("--prefix /a");
        let found = Found::in_snapshot(options.query(), &snapshot, View::loaded(&live)).unwrap();
        found.json()["edits"][0]["command"].as_str().unwrap().to_owned()
    };
    assert!(command("/a", 0).ends_with("--key=/a --overwrite --to-revision 2 --apply"));
    assert!(command("/a", 1).ends_with("--key=/a --overwrite --to-revision 2"));
    // A shell would drop the NUL byte, and so name another key.
    assert!(!command("/a\0b", 0).contains("--key"));
    assert!(command("/a\0b", 0).ends_with("--to-revision 2"));
}

#[test]
fn the_removal_of_a_finalizer_is_an_edit_although_it_leaves_no_record() {
    let (mut mvcc, held) = (Mvcc::new(), json!({"metadata": {"finalizers": ["hold"]}}));
    put_object(&mut mvcc, "roles/n/a", held, &[("kubectl", 1)]);
    put_object(&mut mvcc, "roles/n/a", json!({}), &[("kubectl", 1)]);
    assert_eq!(listed_edits(&search(&mvcc, Detail::Newest))[1], "2 edited roles/n/a");
}

#[test]
fn a_search_parses_each_version_once_for_its_metadata_and_once_for_its_content() {
    let mut mvcc = Mvcc::new();
    for version in 0..10 {
        let object = json!({"metadata": {"uid": "u"}, "spec": version});
        put(&mut mvcc, "/registry/secrets/n/a", &object.to_string());
    }
    let options = options("-n n");
    let mut changes = Changes::new(options.query());
    PARSES.set(0);
    changes.add_history(&mvcc, mvcc.compacted(), None);
    // The creation has one version and needs no content. Each update has two versions.
    assert_eq!(PARSES.get(), 1 + 9 * 2 * 2);
}
