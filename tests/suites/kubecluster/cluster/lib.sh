#!/usr/bin/env bash
# What the steps on a node share: kubeadm's settings for an emulated CPU, and questions to the cluster.

export KUBECONFIG=/etc/kubernetes/admin.conf GOGC=400 CONTAINERD_NAMESPACE=k8s.io
PKI=/etc/kubernetes/pki/etcd
ADDRESS=192.0.2.$(grep -oP ' NODE=\K\d' /proc/cmdline)
EXAMPLES=/usr/share/doc/ringbolt/examples
# shellcheck disable=SC2034 # for the steps
IMAGE=$(sed -n 's/^ *image: //p' $EXAMPLES/static-pod.yaml)

prepare_node() {
    local image
    systemctl start node-network containerd
    await ctr version
    for image in *.tar; do ctr images import "$image"; done
    write_patches
}

# The etcd pod stays as kubeadm writes it. The others get rare and patient probes, and the apiserver,
# for which they all wait, gets most of the CPU.
write_patches() {
    local name
    mkdir -p patches
    for name in kube-{apiserver,controller-manager,scheduler}; do
        jq -n --arg name "$name" '{periodSeconds: 15, timeoutSeconds: 60, failureThreshold: 60} as $rare
            | {spec: {containers: [{name: $name, startupProbe: $rare, livenessProbe: ($rare + {periodSeconds: 120}),
                readinessProbe: null, env: [{name: "GOGC", value: "400"}],
                resources: {requests: {cpu: (if $name == "kube-apiserver" then "300m" else "30m" end)}}}]}}' >"patches/$name.json"
    done
    echo '{"spec": {"replicas": 1}}' >patches/corednsdeployment.json
}

node_settings() { # those of InitConfiguration and JoinConfiguration
    cat <<YAML
nodeRegistration: {imagePullPolicy: Never, taints: [], ignorePreflightErrors: [NumCPU, SystemVerification]}
patches: {directory: /root/patches}
timeouts: {controlPlaneComponentHealthCheck: 15m, kubeletHealthCheck: 15m, kubernetesAPICall: 10m, etcdAPICall: 10m,
    tlsBootstrap: 15m, discovery: 15m}
YAML
}

# The standard input is the start of the ClusterConfiguration, and ends within etcd.local.
# NO_ADDONS=true leaves out CoreDNS and kube-proxy.
init_cluster() {
    cat - >kubeadm.yaml
    cat >>kubeadm.yaml <<YAML
    extraArgs: [{name: heartbeat-interval, value: "1000"}, {name: election-timeout, value: "10000"}]
kubernetesVersion: $(kubeadm version -o short)
imageRepository: localhost/kubernetes
dns: {imageTag: v1.8.4, disabled: ${NO_ADDONS:-false}}
proxy: {disabled: ${NO_ADDONS:-false}}
controlPlaneEndpoint: $ADDRESS
encryptionAlgorithm: ECDSA-P256 # RSA keys would take minutes
apiServer:
  extraArgs: [{name: etcd-healthcheck-timeout, value: 60s}, {name: etcd-readycheck-timeout, value: 60s},
    {name: enable-priority-and-fairness, value: "false"}]
controllerManager:
  extraArgs: [{name: leader-elect, value: "false"}, {name: node-monitor-grace-period, value: 30m}]
scheduler:
  extraArgs: [{name: leader-elect, value: "false"}]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $ADDRESS}
$(node_settings)
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
nftables: {syncPeriod: 10m}
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
runtimeRequestTimeout: 15m
fileCheckFrequency: 10s
# The pods then get as much CPU time as the system's units, so that neither starves.
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: [none]
# These spare the emulated CPU.
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
containerLogMonitorInterval: 1h
cpuManagerReconcilePeriod: 1h
volumeStatsAggPeriod: 1h
YAML
    kubeadm init --config=kubeadm.yaml
}

metric() { curl -fsS http://127.0.0.1:2381/metrics | grep "^$1"; }

etcd_pod() { # etcd_pod JSONPATH: without its etcd, the apiserver would hold the request for a minute
    kubectl -n kube-system --request-timeout=5s get pod "etcd-$HOSTNAME" -o jsonpath="$1"
}

etcd_pod_is() { [ "$(etcd_pod "$1")" = "$2" ]; } # etcd_pod_is JSONPATH VALUE

etcd_pod_runs() { etcd_pod_is '{.spec.containers[0].image} {.status.containerStatuses[0].ready}' "$1 true"; }

expect_no_restart() { same "the etcd pod's restarts" 0 "$(etcd_pod '{.status.containerStatuses[0].restartCount}')"; }

has_converted() { grep -h "converted etcd's data directory" /var/log/pods/kube-system_etcd-*/etcd/*.log; }

expect_ringbolt() { # expect_ringbolt IMAGE
    await etcd_pod_runs "$1"
    metric ringbolt_ >/dev/null || fail "the etcd pod runs no Ringbolt"
}

etcdctl() { # that of this node's etcd pod
    kubectl -n kube-system exec "etcd-$HOSTNAME" -- etcdctl --{dial,command}-timeout=120s --cacert=$PKI/ca.crt \
        --cert=$PKI/healthcheck-client.crt --key=$PKI/healthcheck-client.key "$@"
}

note() { await kubectl create configmap "$1"; } # note NAME: an object that must stay

expect_notes() { # expect_notes NAME...: these and no others
    await kubectl get configmap --field-selector=metadata.name!=kube-root-ca.crt -o jsonpath='{.items[*].metadata.name}'
    same "the ConfigMaps" "$(printf '%s\n' "$@" | sort | xargs)" "$(</run/awaited)"
}

take_a_snapshot() {
    note before-snapshot
    run_block kubernetes.md 'Take a snapshot'
    note after-snapshot
}

stop_control_plane() {
    run_block kubernetes.md 'Restore a snapshot'
    rm -f /var/log/pods/kube-system_etcd-*/etcd/*.log # they may tell of an earlier conversion
}
