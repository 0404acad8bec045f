#!/usr/bin/env bash
# Helm 3 and 4 install, upgrade and roll back the chart on a real kube-apiserver. The command lines that
# it has stored then run as processes, through a rolling restart and the loss of claims. Here a pod is an
# address on loopback and a folder; the suite `kubecluster` runs them as containers.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/conda.sh
source tests/suites/monitoring/prometheus.sh
need openssl curl jq unshare
find_prometheus
if [ -z "${HAS_OWN_HOSTS:-}" ]; then
    peers etcd helm
    from_conda helm3 helm kubernetes-helm=3
    from_conda kube kube-apiserver "${KUBE_PACKAGES[@]}"
    unshare -rmn true || skip "user namespaces are not allowed"
    HAS_OWN_HOSTS=1 unshare -rmn bash "$0"
    exit
fi
ETCDCTL=$PEERS_DIR/bin/etcdctl
source tests/suites/kube.sh
source tests/lib/members.sh
source tests/lib/manual.sh
source tests/suites/helm/values.sh
source tests/suites/helm/releases.sh

PROGRAMS=$PEERS_DIR/kube/bin
KUBECTL=$PROGRAMS/kubectl
CHART=$PWD/server/packaging/helm/ringbolt
DOMAIN=store-members.default.svc
TLS=$WORK/tls
SETTINGS=(--set tls.secretName=store-tls --set serviceMonitor.enabled=true
    --set backup.to=file:///backups/store --set backup.claimName=backups)

helm() { HOME=$WORK "$HELM_DIR/helm" --kubeconfig="$WORK/kube/config" "$@"; }

make_network() {
    local n
    ip link set lo up
    { echo '127.0.0.1 localhost'; for n in 1 2 3; do echo "127.0.1.$n store-$((n - 1)).$DOMAIN"; done; } >"$WORK/hosts"
    mount --bind "$WORK/hosts" /etc/hosts
}

follow_manual() { # follow_manual HEADING [SED_SCRIPT]: runs its first block in helm.md, in $TLS
    local block
    block=$(manual_block helm.md "$1" | sed -E -e "s#/usr/share(/doc)?/ringbolt#$PWD/server/packaging#" -e "${2-}")
    env -C "$TLS" HOME="$WORK" KUBECONFIG="$WORK/kube/config" PATH="$HELM_DIR:$PROGRAMS:$PEERS_DIR/bin:$PATH" \
        chart="$CHART" bash -ec "$block"
}

define_resource() { # define_resource KIND: of the Prometheus operator, without its schema
    kube create -f - <<C
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ${1,,}s.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: $1, plural: ${1,,}s}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
C
    wait_for "$PATIENCE" "$1 to be served" kube get "${1,,}s"
}

start_control_plane() {
    start_server control
    write_kubeconfig
    chmod 0600 "$WORK/kube/config"
    start_apiserver "unix://$SOCKET" --advertise-address=192.0.2.1
    define_resource ServiceMonitor
    define_resource PrometheusRule
    component controller-manager "$PROGRAMS/kube-controller-manager" --kubeconfig="$WORK/kube/config" \
        --leader-elect=false --secure-port=0 --controllers=statefulset,job,garbagecollector,pvc-protection
    kube label namespace default pod-security.kubernetes.io/warn=restricted
    kube create -f - <<C
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: growing, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: example.com/none
allowVolumeExpansion: true
C
}

client_url() { echo "https://store-$(($1 - 1)).$DOMAIN:2379"; }

peer_url() { echo "https://store-$(($1 - 1)).$DOMAIN:2380"; }

start_pod() { # start_pod N FILE
    local command variables
    mapfile -t variables < <(jq -r '.spec.template.spec.containers[0].env[]? | "\(.name)=\(.value)"' "$2")
    mapfile -t command < <(jq -r '.spec.template.spec.containers[0].command[]' "$2" | sed \
        -e "s|\$(POD_NAME)|store-$(($1 - 1))|" -e "s|0\.0\.0\.0|127.0.1.$1|" -e "s|=/etc/ringbolt/tls|=$TLS|" \
        -e "s|=/var/lib/ringbolt|=$WORK/m$1|" -e "s|$TLS/tls|$TLS/store|" -e "s|///backups|//$WORK/backups|")
    case ${command[0]} in ringbolt) command[0]=$BIN ;; ringbolt-admin) command[0]=$ADMIN ;; esac
    spawn "$1" env -i "${variables[@]}" "${command[@]}"
}

