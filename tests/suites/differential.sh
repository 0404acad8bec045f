#!/usr/bin/env bash
# Clusters of etcd and Ringbolt members must compute one state, whichever member takes a request.
# Random requests (tests/go/differential.go) and the cases of tests/suites/compare go through both kinds.
#   [RELEASES="3.6 3.7.0"] [SEED=N] [REQUESTS=N] differential.sh [PART...]
set -euo pipefail
# Members beside etcd always sync their log, which is quick in memory.
[ ! -w /dev/shm ] || export TMPDIR=${TMPDIR:-/dev/shm}
# shellcheck source=tests/suites/lib.sh
source tests/suites/lib.sh
need curl
peers etcd
build_client
# shellcheck source=tests/lib/members.sh
source tests/lib/members.sh

SEED=${SEED:-$RANDOM}
REQUESTS=${REQUESTS:-$(by_tier 10000 100000)} # through each kind of member
JOURNAL=$TMPDIR/ringbolt-differential.$$      # outside $WORK, so that it outlives a failure
CASES=(auth errors gateway kv lease locks maintenance restart txn unix watch wire)
STEPS_LEFT_OUT=(
    '[dD]owngrade'         # refused beside etcd
    'Delete.*b" .*rw.a"'   # an inverted range of a limited user, likewise
    'member.update.*SELF'  # would cut the member off
    'endpoint.* --cluster' # only m1 advertises a URL that etcdctl can reach
    'kv.txn .<<127'        # too deep for the removal of the Raft term
)

expect_no_panic() { # expect_no_panic DIRECTORY: in the logs of its members
    ! grep -asE -m1 '"level":"(panic|fatal)"|^panic: |panicked at' "$1"/m?/log* | cut -c1-600 |
        grep . || fail "a member has panicked"
}

start_etcd() { # start_etcd [flags]: three new members
    rm -rf "$WORK"/m?
    FLAGS=(--heartbeat-interval=50 --election-timeout=500 --bcrypt-cost=4 "$@")
    BIN=$ETCD start_cluster 1 2 3
}

replace_and_send() { # replace_and_send N REQUESTS: mN becomes Ringbolt, as those before it are
    local status=0
    stop_members "$1"
    launch "$1" --initial-cluster="$(initial_cluster 1 2 3)"
    await_ready "$1"
    echo "Ringbolt members: $1, seed $((SEED + $1))"
    "$WORK/client" differential -endpoint "$(endpoints 1 2 3)" -ringbolts "$1" -requests "$2" \
        -release "$RELEASE" -spare "$(peer_url 4),$(peer_url 5)" -seed $((SEED + $1)) \
        -noted "$JOURNAL" || status=$?
    expect_no_panic "$WORK"
    [ $status = 0 ] || fail "random requests beside etcd $RELEASE"
    rm "$JOURNAL"
}

part_random() {
    # Each member would expire an idle token at a time of its own.
    start_etcd --auth-token-ttl=3600
    replace_and_send 1 $((REQUESTS / 2))
    replace_and_send 2 $((REQUESTS / 2))
    kill_members 1 2 3
}

part_jwt() { # a JWT carries its auth revision, so many entries have a stale one
    echo 0123456789abcdef0123456789abcdef >"$WORK/secret"
    start_etcd --auth-token="jwt,sign-method=HS256,priv-key=$WORK/secret,ttl=1h"
    replace_and_send 1 $((REQUESTS / 10))
    kill_members 1 2 3
}

write_front() { # write_front SIDE PORT M1_BINARY M2_BINARY: $WORK/SIDE/etcd starts that cluster
    rm -rf "${WORK:?}/$1"
    mkdir "$WORK/$1"
    printf '#!/usr/bin/env bash\nexec env %s "$@"\n' "$(printf '%q ' ETCD="$ETCD" \
        CLIENT="$WORK/client" CLIENT_PORT="$2" bash tests/suites/differential/front.sh "$WORK/$1" "$3" "$4")" \
        >"$WORK/$1/etcd"
    chmod +x "$WORK/$1/etcd"
    ln -s "$ETCDCTL" "$WORK/$1/etcdctl"
}

play() { # play CASE M1_BINARY M2_BINARY: the responses must be those of three etcd members
    local side status=0 model=$2 left_out=("${STEPS_LEFT_OUT[@]}")
    # Two show the release. 3.6 logs a name that is not UTF-8, which Ringbolt cannot apply.
    [ "$RELEASE" = 3.7 ] || left_out+=('endpoint status' '\/Status' 'Add name.1=".xff"')
    [ "$2" = "$ETCD" ] || model=$PEERS_DIR/bin/etcd # Ringbolt responds as 3.7 beside any release
    ETCD=$model write_front theirs $((CLIENT_PORT + 10)) "$model" "$model"
    write_front ours "$CLIENT_PORT" "$2" "$3"
    printf '/%s/s/.*//\n' "${left_out[@]}" | sed -f - "tests/suites/compare/$1.txt" >"$WORK/$1.txt"
    "$TOOLS/harness" compare --peers "$WORK/theirs" --ours "$WORK/ours/etcd" "$WORK/$1.txt" |
        sed '$d' || status=$?
    for side in theirs ours; do
        wait_for $((2 * PATIENCE)) "the end of $1" test -s "$WORK/$side/status"
        expect_no_panic "$WORK/$side"
        [ "$(cat "$WORK/$side/status")" = 0 ] || fail "$1, $side: $(cat "$WORK/$side/output")"
    done
    return $status
}

play_cases() { # play_cases M1_BINARY M2_BINARY
    local case
    for case in "${CASES[@]}"; do
        # It has writes beside a failing range: 3.6's members diverge, and Ringbolt refuses them.
        [ "$case $RELEASE" != "txn 3.6" ] || continue
        # A moment without an answer may be the machine's; a difference stays.
        play "$case" "$@" || play "$case" "$@" || fail "the responses differ in $case"
    done
}

part_cases() {
    build_tools harness
    echo "through Ringbolt, while etcd leads"
    play_cases "$BIN" "$ETCD"
    echo "through etcd, while Ringbolt leads"
    play_cases "$ETCD" "$BIN"
}

PARTS=(random jwt cases)
[ $# = 0 ] || PARTS=("$@")
for RELEASE in ${RELEASES:-3.7 3.6 3.7.0 3.6.5}; do
    ETCD=$PEERS_DIR/bin/etcd
    if [ "$RELEASE" != 3.7 ]; then
        has_peers "etcd-$RELEASE" || { not_checked "etcd $RELEASE"; continue; }
        ETCD=$PEERS_DIR/etcd-$RELEASE/etcd
    fi
    for part in "${PARTS[@]}"; do
        # The responses of the newest patch releases are the model.
        [[ "$part $RELEASE" != "cases "*.*.* ]] || continue
        echo "== $part beside etcd $RELEASE, after $SECONDS s"
        "part_$part"
    done
done
