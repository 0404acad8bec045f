#!/usr/bin/env bash
# The part of the suite `guest` that runs the image: under containerd, and in pods of a kubelet without
# an apiserver. This file prepares the input on the host; the steps in containers/ run in the guest.
source tests/lib/conda.sh

build_pause_image() { # build_pause_image FILE: the image that holds a pod's namespaces
    local dir=$WORK/pause
    mkdir -p "$dir"
    echo 'int pause(void); int main(void) { for (;;) pause(); }' | cc -static -x c -o "$dir/pause" -
    tar -C "$dir" --mode=0755 -cf "$dir/layer.tar" pause
    jq -n --arg layer "sha256:$(sha256sum <"$dir/layer.tar" | cut -d ' ' -f 1)" '{architecture: "amd64", os: "linux",
        config: {Entrypoint: ["/pause"]}, rootfs: {type: "layers", diff_ids: [$layer]}}' >"$dir/config.json"
    echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >"$dir/manifest.json"
    tar -C "$dir" -cf "$1" manifest.json config.json layer.tar
}

render_pod() { # render_pod TEMPLATE [helm's flags]: the pod template of the packaged chart, as JSON
    "$PEERS_DIR/helm/bin/helm" template store "$WORK/unpacked/share/ringbolt/helm/ringbolt" --namespace=default \
        --show-only "templates/$1.yaml" --values tests/guest/containers/values.yaml "${@:2}" |
        KUBECONFIG=/dev/null "$PEERS_DIR/kube/bin/kubectl" patch --local --type=merge -p '{}' -o json -f - |
        jq '.spec.template | values'
}

send_container_input() {
    local input=$WORK/input
    mkdir -p "$input" "$WORK/unpacked"
    tar -xf "$PACKAGES"/ringbolt-*-x86_64.tar.gz -C "$WORK/unpacked" --strip-components=1 --wildcards '*/share'
    cp "$WORK"/unpacked/share/doc/ringbolt/examples/static-pod.yaml "$input"
    (cd "$input" && sh ../unpacked/share/doc/ringbolt/examples/certificate.sh tls '*.store-members.default.svc') 2>/dev/null
    build_pause_image "$input/pause.tar"
    render_pod statefulset --set bootstrap=true >"$input/founder.json"
    render_pod statefulset --set seccompProfile.type=Localhost,seccompProfile.localhostProfile=no-uring.json >"$input/member.json"
    render_pod backup >"$input/runner.json"
    send_to_guest /root "$input"/* "$PACKAGES"/ringbolt-*-x86_64.oci.tar tests/guest/containers
    send_to_guest /usr/local/bin "$PEERS_DIR"/kube/bin/{kubelet,kubeadm} "$WORK/client"
}

container_steps() { # container_steps FILE STEP...: functions of containers/FILE.sh
    local step
    for step in "${@:2}"; do run_step "$step" containers/{lib,"$1"}.sh; done
}

check_containers() {
    need cc jq openssl
    peers helm
    from_conda kube kubelet "${KUBE_PACKAGES[@]}"
    build_client
    send_container_input
    container_steps image import_images back_up_to_s3 fill_the_memory_limit restart_when_full clear_nospace
    container_steps kubelet start_kubelet
    container_steps kubeadm run_kubeadms_pod run_our_static_pod
    container_steps chart found_the_cluster replace_a_pod replace_a_claim verify_the_backup
}
