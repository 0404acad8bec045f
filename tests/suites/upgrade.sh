#!/usr/bin/env bash
# Three members of the last build without TLS and authentication are upgraded one at a time under
# load. Auth changes are refused until the last is upgraded. Then authentication is enabled, and the
# peers move to mutual TLS one at a time. No acknowledged write is lost.
# The old build comes from the git history, unless OLD_SERVER names its binary.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24760}
source tests/suites/lib.sh
need curl openssl
peers etcd
build_client
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/lib/traffic.sh
source tests/lib/releases.sh
source tests/suites/cluster/recovery.sh

OLD_COMMIT=f6a86475e12b97d9c70448e5b9f80ca9e94dee66
PEER_SCHEMES=([1]=http http http)

# This replaces the function of members.sh.
peer_url() { echo "${PEER_SCHEMES[$1]}://127.0.0.1:$(peer_port "$1")"; }

start_old() { BIN=$OLD_SERVER restart "$1"; }

# The peer certificates come with the upgrade: a member needs them before any of its peers uses https.
start_new() {
    launch "$1" --initial-cluster="$(initial_cluster "$1")" --peer-client-cert-auth \
        --peer-trusted-ca-file="$PKI/ca.crt" --peer-cert-file="$PKI/member.crt" --peer-key-file="$PKI/member.key"
    await_ready "$1"
}

is_refused() { # is_refused N ARGUMENT...: and the error names the cause
    if at "$@" >"$WORK/refusal" 2>&1; then touch "$WORK/accepted"; else grep -i upgrade "$WORK/refusal"; fi
}

expect_auth_refused() { # expect_auth_refused N...
    local n words change
    for n in "$@"; do
        for words in 'role add early' 'user add early:password'; do
            read -ra change <<<"$words"
            wait_for "$PATIENCE" "m$n to refuse '$words' and ask for an upgrade" is_refused "$n" "${change[@]}"
            [ ! -e "$WORK/accepted" ] || fail "m$n accepted '$words' while a member is old"
        done
    done
}

find_old_server $OLD_COMMIT
pki_ca "$PKI" ca
pki_cert "$PKI" ca member member IP:127.0.0.1
FLAGS=(--max-request-bytes=9000000) # for fill_wal
BIN=$OLD_SERVER start_cluster 1 2 3
start_traffic -user "app:$APP_PASSWORD"
await_traffic 1 2 3

stop_under_load 1
start_new 1
make_leader 2 1 2 3
expect_auth_refused 1
make_leader 1 1 2 3
expect_auth_refused 1
expect_equal_hashes
echo "m1 is upgraded, and refuses auth changes as a follower and as the leader"
echo "    $(tail -n 1 "$WORK/refusal")"

stop_under_load 2
start_new 2
make_leader 3 1 2 3
expect_equal_hashes
expect_auth_refused 1 2
echo "m2 is upgraded"

stop_under_load 3
expect_auth_refused 1 2
fill_wal 1 200
start_old 3
wait_for "$PATIENCE" "m3 to count a snapshot" has_received_snapshot 3
expect_equal_hashes
echo "auth changes are refused while the old m3 is down, and it catches up by a snapshot of the new build"

stop_under_load 3
start_new 3
expect_equal_hashes
enable_auth traffic/
await_traffic 1 2 3
for n in 1 2 3; do
    { (unset ETCDCTL_USER && at $n get traffic 2>&1) || true; } | grep 'user name is empty' >/dev/null ||
        fail "m$n does not ask for a user"
    [ "$(answer $n user list | xargs)" = "app root" ] || fail "m$n has other users than app and root"
done
echo "m3 is upgraded, and authentication is on"

for n in 1 2 3; do
    id=$(id_of $n $n)
    PEER_SCHEMES[n]=https
    wait_for "$PATIENCE" "the new peer URL of m$n" at $n member update "$id" --peer-urls="$(peer_url $n)"
    stop_under_load $n
    start_new $n
    await_traffic 1 2 3
done
for n in 1 2 3; do
    [ "$(answer $n member list | cut -d, -f4 | grep -c https://)" = 3 ] || fail "m$n lists a peer without TLS"
done
echo "the peers have moved to mutual TLS"

stop_traffic
expect_traffic_stored 1 2 3
