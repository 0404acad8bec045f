#!/usr/bin/env bash
# The chart under the cluster's StatefulSet controller, with Services, CoreDNS and local volumes.
# shellcheck source=tests/suites/kubecluster/cluster/lib.sh
source cluster/lib.sh

CHART=/usr/share/ringbolt/helm/ringbolt
TLS=(--cacert ca.crt --cert client.crt --key client.key)

# The manual's function replaces that for the etcd pod.
eval "$(manual_block helm.md Connect 2 | sed '/^}/q; s/"\$@"/--dial-timeout=120s --command-timeout=120s &/')"

add_volume() { # add_volume NAME SIZE
    mkdir -p "/srv/$1"
    kubectl create -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  capacity: {storage: $2}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/$1}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
YAML
}

install_the_chart() {
    local n
    add_volume backups 1Gi
    for n in 1 2 3; do add_volume "disk$n" 8Gi; done
    kubectl create -f - <<'YAML'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
YAML
    EDIT='s|--set image.repository=[^ ]*|--timeout=15m --values=cluster/values.yaml|' \
        run_block helm.md 'Run it in Kubernetes with Helm'
    await_rollout
    run_block helm.md Connect
    await run_block helm.md Connect 2
    same "the owner of the data" 65532 "$(stat -c %u /srv/disk?/data | sort -u)"
    expect_engine '"io-engine":"uring"'
}

await_rollout() { kubectl rollout status statefulset store; }

of_members() { # of_members JSONPATH: a line for each pod
    kubectl get pods -l app.kubernetes.io/component=member -o jsonpath="{range .items[*]}$1{'\n'}{end}"
}

expect_engine() { # expect_engine PATTERN: of each member
    same "the members that log $1" 3 "$(kubectl logs -l app.kubernetes.io/component=member --tail=-1 | grep -c "$1")"
}

write() { # through the Service, until the file `stop` exists
    local address n=0
    address=$(kubectl get service store -o jsonpath='{.spec.clusterIP}')
    until [ -e stop ]; do
        n=$((n + 1))
        if curl -fsS -m 60 "${TLS[@]}" --resolve "store.default.svc:2379:$address" https://store.default.svc:2379/v3/kv/put \
            -d "{\"key\": \"$(printf write/%d $n | base64)\"}" -o /dev/null; then
            echo "write/$n" >>acknowledged
        fi
        sleep 1
    done 2>failed-writes
}

has_written() { [ "$(wc -l <acknowledged)" -ge "$1" ]; }

under_writes() { # under_writes COMMAND...: afterwards, each member has every acknowledged write
    local writer name
    rm -f stop
    : >acknowledged
    write &
    writer=$!
    await has_written 1
    "$@"
    await has_written $(($(wc -l <acknowledged) + 3))
    touch stop
    wait $writer
    for name in store-{0,1,2}; do
        await etcdctl_at "$name" get write/ --prefix --keys-only
        ! grep -vxFf /run/awaited acknowledged || fail "$name has lost these writes"
    done
    await etcdctl del write/ --prefix
    report "$(wc -l <acknowledged) writes were acknowledged, and $(wc -l <failed-writes) failed"
}

etcdctl_at() { # etcdctl_at POD ARGUMENT...: only that member answers
    kubectl exec "$1" -- etcdctl --endpoints="https://$1.store-members.default.svc:2379" --{dial,command}-timeout=120s \
        --cacert=/etc/ringbolt/tls/ca.crt --cert=/etc/ringbolt/tls/tls.crt --key=/etc/ringbolt/tls/tls.key "${@:2}"
}

expect_no_member_restart() { same "the restarts" 0 "$(of_members '{.status.containerStatuses[0].restartCount}' | sort -u)"; }

roll() { # to another tag, and to a profile that denies io_uring, as the default of containerd 2 does
    helm upgrade store $CHART --reuse-values --set "image.tag=${IMAGE##*:}.1" \
        --set seccompProfile.type=Localhost,seccompProfile.localhostProfile=no-uring.json
    await_rollout
}

upgrade_under_writes() {
    ctr images tag "$IMAGE" "$IMAGE.1"
    install -D -m 0644 /dev/stdin /var/lib/kubelet/seccomp/no-uring.json <<'JSON'
{"defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO"}]}
JSON
    under_writes roll
    same "the members' image" "$IMAGE.1" "$(of_members '{.spec.containers[0].image}' | sort -u)"
    expect_engine '"io-engine":"epoll".*seccomp'
    expect_no_member_restart
}

delete_pod() { # delete_pod NAME: returns when its successor is ready
    kubectl delete pod "$1"
    await kubectl wait --for=condition=Ready pod "$1"
}

delete_the_leader() {
    local leader address
    await etcdctl endpoint status --cluster
    leader=$(grep -oP '^https://\Kstore-\d(?=.*, true, false, )' /run/awaited)
    address=$(kubectl get pod "$leader" -o jsonpath='{.status.podIP}')
    under_writes delete_pod "$leader"
    ! of_members '{.status.podIP}' | grep -xF "$address" || fail "$leader has kept its address"
    expect_no_member_restart
}

replace_a_claim() {
    local id
    await etcdctl member list
    id=$(awk -F ', ' '$3 == "store-2" { print $1 }' /run/awaited)
    add_volume disk4 8Gi
    export -f etcdctl
    EDIT="s/ ID / $id /" run_block helm.md 'After a loss'
    await kubectl wait --for=condition=Ready pod store-2
    [ -d /srv/disk4/data ] || fail "store-2 has no new volume"
    await etcdctl_at store-2 get greeting --print-value-only
    same "the key greeting" hello "$(</run/awaited)"
    await etcdctl member list
    grep ', started, store-2,' /run/awaited | grep -v "^$id" || fail "store-2 is no new member"
}

has_backed_up() { # has_backed_up REVISION
    [ "$(kubectl exec deployment/store-backup -- ringbolt-admin backup verify --from=file:///backups/store |
        awk 'NR == 2 { print $5 }')" = "$1" ]
}

verify_the_backup() {
    await etcdctl put last write -w json
    await has_backed_up "$(jq .header.revision /run/awaited)"
}

start_over_with_0.5.0() { # by the manual of that release. The image has only its server, so there are no backups
    local n
    helm uninstall store --wait --timeout=15m
    kubectl delete persistentvolumeclaims --all
    for n in 5 6 7; do add_volume "disk$n" 8Gi; done
    helm install store old-chart.tgz --wait --timeout=15m --values=cluster/values.yaml \
        --set bootstrap=true,tls.secretName=store-tls,backup.to=,backup.claimName=
    helm upgrade store old-chart.tgz --reuse-values --set bootstrap=false
    await_rollout
    same "the members' release" 0.5.0 "$(of_members '{.spec.containers[0].image}' | sed 's/.*ringbolt\.//' | sort -u)"
}

upgrade_the_chart() {
    helm upgrade store $CHART --reuse-values --timeout=15m
    await_rollout
}

upgrade_from_0.5.0() {
    under_writes upgrade_the_chart
    same "the members' image" "$IMAGE" "$(of_members '{.spec.containers[0].image}' | sort -u)"
    expect_no_member_restart
}
