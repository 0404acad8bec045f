#!/usr/bin/env bash
# kubeadm's command line, certificates and probes. Sourced after members.sh, pki.sh and kube.sh.
# Only the values of names, paths, addresses and ports differ from the manifest of kubeadm 1.34.

API=$((CLIENT_PORT + 10))
PKI=$WORK/pki
JOINED_WITH=() # by member: the flags that kubeadm wrote when it joined

node_address() { echo "127.0.0.1$1"; }

# These replace the functions of members.sh. Members share 127.0.0.1, so each needs its own ports.
client_url() { echo "https://$(node_address "$1"):$((CLIENT_PORT + 2 * $1))"; }

peer_url() { echo "https://$(node_address "$1"):$(peer_port "$1")"; }

local_url() { echo "https://127.0.0.1:$((CLIENT_PORT + 2 * $1))"; }

metrics_url() { echo "http://127.0.0.1:$((API + $1))"; }

launch() { # launch N [--initial-cluster…]: a later start repeats the first one's flags
    local n=$1 cluster
    : "${JOINED_WITH[n]:=${*:2}}"
    read -ra cluster <<<"${JOINED_WITH[n]}"
    mkdir -p "$WORK/bin$n"
    ln -sf "$BIN" "$WORK/bin$n/etcd"
    spawn "$n" "PATH=$WORK/bin$n" etcd \
        --advertise-client-urls="$(client_url "$n")" \
        --cert-file="$PKI/m$n-server.crt" \
        --client-cert-auth=true \
        --data-dir="$WORK/m$n/data" \
        --feature-gates=InitialCorruptCheck=true \
        --initial-advertise-peer-urls="$(peer_url "$n")" \
        "${cluster[@]}" \
        --key-file="$PKI/m$n-server.key" \
        --listen-client-urls="$(local_url "$n"),$(client_url "$n")" \
        --listen-metrics-urls="$(metrics_url "$n")" \
        --listen-peer-urls="$(peer_url "$n")" \
        --name="m$n" \
        --peer-cert-file="$PKI/m$n-peer.crt" \
        --peer-client-cert-auth=true \
        --peer-key-file="$PKI/m$n-peer.key" \
        --peer-trusted-ca-file="$PKI/ca.crt" \
        --snapshot-count=10000 \
        --trusted-ca-file="$PKI/ca.crt" \
        --watch-progress-notify-interval=5s
}

certificate() { # certificate NAME CN EXTENSION...: RSA 2048, with the key in PKCS#1
    pki_issue "$PKI" ca "$1" "$2" "$(printf '%s\n' "${@:3}")" rsa2048
    pki_quiet rsa -traditional -in "$PKI/$1.key" -out "$PKI/$1.key"
}

make_certificates() {
    local usage=keyUsage=critical,digitalSignature,keyEncipherment n side
    local leaf=("$usage" 'basicConstraints=critical,CA:FALSE' subjectKeyIdentifier=none)
    certificate ca etcd-ca "$usage,keyCertSign" basicConstraints=critical,CA:TRUE \
        subjectAltName=DNS:etcd-ca
    certificate healthcheck-client kube-etcd-healthcheck-client "${leaf[@]}" \
        extendedKeyUsage=clientAuth
    certificate apiserver-etcd-client kube-apiserver-etcd-client "${leaf[@]}" \
        extendedKeyUsage=clientAuth
    for n in 1 2 3; do
        for side in server peer; do
            certificate "m$n-$side" "m$n" "${leaf[@]}" extendedKeyUsage=serverAuth,clientAuth \
                "subjectAltName=DNS:localhost,DNS:m$n,IP:$(node_address $n),IP:127.0.0.1,IP:::1"
        done
    done
    export ETCDCTL_CACERT=$PKI/ca.crt
    export ETCDCTL_CERT=$PKI/healthcheck-client.crt ETCDCTL_KEY=$PKI/healthcheck-client.key
}

answers_with() { [ "$(curl -s --noproxy '*' -m 15 -o /dev/null -w '%{http_code}' "$2")" = "$1" ]; }

await_probe() { # await_probe N PATH STATUS
    wait_for "$PATIENCE" "status $3 for $2 of m$1" answers_with "$3" "$(metrics_url "$1")$2"
}

await_probes() { # await_probes N...: those of the static pod, and those of older kubeadm releases
    local n path
    for n in "$@"; do
        for path in /livez /readyz '/health?exclude=NOSPACE&serializable=true' \
            '/health?serializable=false'; do
            await_probe "$n" "$path" 200
        done
    done
}

start_kubeadm_apiserver() { # start_kubeadm_apiserver ETCD_SERVERS
    write_kubeconfig
    start_apiserver "$1" --etcd-cafile="$PKI/ca.crt" \
        --etcd-certfile="$PKI/apiserver-etcd-client.crt" \
        --etcd-keyfile="$PKI/apiserver-etcd-client.key"
}
