#!/usr/bin/env bash
# Guests that are Kubernetes nodes, linked only to each other. Sourced after lib.sh.
source tests/lib/guest/driver.sh
source tests/lib/conda.sh
source tests/suites/kubecluster/images.sh

GUEST_MEMORY_MIB=3072 GUEST_CLOCK_LAG=5
KUBE=$PEERS_DIR/kube/bin

build_node_images() { # build_node_images FOLDER
    local version name
    version=$("$KUBE/kubeadm" version -o short)
    mkdir -p "$1"
    for name in kube-{apiserver,controller-manager,scheduler}; do
        build_image "$1/$name.tar" "localhost/kubernetes/$name:$version" "$KUBE/$name"
    done
    build_image "$1/kube-proxy.tar" "localhost/kubernetes/kube-proxy:$version" "$KUBE/kube-proxy" "$(command -v nft)"
    build_image "$1/coredns.tar" localhost/kubernetes/coredns:v1.8.4 "$PEERS_DIR/coredns/bin/coredns"
    build_pause_image "$1/pause.tar"
}

build_node_disk() { # sets NODE_DISK, which is cached
    local lock recipe
    from_conda kube kubelet "${KUBE_PACKAGES[@]}"
    from_conda coredns coredns coredns=1.8.4
    peers helm
    build_guest_root
    recipe=$(cat tests/suites/kubecluster/{nodes,images,cluster/disk}.sh tests/lib/guest/containerd.toml &&
        "$KUBE/kubeadm" version)
    NODE_DISK=$GUEST_ROOT/node-$(sha256sum <<<"$recipe" | cut -c 1-12)
    exec {lock}>"$PEERS_DIR/node.lock"
    flock "$lock"
    if [ ! -e "$NODE_DISK" ]; then
        build_node_images "$WORK/images"
        cp --sparse=always "$GUEST_ROOT/disk" "$NODE_DISK.part"
        GUEST_DISK=$NODE_DISK.part GUEST_OVERLAY=off boot_guest
        send_manual
        send_to_guest /root "$WORK/images" tests/suites/kubecluster/cluster/disk.sh tests/lib/guest/containerd.toml
        send_to_guest /usr/local/bin "$KUBE"/kube{let,adm,ctl} "$PEERS_DIR/helm/bin/helm"
        run_step install_node disk.sh
        stop_guest
        mv "$NODE_DISK.part" "$NODE_DISK"
    fi
    exec {lock}>&-
}

# On the host's clock, the emulated CPU is so slow that the components' polling and retries starve their
# work. So while a node is busy, its clock advances by a nanosecond for each instruction.
boot_node() { # boot_node 1|2
    local link=dgram,id=link,local.type=unix,local.path=$WORK/link$1,remote.type=unix,remote.path=$WORK/link$((3 - $1))
    GUEST_DISK=$NODE_DISK GUEST_BOOT_FLAGS="net.ifnames=0 NODE=$1" boot_guest -icount shift=0 -rtc clock=vm \
        -netdev "$link" -device "virtio-net-pci,netdev=link,mac=52:54:00:00:00:0$1,romfile="
}