await_probe() { # await_probe N FILE PROBE
    local address
    address=$(jq -r --arg probe "$3" '.spec.template.spec.containers[0] | .[$probe].httpGet as $get |
        "\(.ports[] | select(.name == $get.port) | .containerPort)\($get.path)"' "$2")
    wait_for "$PATIENCE" "the $3 of pod $1" curl -fs "http://127.0.1.$1:$address"
}

has_job_succeeded() { start_pod 4 "$WORK/await.json" && wait "${PIDS[4]}"; }

write() { # notes each acknowledged key
    local n
    for ((n = 0; ; n++)); do
        [ ! -e "$WORK/stop" ] || return 0
        if "$ETCDCTL" --endpoints="$(endpoints 1 2 3)" put "k$n" v >/dev/null 2>&1; then echo "k$n"; fi
    done >"$WORK/acknowledged"
}

has_written() { [ "$(wc -l <"$WORK/acknowledged")" -ge "$1" ]; }

await_writes() { wait_for "$PATIENCE" "writes" has_written $(($(wc -l <"$WORK/acknowledged") + 5)); }

expect_all_writes() {
    answer 1 get k --prefix --keys-only >"$WORK/keys"
    ! grep -vxFf "$WORK/keys" "$WORK/acknowledged" || fail "these writes are lost"
}

check_processes() {
    local n writer
    start_pod 1 "$WORK/founder.json"
    await_probe 1 "$WORK/founder.json" livenessProbe # without its peers
    start_pod 2 "$WORK/founder.json"
    await_probe 2 "$WORK/founder.json" readinessProbe
    start_pod 4 "$WORK/await.json"
    await_exit 4 3 # a quorum is not enough: the ConfigMap would keep the third member from starting
    start_pod 3 "$WORK/founder.json"
    for n in 1 2 3; do await_probe "$n" "$WORK/member.json" readinessProbe; done
    wait_for "$PATIENCE" "the install's Job to succeed" has_job_succeeded
    follow_manual Connect
    export ETCDCTL_CACERT=$TLS/ca.crt ETCDCTL_CERT=$TLS/client.crt ETCDCTL_KEY=$TLS/client.key
    put 1 greeting hello
    expect_value 2 greeting hello
    mkdir -p "$WORK/backups"
    start_pod 4 "$WORK/runner.json"
    await_probe 4 "$WORK/runner.json" readinessProbe
    ! curl -fs --cacert "$TLS/ca.crt" --cert "$TLS/client.crt" --key "$TLS/client.key" \
        "https://store-0.$DOMAIN:2380/members" || fail "a client's certificate opens the peer port"
    curl -fsS --cacert "$TLS/ca.crt" --cert "$TLS/store.crt" --key "$TLS/store.key" "https://store-0.$DOMAIN:2380/members"
    : >"$WORK/acknowledged"
    write &
    writer=$!
    for n in 3 2 1; do
        stop_members "$n"
        await_writes
        start_pod "$n" "$WORK/member.json"
        await_probe "$n" "$WORK/member.json" readinessProbe
        await_writes
    done
    touch "$WORK/stop"
    wait $writer
    expect_same_contents 1 2 3
    expect_all_writes
    kill "${PIDS[4]}"
    await_exit 4 0
    "$ADMIN" backup verify --from="file://$WORK/backups/store"
    echo "$(wc -l <"$WORK/acknowledged") writes have survived a rolling restart"
}

expect_no_cluster() { # expect_no_cluster FILE: of two members without data
    local n
    for n in 1 2; do start_pod "$n" "$1"; done
    for n in 1 2; do wait_for "$PATIENCE" "m$n to give up" is_ready_or_gone "$n"; done
    ! grep 'ready to serve' "$WORK"/m[12]/log || fail "members without data have formed a cluster"
}

check_losses() {
    local n cluster
    stop_members 3
    rm -r "$WORK/m3/data"
    remove 1 3
    start_pod 3 "$WORK/member.json" # the new pod starts before it is added
    await_exit 3 1
    wait_for "$PATIENCE" "m3 to be added" try_add 1 3
    start_pod 3 "$WORK/member.json"
    await_probe 3 "$WORK/member.json" readinessProbe
    expect_same_contents 1 2 3

    stop_members 1 2 3
    rm -r "$WORK"/m?/data
    expect_no_cluster "$WORK/member.json"
    expect_no_cluster "$WORK/rolled-back.json"

    rm -rf "$WORK"/m?/data
    cluster=$(grep -o -- '--initial-cluster=[^"]*' "$WORK/member.json")
    for n in 1 2 3; do
        "$ADMIN" backup restore --from="file://$WORK/backups/store" --data-dir="$WORK/m$n/data" \
            --name="store-$((n - 1))" --initial-cluster-token=second "$cluster" >/dev/null
        start_pod "$n" "$WORK/rolled-back.json"
    done
    expect_same_contents 1 2 3
    expect_all_writes
    echo "a lost claim is filled again; lost claims form no empty cluster, and are restored"
}

make_network
mkdir "$TLS"
start_control_plane
for HELM_DIR in "$PEERS_DIR"/{helm3,helm}/bin; do
    check_values
    check_releases
done
stop_components
stop_server
check_processes
check_losses
