#!/usr/bin/env bash
# A kubelet that runs static pods, with a bridge and a name server for them.

NODE_ADDRESS=192.0.2.1
MANIFESTS=/etc/kubernetes/manifests

make_pod_network() {
    ip link add node type dummy
    ip address add $NODE_ADDRESS/24 dev node
    ip link set node up
    ip route add default dev node # kubeadm looks for one
    mkdir -p /etc/cni/net.d /run/pod-names
    cat >/etc/cni/net.d/pods.conflist <<'JSON'
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
    "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}}]}
JSON
    dnsmasq --no-resolv --no-hosts --local='/#/' --hostsdir=/run/pod-names --pid-file=/run/dnsmasq.pid
}

start_kubelet() {
    make_pod_network
    mkdir -p $MANIFESTS /var/lib/kubelet/seccomp
    cat >/var/lib/kubelet/seccomp/no-uring.json <<'JSON'
{"defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ERRNO"}]}
JSON
    cat >kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: $MANIFESTS
enableServer: false
address: 127.0.0.1
readOnlyPort: 10255
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE_ADDRESS]
clusterDomain: cluster.local
runtimeRequestTimeout: 15m
# The pods then get as much CPU time as the system's units, so that neither starves on a busy host.
cgroupsPerQOS: false
enforceNodeAllocatable: []
# These spare the emulated CPU.
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
containerLogMonitorInterval: 1h
cpuManagerReconcilePeriod: 1h
volumeStatsAggPeriod: 1h
YAML
    systemd-run --unit=kubelet --setenv=GOGC=400 kubelet --config=/root/kubelet.yaml --node-ip=$NODE_ADDRESS --housekeeping-interval=1m
    await curl -f http://127.0.0.1:10255/pods
}

pod() { # pod NAME FILTER: fails unless the pod exists, and the filter gives neither false nor null
    local found
    found=$(curl -fsS http://127.0.0.1:10255/pods | jq -er ".items[]? | select(.metadata.name == \"$1-guest\") | $2") &&
        [ -n "$found" ] && echo "$found"
}

await_pod() { await pod "$1" '.status.containerStatuses[0].ready'; }

expect_no_restart() { expect 0 pod "$1" '.status.containerStatuses[0].restartCount'; }

delete_pod() { # delete_pod NAME: returns when its container has ended
    local uid
    uid=$(pod "$1" .metadata.uid)
    rm "$MANIFESTS/$1.yaml"
    await test ! -e "/var/lib/kubelet/pods/$uid"
}

expect_engine() { # expect_engine POD PATTERN
    local line
    line=$(grep -h 'chose io engine' /var/log/pods/*_"$(pod "$1" .metadata.uid)"/*/*.log)
    [[ $line =~ $2 ]] || fail "$1 does not log $2: $line"
}
