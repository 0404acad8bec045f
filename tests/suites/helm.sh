#!/usr/bin/env bash
# A real kube-apiserver accepts the chart, and the command lines that it has stored run as processes
# through a rolling restart. No container runs: a pod is an address on loopback and a folder.
set -euo pipefail
source tests/suites/lib.sh
need openssl curl jq unshare
if [ -z "${HAS_OWN_HOSTS:-}" ]; then
    peers kubernetes etcd helm
    unshare -rmn true || skip "user namespaces are not allowed"
    HAS_OWN_HOSTS=1 unshare -rmn bash "$0"
    exit
fi
ETCDCTL=$PEERS_DIR/bin/etcdctl
source tests/suites/kube.sh
source tests/lib/members.sh

CHART=server/packaging/helm/ringbolt
DOMAIN=store-members.default.svc
TLS=$WORK/tls
SETTINGS=(--set tls.secretName=store-tls --set serviceMonitor.enabled=true
    --set backup.to=file:///backups/store --set backup.claimName=backups)

helm() { HOME=$WORK "$PEERS_DIR/helm/bin/helm" --kubeconfig="$WORK/kube/config" "$@"; }

make_network() {
    local n
    ip link set lo up
    { echo '127.0.0.1 localhost'; for n in 1 2 3; do echo "127.0.1.$n store-$((n - 1)).$DOMAIN"; done; } >"$WORK/hosts"
    mount --bind "$WORK/hosts" /etc/hosts
}

make_certificates() {
    local script=$PWD/server/packaging/examples/certificate.sh
    mkdir "$TLS"
    (cd "$TLS" && sh "$script" tls store.default.svc "*.$DOMAIN" && sh "$script" client) 2>/dev/null
    export ETCDCTL_CACERT=$TLS/ca.crt ETCDCTL_CERT=$TLS/client.crt ETCDCTL_KEY=$TLS/client.key
}

define_service_monitors() {
    kube create -f - <<C
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
C
    wait_for "$PATIENCE" "ServiceMonitors to be served" kube get servicemonitors
}

check_chart() {
    kube label namespace default pod-security.kubernetes.io/warn=restricted
    helm lint $CHART "${SETTINGS[@]}"
    fails_with tls.secretName helm template store $CHART
    fails_with members helm template store $CHART "${SETTINGS[@]}" --set members=2
    helm template store $CHART "${SETTINGS[@]}" | kube create --dry-run=server --validate=strict --warnings-as-errors -f -
    helm template one $CHART --set members=1,tls.enabled=false,antiAffinity=preferred,backup.to=s3://a/b \
        --set backup.envSecretName=s3,backup.caConfigMapName=s3,storage.className=fast |
        kube create --dry-run=server --validate=strict --warnings-as-errors -f -
    helm install store $CHART "${SETTINGS[@]}" --set bootstrap=true
    kube get statefulset store -o json >"$WORK/founder.json"
    fails_with 'field is immutable' helm upgrade store $CHART "${SETTINGS[@]}" --set members=1
    # The claim, as the StatefulSet's controller would make it.
    kube get statefulset store -o json | jq '.spec.volumeClaimTemplates[0] | .metadata.name = "data-store-0"' | kube create -f -
    fails_with 'is of a cluster of 3-https' helm upgrade store $CHART "${SETTINGS[@]}" --set members=1
    helm upgrade store $CHART "${SETTINGS[@]}" --set 'extraArgs={--quota-backend-bytes=1GiB}' \
        --set 'backup.extraArgs={--max-lag=1s}'
    kube get statefulset store -o json >"$WORK/member.json"
    kube get deployment store-backup -o json >"$WORK/runner.json"
}

client_url() { echo "https://store-$(($1 - 1)).$DOMAIN:2379"; }

peer_url() { echo "https://store-$(($1 - 1)).$DOMAIN:2380"; }

start_pod() { # start_pod N FILE
    local command
    mapfile -t command < <(jq -r '.spec.template.spec.containers[0].command[]' "$2" | sed \
        -e "s|\$(POD_NAME)|store-$(($1 - 1))|" -e "s|0\.0\.0\.0|127.0.1.$1|" -e "s|=/etc/ringbolt/tls|=$TLS|" \
        -e "s|=/var/lib/ringbolt|=$WORK/m$1|" -e "s|///backups|//$WORK/backups|")
    case ${command[0]} in ringbolt) command[0]=$BIN ;; ringbolt-admin) command[0]=$ADMIN ;; esac
    spawn "$1" env -i "${command[@]}"
}

await_probe() { # await_probe N FILE PROBE
    local address
    address=$(jq -r --arg probe "$3" '.spec.template.spec.containers[0] | .[$probe].httpGet as $get |
        "\(.ports[] | select(.name == $get.port) | .containerPort)\($get.path)"' "$2")
    wait_for "$PATIENCE" "the $3 of pod $1" curl -fs "http://127.0.1.$1:$address"
}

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
    for n in 2 3; do start_pod "$n" "$WORK/founder.json"; done
    for n in 1 2 3; do await_probe "$n" "$WORK/member.json" readinessProbe; done
    start_pod 4 "$WORK/runner.json"
    await_probe 4 "$WORK/runner.json" readinessProbe
    ! curl -fs --cacert "$TLS/ca.crt" --cert "$TLS/client.crt" --key "$TLS/client.key" \
        "https://store-0.$DOMAIN:2380/members" || fail "a client's certificate opens the peer port"
    curl -fsS --cacert "$TLS/ca.crt" --cert "$TLS/tls.crt" --key "$TLS/tls.key" "https://store-0.$DOMAIN:2380/members"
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

check_losses() {
    local n cluster
    stop_members 3
    rm -r "$WORK/m3/data"
    remove 1 3
    wait_for "$PATIENCE" "m3 to be added" try_add 1 3
    start_pod 3 "$WORK/member.json"
    await_probe 3 "$WORK/member.json" readinessProbe
    expect_same_contents 1 2 3

    stop_members 1 2 3
    rm -r "$WORK"/m?/data
    for n in 1 2; do start_pod "$n" "$WORK/member.json"; done
    sleep 5
    ! grep 'ready to serve' "$WORK"/m[12]/log || fail "members without data have formed a cluster"
    kill -9 "${PIDS[1]}" "${PIDS[2]}" 2>/dev/null || true
    for n in 1 2; do wait_for "$PATIENCE" "m$n to end" has_ended "$n"; done

    rm -rf "$WORK"/m?/data
    cluster=$(grep -o -- '--initial-cluster=[^"]*' "$WORK/member.json")
    for n in 1 2 3; do
        "$ADMIN" backup restore --from="file://$WORK/backups/store" --data-dir="$WORK/m$n/data" \
            --name="store-$((n - 1))" --initial-cluster-token=second "$cluster" >/dev/null
        start_pod "$n" "$WORK/member.json"
    done
    expect_same_contents 1 2 3
    expect_all_writes
    echo "a lost claim is filled again; lost claims form no empty cluster, and are restored"
}

make_network
make_certificates
start_server control
write_kubeconfig
start_apiserver "unix://$SOCKET" --advertise-address=192.0.2.1
define_service_monitors
check_chart
stop_components
stop_server
check_processes
check_losses
