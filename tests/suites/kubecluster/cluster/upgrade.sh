#!/usr/bin/env bash
# A cluster that begins on etcd moves in, and kubeadm upgrades it: to a good image, and to a broken one.
# shellcheck source=tests/suites/kubecluster/cluster/lib.sh
source cluster/lib.sh

init_with_etcd() {
    local image
    image=$(ctr images list -q | grep '^localhost/etcd-io/')
    manual_block kubernetes.md 'As the static pod' 1 yaml | name_image "$image" | NO_ADDONS=true init_cluster
    await etcd_pod_runs "$image"
    ! metric ringbolt_ || fail "this is not etcd"
    note on-etcd
}

name_image() { # name_image IMAGE [FILE]: changes the settings of etcd.local, in place if there is a file
    sed ${2:+-i} -E "/^ *etcd:/,/imageTag:/{s|(imageRepository:).*|\1 ${1%/etcd:*}|; s|(imageTag:).*|\1 ${1##*:}|}" "${@:2}"
}

configure_image() { # configure_image IMAGE
    printf '#!/bin/bash\n%s\nname_image %q "$@"\n' "$(declare -f name_image)" "$1" | install /dev/stdin editor
    KUBE_EDITOR=$PWD/editor run_block kubernetes.md 'Move a cluster in' 2
}

move_in() {
    run_block kubernetes.md 'Move a cluster in'
    expect_ringbolt "$IMAGE"
    has_converted
    configure_image "$IMAGE"
    note moved
    expect_notes moved on-etcd
}

# The apiserver has one etcd client for each resource, and after an outage each reconnects at its own time.
serves_every_resource() {
    local resources
    resources=$(kubectl api-resources --verbs=list -o name) &&
        kubectl get "${resources//$'\n'/,}" --all-namespaces -o name
}

upgrade() { # upgrade IMAGE WAIT: WAIT limits kubeadm's wait for the new pod
    await serves_every_resource # kubeadm does not repeat its first requests
    configure_image "$1"
    # The check CreateJob needs Kubernetes' own pause image, and this cluster has no CoreDNS.
    cat >upgrade.yaml <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
apply: {imagePullPolicy: Never, patches: {directory: /root/patches},
    ignorePreflightErrors: [CreateJob, CoreDNSUnsupportedPlugins, CoreDNSMigration]}
timeouts: {etcdAPICall: 10m, kubernetesAPICall: 10m, upgradeManifests: $2}
YAML
    EDIT='s/$/ --yes --config=upgrade.yaml/' run_block kubernetes.md Upgrade
}

upgrade_keeps_ringbolt() {
    ctr images tag "$IMAGE" "$IMAGE.1"
    upgrade "$IMAGE.1" 15m
    expect_ringbolt "$IMAGE.1"
    note upgraded
    expect_notes moved on-etcd upgraded
}

broken_image_rolls_back() {
    ctr images tag localhost/pause:1 "$IMAGE.2" # it has no etcd
    ! upgrade "$IMAGE.2" 1m 2>&1 | tee upgrade.log || fail "the upgrade to a broken image has succeeded"
    grep 'rolled back' upgrade.log
    expect_ringbolt "$IMAGE.1"
    configure_image "$IMAGE.1"
    note rolled-back
    expect_notes moved on-etcd upgraded rolled-back
}

restore_by_the_manual() {
    local edit
    edit="s|^snapshot=.*|snapshot=$(echo /var/backups/etcd-*.db)|"
    ! EDIT=$edit run_block kubernetes.md 'Restore a snapshot' 2 || fail "the manual restores over a running member"
    stop_control_plane
    ! run_block kubernetes.md 'Restore a snapshot' 2 || fail "the manual restores a missing snapshot"
    same "the folders of members" /var/lib/etcd/member "$(compgen -G '/var/lib/etcd/member*/keyspaces' | xargs dirname)"
    EDIT=$edit run_block kubernetes.md 'Restore a snapshot' 2
    await etcdctl get none -w json
    jq -e '.header.revision > 1000000000000' /run/awaited
    expect_notes moved on-etcd upgraded rolled-back before-snapshot
}
