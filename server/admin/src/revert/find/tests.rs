//! Histories, and the revisions that a search advises for them.

use ringbolt_engine::mvcc::Mvcc;

use super::Found;
use crate::revert::tests::{options, put};
use crate::revert::view::View;

/// Each word of `story` is a write. The search must advise exactly the revisions at the words `|`,
/// or `^` with companions.
///
/// `+` puts an object, `@` one with a controller, `?` an encrypted one and `!` one that is being
/// deleted; `=` edits one; `-` deletes keys; `t` tells the seconds, and `c` compacts.
#[track_caller]
fn assert_advice(story: &str) -> Found {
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
            "t" => {
                let lease = format!(
                    "k8s\0\x12\x06\x12\x04\x22\x02\x08{}",
                    char::from(rest.parse::<u8>().unwrap())
                );
                put(&mut mvcc, &key("leases/kube-system/apiserver-a"), &lease);
            }
            "-" => {
                let mut write = mvcc.begin();
                rest.split(',').for_each(|path| _ = write.delete(key(path).as_bytes()));
                _ = write.finish();
            }
            "c" => mvcc.compact(mvcc.revision()).unwrap(),
            _ => expected.push(mvcc.revision().0),
        }
    }
    let found =
        Found::in_snapshot(&options("-n n --prefix /a").scope, &mvcc, View::loaded(&mvcc)).unwrap();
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
    let listed = &found.json(&options("-n n"))[0];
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
    assert!(found.text(&options("-n n")).contains("may have begun earlier"));
}
