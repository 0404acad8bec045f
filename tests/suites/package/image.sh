#!/usr/bin/env bash
# Part of the suite `package`: unpacks the image as a runtime would, and serves TLS from it in a
# chroot, with the static pod's command line and as a cluster whose peers have host names. Its etcdctl
# and etcdutl back up and restore the pod's data.
#   image.sh IMAGE STATIC_POD
# shellcheck disable=SC2016 # jq has variables too
set -euo pipefail
source tests/suites/lib.sh
need curl jq openssl readelf
peers etcd
need go
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/suites/package/etcd-tools.sh
source tests/suites/package/oci.sh

IMAGE=$1 POD=$2
LAYOUT=$WORK/layout ROOTFS=$WORK/rootfs
PKI_INSIDE=/etc/kubernetes/pki/etcd
PKI=$ROOTFS$PKI_INSIDE
CLIENT_SCHEME=https

unpack() { # sets CONFIG
    local manifest layer name
    mkdir "$LAYOUT" "$ROOTFS"
    tar -C "$LAYOUT" -xf "$IMAGE"
    expect_json "$LAYOUT/oci-layout" '.imageLayoutVersion == "1.0.0"'
    manifest=$(blob "$LAYOUT/index.json" '.manifests[0]')
    CONFIG=$(blob "$manifest" .config)
    layer=$(blob "$manifest" '.layers[0]')
    gzip -dc "$layer" >"$WORK/layer.tar"
    expect_json "$CONFIG" --arg hash "$(sha256sum <"$WORK/layer.tar" | cut -d ' ' -f 1)" \
        '.rootfs.diff_ids == ["sha256:" + $hash] and .config.Entrypoint == null'
    name=$(sed -n 's/^ *image: //p' "$POD")
    expect_json "$LAYOUT/index.json" --arg name "$name" '[.manifests[].annotations[]] == [$name, $name]'
    expect_json "$LAYOUT/manifest.json" --arg name "$name" --arg config "${CONFIG#"$LAYOUT"/}" \
        --arg layer "${layer#"$LAYOUT"/}" '. == [{Config: $config, RepoTags: [$name], Layers: [$layer]}]'
    tar -C "$ROOTFS" -xpf "$WORK/layer.tar"
}

check_files() {
    local file
    file=$(find "$ROOTFS" -mindepth 1 ! -type l \( ! -perm -o=r -o -perm -u=x ! -perm -o=x \))
    [ -z "$file" ] || fail "a user other than root cannot use $file"
    [ "$(stat -c %a "$ROOTFS/tmp")" = 1777 ] || fail "the image has no /tmp for every user"
    for file in LICENSE THIRD-PARTY-NOTICES; do
        [ -s "$ROOTFS/usr/share/doc/ringbolt/$file" ] || fail "the image lacks $file"
    done
    grep -rqi 'Lesser General Public' "$ROOTFS/usr/share/doc" --exclude-dir=ringbolt ||
        fail "the image lacks the licence of glibc"
    check_tool_files "$ROOTFS"
    check_tool_licences "$ROOTFS"
}

# Sets BIN to a script that runs a command of the image. It has only the image's environment, and
# io_uring is blocked as by the default seccomp profile of containerd 2.
find_way_in() {
    local unshare enter
    unshare=$(command -v unshare) || return
    BIN=$WORK/enter
    for enter in "$unshare" "$unshare --map-root-user"; do
        $enter --root=/ true 2>/dev/null || continue
        cat >"$BIN" <<SCRIPT
#!/usr/bin/env bash
exec perl ${PWD@Q}/tests/suites/without-io-uring.pl env -i $(jq -r '.config.Env | @sh' "$CONFIG") \\
    $enter --root=${ROOTFS@Q} --wd=$(jq -r .config.WorkingDir "$CONFIG") "\${COMMAND:-etcd}" "\$@"
SCRIPT
        chmod +x "$BIN"
        return
    done
    return 1
}

inside() { COMMAND=$1 "$BIN" "${@:2}"; } # inside PROGRAM ARGUMENT...

make_certificates() { # with kubeadm's file names
    pki_ca "$PKI" ca
    pki_cert "$PKI" ca server server IP:127.0.0.1,IP:127.0.0.2
    pki_cert "$PKI" ca peer peer IP:127.0.0.2,DNS:m1.test,DNS:m2.test,DNS:m3.test
    pki_cert "$PKI" ca client client ''
    export ETCDCTL_CACERT=$PKI/ca.crt ETCDCTL_CERT=$PKI/client.crt ETCDCTL_KEY=$PKI/client.key
}

start_pod() { # start_pod [FLAG...]: as member 4, with our ports for etcd's three
    local command port=$((CLIENT_PORT + 8))
    sed -e 's/NODE_NAME/m4/g; s/NODE_ADDRESS/127.0.0.2/g' -e "s/\b2379\b/$port/g" \
        -e "s/\b2380\b/$((port + 1))/g" -e "s/\b2381\b/$CLIENT_PORT/g" "$POD" >"$WORK/pod"
    mapfile -t command < <(sed -n '/^ *command:/,/^ *resources:/s/^ *- //p' "$WORK/pod")
    COMMAND=${command[0]} spawn 4 "$BIN" "${command[@]:1}" "$@"
    await_ready 4
}

