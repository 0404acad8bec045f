#!/usr/bin/env bash
# Three members on an imperfect network, with and without TLS. Their peer URLs have host names, which
# lead to HAProxy. A paused leader and restarted proxies cause no election, a killed leader is
# replaced before the election timeout, and a silent name server only delays. It runs in network and
# mount namespaces of its own. The part `machines` times failovers between machines, beside etcd.
#   network.sh [http|https|machines]...
set -euo pipefail
source tests/suites/lib.sh
PATH=$PATH:/usr/sbin
need ip unshare openssl curl
[ "$*" = machines ] || need haproxy dnsmasq
peers etcd
if [ -z "${IS_IN_NAMESPACE:-}" ]; then
    [ "$(id -u)" = 0 ] || skip "its namespaces need root"
    [ $# -gt 0 ] || set -- http https machines
    for part in "$@"; do
        script=$0
        [ "$part" != machines ] || script=tests/suites/network/machines.sh
        IS_IN_NAMESPACE=1 unshare --mount --net bash "$script" "$part"
    done
    exit
fi
PATIENCE=120
source tests/lib/members.sh
source tests/lib/pki.sh

SCHEME=$1
ELECTION_S=15
PROXIES=()
FLAGS=(--election-timeout=$((ELECTION_S * 1000)) --heartbeat-interval=500
    "--listen-peer-urls=$SCHEME://127.0.0.1:1238{n}")

peer_url() { echo "$SCHEME://m$1.test:238$1"; }

start_name_server() { # start_name_server ADDRESS
    dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces \
        --listen-address="$1" --local=/test/ --address=/test/127.0.0.1 2>/dev/null &
    echo "nameserver $1" >>"$WORK/resolv.conf"
}

start_proxy() { # start_proxy N
    cat >"$WORK/haproxy$1.cfg" <<CONFIG
global
    maxconn 100
listen peer
    retries 0
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    bind 127.0.0.1:238$1
    server member 127.0.0.1:1238$1
CONFIG
    haproxy -db -f "$WORK/haproxy$1.cfg" &
    PROXIES[$1]=$!
}

restart_proxies() { # all are down at once, and that of the leader comes back last
    local n
    kill -STOP "${PROXIES[@]}"
    kill -9 "${PROXIES[@]}"
    wait "${PROXIES[@]}" 2>/dev/null || true
    sleep 1
    for n in $(others "$LEADER"); do start_proxy "$n"; done
    sleep 1
    start_proxy "$LEADER"
}

pause_leader() {
    kill -STOP "${PIDS[LEADER]}"
    sleep 7
    kill -CONT "${PIDS[LEADER]}"
}

term() { answer 1 get none -w fields | field RaftTerm; }

expect_no_election() { # expect_no_election FAULT
    local before n
    before=$(term)
    "$1"
    for n in 1 2 3; do put $n "$1" "$n"; done
    [ "$(term)" = "$before" ] || fail "$1 has caused an election"
    echo "$SCHEME: no election after $1"
}

expect_quick_failover() {
    local start=$SECONDS
    kill_members "$LEADER"
    put "$(others "$LEADER" | tail -n 1)" after kill
    [ $((SECONDS - start)) -lt $((ELECTION_S / 2)) ] || fail "the followers have waited for the election timeout"
    echo "$SCHEME: a killed leader is replaced at once"
}

ip link set lo up
start_name_server 127.0.0.52
first_name_server=$!
start_name_server 127.0.0.53
mount --bind "$WORK/resolv.conf" /etc/resolv.conf
wait_for "$PATIENCE" "the name servers" getent hosts m1.test
if [ "$SCHEME" = https ]; then
    # Without an address in the certificate, the accepting member needs lookups too.
    pki_ca "$WORK/pki" ca
    for n in 1 2 3; do pki_cert "$WORK/pki" ca m$n m$n DNS:m$n.test; done
    FLAGS+=(--peer-client-cert-auth "--peer-trusted-ca-file=$WORK/pki/ca.crt"
        "--peer-cert-file=$WORK/pki/m{n}.crt" "--peer-key-file=$WORK/pki/m{n}.key")
fi
for n in 1 2 3; do start_proxy $n; done
start_cluster 1 2 3
await_leader 1 2 3
expect_no_election restart_proxies
expect_no_election pause_leader

kill -STOP $first_name_server
expect_quick_failover
restart "$LEADER"
expect_value "$LEADER" after kill
kill_members 1 2 3
restart 1 2 3
put 1 after restart
"$ADMIN" backup run --once --endpoints="m1.test:$((CLIENT_PORT + 2))" --to="file://$WORK/backup"
echo "$SCHEME: with a silent name server, one member and all members rejoin, and a backup is made"
