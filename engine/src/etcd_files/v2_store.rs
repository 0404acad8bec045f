//! The metadata of etcd's Raft snapshot, which a snapshot message and a `.snap` file both carry.
//!
//! Its data is etcd's v2 store as JSON. etcd 3.6 still loads that, and needs the members in it.

use serde_json::{Map, Value, json};

use crate::protobuf::Builder;
use crate::state::{ConfState, State};

/// The storage version under which `state` is given to etcd. A later etcd raises it by itself.
#[must_use]
pub fn storage_version(state: &State) -> &str {
    if state.cluster_version == "3.7.0" { "3.7.0" } else { "3.6.0" }
}

/// A `ConfState` is {1 voters, 2 learners}.
pub(crate) fn conf_state(state: &State) -> Builder {
    let ConfState { voters, learners } = state.members.conf_state();
    let with_voters = voters.into_iter().fold(Builder::default(), |it, id| it.number(1, id));
    learners.into_iter().fold(with_voters, |it, id| it.number(2, id))
}

/// A `Snapshot` is {1 data, 2 {1 configuration, 2 index, 3 term}}.
pub(crate) fn snapshot(state: &State) -> Builder {
    let metadata = Builder::default().message(1, conf_state(state));
    let metadata = metadata.number(2, state.applied().0).number(3, state.applied_term().0);
    Builder::default().bytes(1, tree(state).to_string()).message(2, metadata)
}

fn tree(state: &State) -> Value {
    let members = state.members.iter().map(|member| {
        let path = format!("/0/members/{:x}", member.id.0);
        let raft = json!({"peerURLs": member.peer_urls, "isLearner": member.is_learner});
        let published = json!({"name": member.name, "clientURLs": member.client_urls});
        let raft = leaf(&format!("{path}/raftAttributes"), &raft.to_string());
        folder(&path, vec![raft, leaf(&format!("{path}/attributes"), &published.to_string())])
    });
    let removed =
        state.members.removed().map(|id| leaf(&format!("/0/removed_members/{:x}", id.0), ""));
    let mut cluster = vec![
        folder("/0/members", members.collect()),
        folder("/0/removed_members", removed.collect()),
    ];
    if !state.cluster_version.is_empty() {
        cluster.push(leaf("/0/version", &state.cluster_version));
    }
    let root = folder("/", vec![folder("/0", cluster), folder("/1", Vec::new())]);
    json!({"Root": root, "CurrentVersion": 2})
}

fn leaf(path: &str, value: &str) -> Value {
    json!({"Path": path, "Value": value})
}

fn folder(path: &str, children: Vec<Value>) -> Value {
    let name = |node: &Value| Some(node["Path"].as_str()?.rsplit('/').next()?.to_owned());
    let named = children.into_iter().filter_map(|node| Some((name(&node)?, node)));
    json!({"Path": path, "Children": named.collect::<Map<_, _>>()})
}
