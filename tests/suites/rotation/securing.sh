#!/usr/bin/env bash
# The part of the suite `rotation` that secures a cluster under load: authentication is enabled, and
# the peers move to mutual TLS one at a time. No acknowledged write is lost.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24700}
source tests/suites/lib.sh
need curl openssl
peers etcd
build_client
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/lib/traffic.sh

PEER_SCHEMES=([1]=http http http)

# This replaces the function of members.sh.
peer_url() { echo "${PEER_SCHEMES[$1]}://127.0.0.1:$(peer_port "$1")"; }

pki_ca "$PKI" ca
pki_cert "$PKI" ca member member IP:127.0.0.1
# A member needs the peer certificates before any of its peers uses https.
FLAGS=(--peer-client-cert-auth "--peer-trusted-ca-file=$PKI/ca.crt"
    "--peer-cert-file=$PKI/member.crt" "--peer-key-file=$PKI/member.key")
start_cluster 1 2 3
start_traffic -user "app:$APP_PASSWORD"
await_traffic 1 2 3

enable_auth traffic/
await_traffic 1 2 3
for n in 1 2 3; do
    { (unset ETCDCTL_USER && at $n get traffic 2>&1) || true; } | grep 'user name is empty' >/dev/null ||
        fail "m$n does not ask for a user"
    [ "$(answer $n user list | xargs)" = "app root" ] || fail "m$n has other users than app and root"
done
echo "authentication is on"

for n in 1 2 3; do
    id=$(id_of $n $n)
    PEER_SCHEMES[n]=https
    wait_for "$PATIENCE" "the new peer URL of m$n" at $n member update "$id" --peer-urls="$(peer_url $n)"
    stop_under_load $n
    restart $n
    await_traffic 1 2 3
done
for n in 1 2 3; do
    [ "$(answer $n member list | cut -d, -f4 | grep -c https://)" = 3 ] || fail "m$n lists a peer without TLS"
done
echo "the peers have moved to mutual TLS"

stop_traffic
expect_traffic_stored 1 2 3
