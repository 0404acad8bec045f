#!/usr/bin/env bash
# Turns the guest into a Kubernetes node with the control plane's images. Runs once, for the cached disk.

configure_containerd() {
    cp containerd.toml /etc/containerd/config.toml
    install -D -m 0644 /dev/stdin /etc/systemd/system/containerd.service.d/slow.conf <<<$'[Service]\nEnvironment=GOGC=400'
}

add_units() {
    # The kernel's command line has the node's number, which systemd passes on as a variable.
    install /dev/stdin /usr/local/sbin/node-network <<'SCRIPT'
#!/bin/sh -e
hostname "node$NODE"
modprobe virtio_net
ip address add "192.0.2.$NODE/24" dev eth0
ip link set eth0 up
ip route add default dev eth0
sysctl net.ipv4.ip_forward=1
cat >/etc/cni/net.d/pods.conflist <<JSON
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
    "ipam": {"type": "host-local", "subnet": "10.88.$NODE.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
JSON
SCRIPT
    cat >/etc/systemd/system/node-network.service <<'UNIT'
[Service]
Type=oneshot
RemainAfterExit=yes
PassEnvironment=NODE
ExecStart=/usr/local/sbin/node-network
UNIT
    cat >/etc/systemd/system/kubelet.service <<'UNIT'
[Unit]
Requires=node-network.service
After=node-network.service containerd.service
ConditionPathExists=/var/lib/kubelet/config.yaml

[Service]
Environment=GOGC=400
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/local/bin/kubelet --config=/var/lib/kubelet/config.yaml --housekeeping-interval=1m \
    --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
    $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=10

[Install]
WantedBy=multi-user.target
UNIT
    mkdir -p /etc/cni/net.d
    printf '%s\n' '127.0.0.1 localhost' '192.0.2.1 node1' '192.0.2.2 node2' >/etc/hosts
    systemctl enable containerd kubelet
}

install_node() {
    local image
    configure_containerd
    add_units
    systemctl start containerd
    await ctr version
    for image in images/*; do ctr -n k8s.io images import "$image"; done
    rm -r images
    systemctl stop containerd
    sync
}
