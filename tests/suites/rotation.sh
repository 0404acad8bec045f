#!/usr/bin/env bash
# The CA of three members with mutual TLS for clients and peers is replaced under load, without a
# restart, a dropped connection or a failed call. Then the old CA is refused, and members that know
# only the new one rejoin. etcd reads its CAs only at start, so it cannot pass this suite.
# Before that, rotation/securing.sh turns on authentication and peer TLS in a running cluster.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24700}
source tests/suites/lib.sh
need curl openssl
peers etcd
CLIENT_PORT=$CLIENT_PORT bash tests/suites/rotation/securing.sh
build_client
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/traffic.sh

PKI=$WORK/pki
HOLDERS=(m1 m2 m3 client)
CLIENT_SCHEME=https PEERS_OVER=tls

# project HOLDER ISSUER TRUSTED...: updates $WORK/volumes/HOLDER as the kubelet updates a Secret's
# volume. The files are symlinks through `..data`, which is swapped to a new directory.
project() {
    local volume=$WORK/volumes/$1 version previous name
    mkdir -p "$volume"
    version=$(mktemp -d "$volume/..version.XXXXXX") # mktemp puts its own letters there
    previous=$(readlink "$volume/..data") || true
    cp "$PKI/$1-$2.crt" "$version/tls.crt"
    cp "$PKI/$1-$2.key" "$version/tls.key"
    for name in "${@:3}"; do cat "$PKI/$name.crt"; done >"$version/ca.crt"
    ln -s "${version##*/}" "$volume/..data_tmp"
    mv -T "$volume/..data_tmp" "$volume/..data"
    if [ -z "$previous" ]; then
        ln -s ..data/{ca.crt,tls.crt,tls.key} "$volume"
    elif [ "$1" != client ]; then # the traffic may be reading the client's
        rm -r "${volume:?}/$previous"
    fi
}

project_all() { # project_all ISSUER TRUSTED...
    local holder
    for holder in "${HOLDERS[@]}"; do project "$holder" "$@"; done
}

connects() { # connects URL ISSUER TRUSTED: with that CA's client certificate, trusting that CA
    # The peer port does not speak HTTP, so the test is TLS 1.2's handshake, which ends only after the
    # server has accepted the client's certificate.
    openssl s_client -connect "${1#https://}" -tls1_2 -verify_return_error -no-CApath -no-CAstore \
        -CAfile "$PKI/$3.crt" -cert "$PKI/client-$2.crt" -key "$PKI/client-$2.key" </dev/null
}

refuses() { ! connects "$@"; }

await_ports() { # await_ports connects|refuses ISSUER TRUSTED: the client and peer port of every member
    local n url
    for n in 1 2 3; do
        for url in "$(client_url $n)" "$(peer_url $n)"; do
            wait_for "$PATIENCE" "$url, which $1 with a certificate of the $2 CA and trust in the $3" \
                "$1" "$url" "$2" "$3"
        done
    done
}

for ca in old new; do
    pki_ca "$PKI" $ca
    for holder in "${HOLDERS[@]}"; do pki_cert "$PKI" $ca "$holder-$ca" "$holder" IP:127.0.0.1; done
done
project_all old old
export ETCDCTL_CACERT=$WORK/volumes/client/ca.crt
export ETCDCTL_CERT=$WORK/volumes/client/tls.crt ETCDCTL_KEY=$WORK/volumes/client/tls.key
# An election would fail calls, so a slow machine must not cause one.
FLAGS=(--election-timeout=5000)
for side in '' peer-; do
    FLAGS+=("--${side}client-cert-auth" "--${side}trusted-ca-file=$WORK/volumes/m{n}/ca.crt"
        "--${side}cert-file=$WORK/volumes/m{n}/tls.crt" "--${side}key-file=$WORK/volumes/m{n}/tls.key")
done
start_cluster 1 2 3
for n in 1 2 3; do put $n started yes; done
start_traffic -strict -tls "$WORK/volumes/client/..data"
await_traffic 1 2 3
await_ports connects old old
await_ports refuses new old

project_all old old new
await_ports connects new old
await_traffic 1 2 3
echo "both CAs are trusted"

project_all new old new
await_ports connects old new
await_traffic 1 2 3
echo "the certificates are those of the new CA"

project_all new new
await_ports refuses old new
await_ports connects new new
await_traffic 1 2 3
echo "the old CA is refused"
stop_traffic

if curl -fsS --noproxy '*' --cacert "$PKI/new.crt" --cert "$PKI/client-old.crt" --key "$PKI/client-old.key" \
    "$(client_url 1)/version" 2>/dev/null; then
    fail "m1 serves a client of the old CA"
fi

# The links between the members date from the old CA. A restart makes the other two shake hands again.
for n in 1 3; do
    stop_members $n
    restart $n
    put $n "restarted$n" yes
done
expect_traffic_stored 1 2 3
echo "m1 and m3 have rejoined with only the new CA"
