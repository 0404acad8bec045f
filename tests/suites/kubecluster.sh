#!/usr/bin/env bash
# Whole kubeadm clusters with the image as their etcd, in Debian 12 guests under qemu, by the manual's
# own blocks. Each part has its own cluster, and the steps are in tests/suites/kubecluster/cluster.
#   kubecluster.sh [PART...]
#       new     begins on Ringbolt: a Deployment, a reboot, a snapshot and its restore; then the Helm chart,
#               and its upgrade from 0.5.0
#       moved   begins on etcd and moves in: an upgrade, a rollback, a restore; a second node joins and is reset
# PACKAGES names a folder with packages that are already built, and BIN_DIR one with the programs.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/parts.sh
source tests/lib/releases.sh
source tests/suites/kubecluster/nodes.sh

ALL_PARTS=(new moved)

on_node() { # on_node 1|2 FILE STEP...: functions of tests/suites/kubecluster/cluster/FILE.sh
    local GUEST=$WORK/node$1 step
    for step in "${@:3}"; do run_step "$step" "cluster/$2.sh"; done
}

start_node() { # start_node 1|2 [FILE...]: it imports those that end in .tar as images
    local GUEST=$WORK/node$1
    boot_node "$1"
    send_manual
    send_to_guest /usr "$WORK/share"
    send_to_guest /root tests/suites/kubecluster/cluster "$PACKAGES"/ringbolt-*-x86_64.oci.tar "${@:2}"
    run_step prepare_node cluster/lib.sh
}

check_new() {
    find_old_server "${COMMIT_OF[0.5.0]}"
    strip -o "$WORK/ringbolt" "$OLD_SERVER"
    build_image "$WORK/old.tar" localhost/ringbolt/etcd:3.7.3-ringbolt.0.5.0 "$WORK/ringbolt"
    git archive -o "$WORK/old-chart.tgz" --prefix=ringbolt/ "${COMMIT_OF[0.5.0]}:server/packaging/helm/ringbolt"
    start_node 1 "$WORK"/{old.tar,old-chart.tgz}
    on_node 1 init init_with_ringbolt start_cluster_dns run_a_deployment reboot cluster_returns take_a_snapshot \
        restore_as_kubernetes_describes use_the_packaged_pod
    on_node 1 chart install_the_chart upgrade_under_writes delete_the_leader replace_a_claim verify_the_backup \
        start_over_with_0.5.0 upgrade_from_0.5.0
}

add_and_remove_a_node() {
    on_node 1 join write_invitation
    start_node 2
    GUEST=$WORK/node1 in_guest 'cat join.yaml' >"$WORK/join.yaml"
    GUEST=$WORK/node2 send_to_guest /root "$WORK/join.yaml"
    # Each guest's clock has fallen behind by its own work, and certificates must be valid on both.
    GUEST=$WORK/node2 in_guest "date -s @$(GUEST=$WORK/node1 in_guest 'date +%s') >/dev/null"
    on_node 2 join join_the_cluster
    on_node 1 join hand_over_leadership
    on_node 2 join reset_the_node
    on_node 1 join first_node_carries_on
}

check_moved() {
    local etcd=$PEERS_DIR/etcd-3.6/etcd
    peers etcd-3.6
    build_image "$WORK/etcd.tar" "localhost/etcd-io/etcd:$("$etcd" --version | sed -n 's/^etcd Version: //p')" "$etcd"
    start_node 1 "$WORK/etcd.tar"
    on_node 1 upgrade init_with_etcd move_in upgrade_keeps_ringbolt broken_image_rolls_back take_a_snapshot \
        restore_by_the_manual
    add_and_remove_a_node
}

[ $# != 0 ] || set -- "${ALL_PARTS[@]}"
check_parts "$@"
PATH=$PATH:/usr/sbin
need cc jq nft readelf strip
need go # for the image's etcdctl
build_node_disk
[ -n "${PACKAGES:-}" ] || build_packages
if [ $# = 1 ]; then
    tar -xf "$PACKAGES"/ringbolt-*-x86_64.tar.gz -C "$WORK" --strip-components=1 --wildcards '*/share'
    "check_$1"
else
    side_by_side "$(nproc)" 0 "$@"
fi