check_static_pod() {
    local probes probe
    start_pod
    probes=$(sed -n 's|.*httpGet: {host: \(.*\), port: \(.*\), path: \(.*\)}|http://\1:\2\3|p' "$WORK/pod")
    [ "$(wc -l <<<"$probes")" = 3 ] || fail "the pod has not three probes: $probes"
    for probe in $probes; do wait_for "$PATIENCE" "$probe" curl -fsS "$probe"; done
    put 4 pod yes
    expect_value 4 pod yes
    ! curl -fsS --cacert "$PKI/ca.crt" "$(client_url 4)/version" 2>/dev/null ||
        fail "the pod serves a client without a certificate"
    grep -q '"io-engine":"epoll"' "$WORK/m4/log" || fail "the server did not fall back to epoll"
    stop_members 4
    [ -d "$ROOTFS/var/lib/etcd/member/keyspaces" ] || fail "the pod's data is not in its volume"
}

pod_etcdctl() { # as with `kubectl exec` in the pod of kubeadm
    inside etcdctl --endpoints="$(client_url 4)" --cacert="$PKI_INSIDE/ca.crt" --cert="$PKI_INSIDE/server.crt" \
        --key="$PKI_INSIDE/server.key" --dial-timeout=20s --command-timeout=20s "$@"
}

check_backup_and_restore() {
    local snapshot=/var/lib/etcd/snapshot.db revision peer=https://127.0.0.2:$((CLIENT_PORT + 9))
    start_pod
    revision=$(pod_etcdctl put tools saved -w json | jq .header.revision)
    [ "$(pod_etcdctl get tools --print-value-only)" = saved ] || fail "etcdctl does not get what it has put"
    pod_etcdctl snapshot save $snapshot >"$WORK/output" 2>&1 || fail "snapshot save: $(cat "$WORK/output")"
    put 4 tools later
    stop_members 4
    inside etcdutl snapshot status $snapshot -w json >"$WORK/status"
    expect_json "$WORK/status" --argjson revision "$revision" '.revision == $revision and .totalKey == 2'
    inside etcdutl snapshot restore $snapshot --data-dir=/var/lib/restored --name=m4 --initial-cluster="m4=$peer" \
        --initial-advertise-peer-urls="$peer" >"$WORK/output" 2>&1 || fail "snapshot restore: $(cat "$WORK/output")"
    start_pod --data-dir=/var/lib/restored
    expect_value 4 pod yes
    expect_value 4 tools saved
    [ "$(pod_etcdctl put tools restored)" = OK ] || fail "the restored store takes no write"
    stop_members 4
    # The manual's restore under kubeadm, which works in a folder of the pod's data directory.
    inside ringbolt snapshot restore $snapshot --data-dir=/var/lib/restored/new --name=m4 --initial-cluster="m4=$peer" \
        >"$WORK/output" 2>&1 || fail "ringbolt snapshot restore: $(cat "$WORK/output")"
    mv -T --backup=numbered "$ROOTFS"/var/lib/restored/{new/member,member}
    rmdir "$ROOTFS/var/lib/restored/new"
    start_pod --data-dir=/var/lib/restored
    expect_value 4 tools saved
    stop_members 4
}

check_cluster() { # the names exist only inside
    PEERS_OVER=tls PEER_HOST='m{n}.test'
    echo '127.0.0.1 m1.test m2.test m3.test' >>"$ROOTFS/etc/hosts"
    FLAGS=(--data-dir='/var/lib/m{n}' --cert-file="$PKI_INSIDE/server.crt" --key-file="$PKI_INSIDE/server.key"
        --trusted-ca-file="$PKI_INSIDE/ca.crt" --client-cert-auth --peer-cert-file="$PKI_INSIDE/peer.crt"
        --peer-key-file="$PKI_INSIDE/peer.key" --peer-trusted-ca-file="$PKI_INSIDE/ca.crt"
        --peer-client-cert-auth)
    start_cluster 1 2 3
    put 1 cluster yes
    expect_same_contents 1 2 3
    expect_value 3 cluster yes
    stop_members 1 2 3
}

unpack
check_files
echo "the image's digests match, and it holds its licences"
if ! find_way_in; then
    not_checked "serving from the image: a chroot needs unshare, and root or user namespaces"
    exit
fi
[[ $(inside ringbolt --version) == 'ringbolt Version'* ]] || fail "ringbolt does not run in the image"
[[ $(inside ringbolt-admin --version) == ringbolt-admin* ]] || fail "ringbolt-admin does not run in the image"
for tool in etcdctl etcdutl; do check_tool_version $tool inside $tool; done
make_certificates
check_static_pod
check_backup_and_restore
echo "the image's etcdctl saves a snapshot, its etcdutl restores it, and its etcd serves the result"
check_cluster
echo "the image serves TLS: with the static pod's command, and as a cluster of named peers"
