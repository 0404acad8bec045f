#!/usr/bin/env bash
# A second control-plane node joins, and is reset. These steps follow those of upgrade.sh.
# shellcheck source=tests/suites/kubecluster/cluster/lib.sh
source cluster/lib.sh

NOTES=(moved on-etcd upgraded rolled-back before-snapshot on-node2)

write_invitation() { # on node1: the settings with which node2 joins
    local key token hash
    pgrep -x etcd >etcd.pid
    key=$(kubeadm init phase upload-certs --upload-certs --config=kubeadm.yaml | tail -n 1)
    read -r _ _ _ _ token _ hash < <(kubeadm token create --print-join-command)
    cat >join.yaml <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane: {certificateKey: "$key"}
discovery: {bootstrapToken: {apiServerEndpoint: "$ADDRESS:6443", token: "$token", caCertHashes: ["$hash"]}}
$(node_settings)
YAML
}

expect_voters() { # expect_voters NAME...
    await etcdctl member list
    same "the voters" "$*" "$(awk -F ', ' '{ print $3 ($6 == "false" ? "" : " (learner)") }' /run/awaited | sort | xargs)"
}

join_the_cluster() { # on node2. Its own apiserver, which uses only its own member, then serves the steps.
    ctr images tag "$IMAGE" "$IMAGE.1"
    kubeadm join --config=join.yaml
    kubectl config set-cluster kubernetes --server="https://$ADDRESS:6443"
    expect_ringbolt "$IMAGE.1"
    expect_voters node1 node2
    note on-node2
    expect_notes "${NOTES[@]}"
}

hand_over_leadership() { # on node1, so that the reset removes the leader
    expect_notes "${NOTES[@]}"
    await etcdctl member list
    etcdctl move-leader "$(awk -F ', ' '$3 == "node2" { print $1 }' /run/awaited)"
    metric 'etcd_server_is_leader 0'
}

reset_the_node() { # on node2
    kubeadm reset --force
    [ ! -e /var/lib/etcd/member ] || fail "the reset has left the member's data"
}

first_node_carries_on() {
    expect_voters node1
    note reset
    expect_notes "${NOTES[@]}" reset
    same "the process of node1's member" "$(<etcd.pid)" "$(pgrep -x etcd)"
}
