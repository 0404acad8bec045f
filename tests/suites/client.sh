#!/usr/bin/env bash
# The Go client's checks: first against etcd, so that the checks themselves are right, then against
# this server over TCP and a Unix socket, with each io engine and in each mode.
set -euo pipefail
source tests/suites/lib.sh
peers etcd
build_client

run() { # run TITLE BINARY ARGUMENT...
    echo "-- $1"
    "$WORK/client" checks -server "$2" -port 24790 "${@:3}"
}

find_engines
first=${ENGINES[0]}
run "etcd, TCP" "$PEERS_DIR/bin/etcd"
run "$first, TCP" "$BIN" -flags "--io-engine=$first"
if is_quick; then
    run "epoll, unsafe-no-fsync, four shards, Unix socket" "$BIN" -unix \
        -flags "--io-engine=epoll --unsafe-no-fsync --shards=4 --home-connections=0"
else
    run "epoll, Unix socket" "$BIN" -unix -flags --io-engine=epoll
    run "$first, unsafe-no-fsync, Unix socket" "$BIN" -unix -flags "--io-engine=$first --unsafe-no-fsync"
    run "$first, memory, TCP" "$BIN" -flags "--io-engine=$first --fsync=memory"
    source tests/lib/pki.sh
    pki_ca "$WORK/pki" ca
    pki_cert "$WORK/pki" ca tls member IP:127.0.0.1
    run "$first, four shards, TLS" "$BIN" -tls "$WORK/pki" \
        -flags "--io-engine=$first --shards=4 --cert-file=$WORK/pki/tls.crt --key-file=$WORK/pki/tls.key"
    run "epoll, two shards, TCP" "$BIN" -flags "--io-engine=epoll --shards=2 --home-connections=0"
fi

echo "-- etcdctl, abstract socket"
abstract=unix://@ringbolt-$$
start_server abstract --keyspace "other,listen-client-urls=$abstract,fsync=unsafe-no-fsync"
at() { "$ETCDCTL" --endpoints="$abstract" "$@"; }
[ "$(at put by abstract)" = OK ] || fail "no put over an abstract socket"
[ "$(at get by --print-value-only)" = abstract ] || fail "no get over an abstract socket"
at endpoint health 2>&1 | grep 'is healthy' >/dev/null || fail "an abstract socket is not healthy"
stop_server
echo ok
