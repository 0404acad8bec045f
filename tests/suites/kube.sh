#!/usr/bin/env bash
# What the suites with a control plane share: kubeconfig, apiserver, components with logs.
# Sourced after lib.sh.

PROGRAMS=$PEERS_DIR/bin
API=16443
KUBECTL=$(command -v kubectl || echo "$PROGRAMS/kubectl")
COMPONENTS=()

use_released_kubernetes() { # in place of `peers kubernetes`, which builds the newest for ten minutes
    source tests/lib/conda.sh
    from_conda kube kube-apiserver "${KUBE_PACKAGES[@]}"
    PROGRAMS=$PEERS_DIR/kube/bin KUBECTL=$PEERS_DIR/kube/bin/kubectl
}

kube() { "$KUBECTL" --kubeconfig "$WORK/kube/config" "$@"; }

write_kubeconfig() {
    mkdir -p "$WORK/kube"
    [ -f "$WORK/kube/sa.key" ] || openssl genrsa -out "$WORK/kube/sa.key" 2048 2>/dev/null
    echo 'checktoken,check,1,"system:masters"' >"$WORK/kube/tokens"
    cat >"$WORK/kube/config" <<K
apiVersion: v1
kind: Config
clusters: [{name: check, cluster: {server: "https://127.0.0.1:$API", insecure-skip-tls-verify: true}}]
users: [{name: check, user: {token: checktoken}}]
contexts: [{name: check, context: {cluster: check, user: check}}]
current-context: check
K
}

component() { # component NAME PROGRAM FLAGS...: runs it with a log of its own
    local name=$1
    shift
    "$@" >"$WORK/kube/$name.log" 2>&1 &
    COMPONENTS+=($!)
}

start_apiserver() { # start_apiserver ETCD_SERVERS [flags]
    local servers=$1
    shift
    component apiserver "$PROGRAMS/kube-apiserver" --etcd-servers="$servers" --etcd-compaction-interval=10s \
        --cert-dir="$WORK/kube/certs" --secure-port=$API --bind-address=127.0.0.1 \
        --service-account-key-file="$WORK/kube/sa.key" --service-account-signing-key-file="$WORK/kube/sa.key" \
        --service-account-issuer=https://kubernetes.default.svc --authorization-mode=AlwaysAllow \
        --token-auth-file="$WORK/kube/tokens" --service-cluster-ip-range=10.0.0.0/24 \
        --disable-admission-plugins=ServiceAccount "$@"
    wait_for 90 "the apiserver: $WORK/kube/apiserver.log" apiserver_ready
}

apiserver_ready() { [ "$(kube get --raw /readyz 2>/dev/null)" = ok ]; }

start_controllers() {
    local common=(--kubeconfig="$WORK/kube/config" --authentication-kubeconfig="$WORK/kube/config"
        --authorization-kubeconfig="$WORK/kube/config" --authentication-skip-lookup
        --kube-api-qps=500 --kube-api-burst=1000 --cert-dir="$WORK/kube/certs" --bind-address=127.0.0.1
        --leader-elect=false) # one of each: a slow machine must not make them give up their lease
    component controller-manager "$PROGRAMS/kube-controller-manager" "${common[@]}" \
        --service-account-private-key-file="$WORK/kube/sa.key" --use-service-account-credentials=false
    component scheduler "$PROGRAMS/kube-scheduler" "${common[@]}"
    # With more than one thread kwok can die of a race of its own at start.
    GOMAXPROCS=1 component kwok "$PEERS_DIR/bin/kwok" --kubeconfig="$WORK/kube/config" --config="$PEERS_DIR/bin/kwok-stages.yaml" \
        --manage-all-nodes=false --manage-nodes-with-annotation-selector=kwok.x-k8s.io/node=fake --node-lease-duration-seconds=40
}

make_nodes() { # make_nodes COUNT
    for n in $(seq "$1"); do
        cat <<N
---
apiVersion: v1
kind: Node
metadata:
  name: fake-$n
  annotations: {kwok.x-k8s.io/node: fake}
  labels: {type: fake, kubernetes.io/hostname: fake-$n}
N
    done | kube create -f - >/dev/null
    wait_for 60 "$1 nodes to be Ready" nodes_ready "$1"
}

nodes_ready() { [ "$(kube get nodes --no-headers 2>/dev/null | grep -cw Ready)" = "$1" ]; }

stop_components() {
    [ ${#COMPONENTS[@]} = 0 ] || kill -9 "${COMPONENTS[@]}" 2>/dev/null || true
    COMPONENTS=()
    sleep 0.5
}
