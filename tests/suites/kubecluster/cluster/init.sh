#!/usr/bin/env bash
# A cluster that begins on Ringbolt: a Deployment, a reboot, a snapshot and its restore.
# shellcheck source=tests/suites/kubecluster/cluster/lib.sh
source cluster/lib.sh

RESTORED=/var/lib/etcd-restored

init_with_ringbolt() {
    manual_block kubernetes.md 'As the static pod' 1 yaml | init_cluster
    expect_ringbolt "$IMAGE"
}

pod_of() { # pod_of DEPLOYMENT: prints the ID of its container, if that runs
    local id
    id=$(kubectl get pods -l "app=$1" -o jsonpath='{.items[0].status.containerStatuses[0].containerID}')
    ctr tasks list | grep -E "^${id#*//} .*RUNNING"
}

deploy() { # deploy NAME
    await kubectl create deployment "$1" --image=localhost/pause:1
    await pod_of "$1"
}

start_cluster_dns() { # kubeadm's Corefile needs a later CoreDNS, and a name server outside
    kubectl -n kube-system patch configmap coredns -p '{"data": {"Corefile":
        ".:53 {\n errors\n health\n ready\n kubernetes cluster.local in-addr.arpa\n}"}}'
    kubectl -n kube-system rollout status deployment coredns
}

run_a_deployment() {
    deploy first
    note before-reboot
    # The default profile of containerd 1.6 allows io_uring.
    same "the seccomp profile" RuntimeDefault "$(etcd_pod '{.spec.securityContext.seccompProfile.type}')"
    kubectl -n kube-system logs etcd-node1 | grep '"io-engine":"uring"'
    expect_no_restart
}

cluster_returns() {
    await pod_of first
    expect_ringbolt "$IMAGE"
    expect_notes before-reboot
}

# Its documentation gives etcdutl only a new directory and the snapshot, and points the pod's volume there.
restore_as_kubernetes_describes() {
    stop_control_plane
    ctr run --rm --mount=type=bind,src=/var,dst=/var,options=rbind:rw "$IMAGE" restore \
        etcdutl --data-dir $RESTORED snapshot restore /var/backups/etcd-*.db
    sed -i "s|path: /var/lib/etcd$|path: $RESTORED|" /etc/kubernetes/stopped/etcd.yaml
    mv /etc/kubernetes/stopped/* /etc/kubernetes/manifests
    systemctl restart kubelet
    await has_converted
    expect_notes before-{reboot,snapshot}
    deploy second
}

use_the_packaged_pod() {
    sed -e s/NODE_NAME/node1/g -e "s/NODE_ADDRESS/$ADDRESS/g" -e "s|path: /var/lib/etcd,|path: $RESTORED,|" \
        "$EXAMPLES/static-pod.yaml" >/etc/kubernetes/manifests/etcd.yaml
    await etcd_pod_is '{.spec.containers[0].securityContext.readOnlyRootFilesystem} {.status.containerStatuses[0].ready}' 'true true'
    note packaged
    expect_notes before-{reboot,snapshot} packaged
    expect_no_restart
}
