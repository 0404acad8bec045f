#!/usr/bin/env bash
# The image in the static pod that kubeadm writes, and then in the packaged one, on the same data.
# shellcheck source=tests/guest/containers/kubelet.sh
source containers/kubelet.sh

PKI=/etc/kubernetes/pki/etcd
export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 ETCDCTL_CACERT=$PKI/ca.crt
export ETCDCTL_CERT=$PKI/healthcheck-client.crt ETCDCTL_KEY=$PKI/healthcheck-client.key

run_kubeadms_pod() {
    manual_block kubernetes.md 'As the static pod' 1 yaml >kubeadm.yaml
    # With a version, kubeadm needs no network. RSA keys would take minutes here.
    cat >>kubeadm.yaml <<YAML
kubernetesVersion: v1.34.0
encryptionAlgorithm: ECDSA-P256
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $NODE_ADDRESS}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock"}
YAML
    kubeadm init phase certs all --config=kubeadm.yaml
    kubeadm init phase etcd local --config=kubeadm.yaml
    await_pod etcd
    expect "$IMAGE" pod etcd '.spec.containers[0].image'
    await ctl put written-under kubeadm
    # The default profile of containerd 1.6 allows io_uring.
    expect RuntimeDefault pod etcd .spec.securityContext.seccompProfile.type
    expect_engine etcd '"io-engine":"uring"'
    expect_no_restart etcd
    delete_pod etcd
}

run_our_static_pod() {
    sed -e s/NODE_NAME/guest/g -e "s/NODE_ADDRESS/$NODE_ADDRESS/g" static-pod.yaml >etcd.yaml
    mv etcd.yaml "$MANIFESTS"
    await_pod etcd
    expect kubeadm value_of written-under
    await ctl put written-under ours
    expect_no_restart etcd
    delete_pod etcd
}
