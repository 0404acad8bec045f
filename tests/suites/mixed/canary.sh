#!/usr/bin/env bash
# Parts of the suite `mixed`: a Ringbolt member costs etcd's members nothing, whatever befalls it.
# shellcheck disable=SC2034 # KIND is read by members.sh

import() { # import N COUNT BYTES
    [ -e "$WORK/client" ] || build_client
    "$WORK/client" import -endpoint "$(client_url "$1")" -rounds "$2" -size "$3"
}

# ---- the way back, and accidents

has_no_pending_entry() { # on a copy of m1
    rm -rf "$WORK/m4" && cp -a "$WORK/m1" "$WORK/m4" &&
        convert 4 --to-etcd --rejoin | grep 'pending entries 0'
}

part_forced() { # only m1 has its disk left
    local writer
    start_mixed 1
    make_leader 2 1 2 3
    put 1 last acknowledged
    wait_for "$PATIENCE" "m1 to store its commit index" has_no_pending_entry
    stop_members 1
    kill_members 3
    fails_with 'would split the cluster' convert 1 --to-etcd --force-new-cluster
    # On the copy of m1, the operator takes m2 for a stranger.
    rm -rf "$WORK/m4" && cp -a "$WORK/m1" "$WORK/m4"
    fails_with 'would split the cluster' convert 4 --to-etcd --force-new-cluster
    touch "$(grep -oP 'create the file \K\S+' "$WORK/output")"
    convert 4 --to-etcd --force-new-cluster
    start_members 3

    # With this timeout m1 goes on leading when the others are gone.
    launch_as_kind 1 --election-timeout=50000
    await_ready 1
    make_leader 1 1 2 3
    put 1 by leader
    kill_members 2 3
    at 1 put pending only-on-m1 &>/dev/null &
    writer=$!
    wait_for "$PATIENCE" "m1 to log the write" grep -rq only-on-m1 "$WORK/m1/data/member"
    kill_members 1
    kill $writer 2>/dev/null || true
    # A TCP proxy outlives its member.
    build_client
    "$WORK/client" throttle -port "$(peer_port 2)" -endpoint "127.0.0.1:$(peer_port 4)" &
    wait_for "$PATIENCE" "the proxy" bash -c ": </dev/tcp/127.0.0.1/$(peer_port 2)"
    fails_with 'add --force-new-cluster here' convert 1 --to-etcd
    convert 1 --to-etcd --force-new-cluster
    convert 1 --to-etcd --force-new-cluster
    fails_with 'nothing was forced' convert 2 --to-etcd --force-new-cluster
    grep -rq only-on-m1 "$WORK/m1/data/member/set-aside-1" || fail "Ringbolt's files are gone"
    KIND[1]=etcd
    launch_as_kind 1 --force-new-cluster
    await_ready 1
    expect_value 1 last acknowledged
    expect_value 1 pending only-on-m1
    await_voters 1 m1
}

expect_barred_founder() { # m1 starts empty or on $WORK/restored, and then on its volume
    kill_members 1
    await_writes_without 1
    mv "$WORK/m1/data" "$WORK/m1/volume"
    [ ! -e "$WORK/restored" ] || mv "$WORK/restored" "$WORK/m1/data"
    launch 1 --initial-cluster="$(initial_cluster 1)" "$@"
    await_exit 1 1
    expect_log 1 'counts it as a member.*mount it'
    is_quick || [ $# = 0 ] || ! ready_line "$WORK/m1/log" || fail "m1 has served"
    rm -r "$WORK/m1/data" && mv "$WORK/m1/volume" "$WORK/m1/data"
    start_members 1
    expect_value 1 without m1
}

part_wiped() { # as kubeadm does, m1 has founded the cluster alone
    local n reachable
    reachable=--listen-peer-urls=http://0.0.0.0:$(peer_port 1)
    FLAGS+=(--strict-reconfig-check=false)
    BIN=${PROGRAM[etcd]} start_cluster 1
    BIN=${PROGRAM[etcd]} join_as_learner 2 1
    promote 1 2
    BIN=${PROGRAM[etcd]} join_as_learner 3 1 2
    promote 1 3
    wait_for "$PATIENCE" "etcd to set its version" has_cluster_version 1 2 3
    move_in_place 1 ringbolt
    expect_barred_founder "$reachable"
    # On loopback it founds its store at once, so only a leader's word counts.
    expect_barred_founder
    answer 2 snapshot save "$WORK/snapshot" >/dev/null
    "${PROGRAM[etcd]}utl" snapshot restore "$WORK/snapshot" --data-dir="$WORK/restored" --name=m1 \
        --initial-cluster="$(initial_cluster 1)" --initial-advertise-peer-urls="$(peer_url 1)" 2>/dev/null
    expect_barred_founder "$reachable"
    for n in 2 3; do move_in_place $n ringbolt; done
    expect_barred_founder "$reachable"
}

part_addresses() { # etcd at the URL of a Ringbolt member is its original, or another member
    start_mixed 1
    put 1 before swap
    stop_members 1 2
    launch_as_kind 2 --listen-peer-urls="$(peer_url 1)"
    await_ready 2
    make_leader 3 2 3
    launch_as_kind 1 --listen-peer-urls="$(peer_url 2)"
    await_ready 1
    expect_value 1 before swap
    ! has_logged 1 'is a copy' || fail "m1 takes m2 for its original"

    cp -a "$WORK/m3" "$WORK/m4"
    launch 4 --name=m3
    expect_log 4 'is a copy'

    # A peer with an outdated address would dial it like this.
    stop_members 3 4
    launch 4 --name=m3 --listen-peer-urls="$(peer_url 3)"
    expect_log 1 'a copy of member .* answers there'
    [ -e "$WORK/m4/data/member/keyspaces/default/members.copy" ] || fail "a dial has ended the mark"
}

part_outdated() { # m2 has missed the move of m1, and finds the old machine at the old URL
    local id
    start_mixed 1 2
    id=$(id_of 3 1)
    stop_members 1 2
    cp -a "$WORK/m1" "$WORK/m4"
    launch 4 --name=m1
    await_ready 4
    wait_for "$PATIENCE" "m1's new URL" at 4 member update "$id" --peer-urls="$(peer_url 4)"
    put 4 after move
    stop_members 3 4
    touch "$WORK/m1/data/member/keyspaces/default/members.copy"
    launch_as_kind 1
    launch_as_kind 2
    expect_log 2 'a copy of member .* answers there'
    launch 4 --name=m1
    expect_log 4 'two processes have run'
    launch_as_kind 3
    await_ready 2 3 4
    expect_value 2 after move
}

part_proxy() {
    local n
    build_client
    FLAGS+=("--listen-peer-urls=http://127.0.0.2{n}:$(peer_port 4)")
    for n in 1 2 3; do
        "$WORK/client" proxy -port "$(peer_port $n)" -endpoint "http://127.0.0.2$n:$(peer_port 4)" \
            2>/dev/null &
    done
    start_mixed 1
    expect_log 1 'an HTTP proxy answers'
    stop_members 2
    KIND[2]=ringbolt
    expect_refused_start 2 'pass TCP through.*start etcd here'
    stop_members 1
    expect_refused_start 2 'pass TCP through'
    KIND[2]=etcd
    start_members 1 2
    expect_agreement
    wait_for "$PATIENCE" "m4 to be added" try_add 1 4 --learner
    wait_for "$PATIENCE" "m4 to be listed" listed 2 4
    launch 4 --initial-cluster-state=existing --initial-cluster="$(initial_cluster 1 2 3 4)"
    await_exit 4 1
    expect_log 4 'is behind a proxy'

    kill_members 1 2 3
    rm -r "$WORK"/m?/data
    # Neither a founder nor a joiner may take m1 for etcd: it would keep a conversion's origin.
    KIND=('' ringbolt ringbolt ringbolt)
    launch_as_kind 1
    wait_for "$PATIENCE" "m1 to list the members" http -f "$(peer_url 1)/members"
    expect_refused_start 3 'is behind a proxy' --initial-cluster-state=existing
    launch_as_kind 2
    for n in 1 2; do expect_log $n 'cannot reach peer.*pass TCP through'; done
    kill_members 1 2
    # shellcheck disable=SC2046 # the proxies
    kill $(jobs -pr)
    FLAGS=()
    start_members 1 2 3

    # Behind the proxy, neither m3 nor its peers may take m3 for a second process.
    "$WORK/client" proxy -port "$(peer_port 4)" -endpoint "$(peer_url 3)" 2>/dev/null &
    wait_for "$PATIENCE" "the proxy" http -f "$(peer_url 4)/version"
    wait_for "$PATIENCE" "m3's new URL" at 1 member update "$(id_of 1 3)" --peer-urls="$(peer_url 4)"
    wait_for "$PATIENCE" "m3 to apply it" at 3 get behind
    stop_members 3
    start_members 3
    expect_log 3 'an HTTP proxy answers|is a copy'
    ! has_logged 3 'is a copy' || fail "m3 takes itself for a copy"
    put 3 behind proxy
}

# ---- shortages

confine() { # confine SCRIPT: Ringbolt starts after it, in a mount namespace of its own
    unshare -m true 2>/dev/null || { not_checked "a shortage, which needs root"; exit 0; }
    printf '%s\nexec "%s" "$@"\n' "$1" "$BIN" >"$WORK/inside"
    printf '#!/bin/sh\nexec unshare -m sh -e "%s" "$@"\n' "$WORK/inside" >"$WORK/confined"
    chmod +x "$WORK/confined"
    PROGRAM['ringbolt']=$WORK/confined
}

limit_memory() { # limit_memory MIB: as Ringbolt sees it. Nothing enforces it
    echo "MemTotal: $(($1 * 1024)) kB" >"$WORK/meminfo"
    confine "mount --bind $WORK/meminfo /proc/meminfo"
}

snapshots_sent() { cat "$WORK"/m[23]/log | grep -c '"msg":"sending database snapshot"'; }

elections() { echo $(($(status_of 2 RaftTerm) - $1)); } # elections TERM: since then

expect_no_repetition() { # expect_no_repetition PATTERN: m1 has failed to take a snapshot
    local sent term
    expect_log 1 "cannot catch up.*$1"
    term=$(status_of 2 RaftTerm) sent=$(snapshots_sent)
    sleep 3
    await_writes_without 1
    # One may have been on its way, and each new leader tries once.
    [ "$(snapshots_sent)" -le $((sent + 1 + $(elections "$term"))) ] ||
        fail "etcd has sent $(snapshots_sent) snapshots"
    expect_no_alarm 2
}

part_memory() {
    keep_few_entries
    limit_memory 128
    start_mixed 1
    import 2 550 100000
    expect_log 1 'short of memory'
    wait_for "$PATIENCE" "m1 to refuse" says 'database space exceeded' at 1 put own client
    expect_no_alarm 2
    kill_members 3
    import 2 700 100000 2>/dev/null || true
    wait_for "$PATIENCE" "the alarm" says 'database space exceeded' at 2 put more data
    start_members 3
    await_writes_without 1
    import 2 500 100000
    await_exit 1 1
    expect_log 1 "outgrown this member's memory"
    import 2 800 100000 # too much for the higher limit, even after m1 has unloaded its old keys
    fill_log 2 $((ETCD_KEPT_ENTRIES + 400)) 1
    limit_memory 192
    launch_as_kind 1
    expect_no_repetition 'raise the memory limit'
    stop_members 1
    launch_as_kind 1
    expect_no_repetition 'delete the file'
    ! has_logged 1 'failed to receive' || fail "m1 has taken another snapshot"
    answer 2 del import/ --prefix
    compact 2 --physical
    kill_members 3
    await_ready 1
    start_members 3
    expect_agreement
}

part_needed() { # two members are short, so the cluster would end with them
    limit_memory 128
    start_mixed 1 2
    import 3 550 100000 2>/dev/null || true
    wait_for "$PATIENCE" "the alarm" says 'database space exceeded' at 3 put more data
    is_running 1 || fail "m1 has stopped"
    is_running 2 || fail "m2 has stopped"
}

part_disk() {
    keep_few_entries
    start_etcd_cluster
    stop_members 1
    mv "$WORK/m1/data" "$WORK/m1/volume" && mkdir "$WORK/m1/data"
    confine "mount -t tmpfs -o size=100m none m1/data; cp -a --sparse=always m1/volume/. m1/data"
    import 2 1000 100000
    fill_log 2 $((ETCD_KEPT_ENTRIES + 400)) 1
    KIND[1]=ringbolt
    launch_as_kind 1
    expect_no_repetition 'does not fit on the disk'
    nsenter -m -t "${PIDS[1]}" mount -o remount,size=800m "$WORK/m1/data"
    await_ready 1
    expect_agreement
}

part_quota() { # small keys that fit etcd's quota fit this member's too
    FLAGS+=(--quota-backend-bytes=6000000)
    start_mixed 1
    import 2 40000 1
    revision_of 1 >/dev/null
    at 1 put own client
    expect_no_alarm 2
}

# ---- what etcd's members do

is_downgrading() { [ "$(http "$(peer_url "$1")/downgrade/enabled")" = true ]; }

has_version() { [[ $(http "$(client_url "$1")/version") == *"\"storage\":\"$2\""* ]]; }

try_downgrade() { at 2 downgrade enable 3.6 || is_downgrading 2; }

txn() { # txn N OPERATIONS [TOKEN]: prints the response
    http -H "Authorization: ${3:-}" -d "{\"success\":[$2]}" "$(client_url "$1")/v3/kv/txn"
    echo
}

is_refused_as() { txn "${@:2}" | grep "$1"; } # is_refused_as TEXT N OPERATIONS

PUT_K='{"request_put":{"key":"aw==","value":"dg=="}}'

part_downgrade() { # etcd 3.7 goes on refusing what 3.6 would apply
    keep_few_entries
    start_etcd_cluster
    wait_for "$PATIENCE" "the downgrade" try_downgrade
    wait_for "$PATIENCE" "the lower version" has_version 1 3.6.0
    move_in_place 1 ringbolt
    wait_for "$PATIENCE" "m1 to know of the downgrade" is_downgrading 1
    for leader in 1 2; do
        make_leader $leader 1 2 3
        wait_for "$PATIENCE" "a refusal" is_refused_as 'future revision' 3 \
            "$PUT_K"',{"request_range":{"key":"aw==","revision":9999}}'
        expect_value 1 k ''
    done
    kill_members 1
    start_members 1
    expect_value 1 k ''
    miss_entries 2 1
    move_in_place 1 etcd
    wait_for "$PATIENCE" "etcd to know of the downgrade" is_downgrading 1
    expect_agreement
}

has_downgraded() { ! is_downgrading 1; }

part_downgraded() { # it begins under either kind of leader, and ends beside Ringbolt
    local n
    start_mixed 1
    make_leader 2 1 2 3
    wait_for "$PATIENCE" "the downgrade" try_downgrade
    wait_for "$PATIENCE" "etcd to lower the version" has_version 2 3.6.0
    at 2 downgrade cancel
    for n in 2 3; do wait_for "$PATIENCE" "the former version" has_version $n 3.7.0; done
    make_leader 1 1 2 3
    wait_for "$PATIENCE" "the downgrade" try_downgrade
    use_release 3.6
    for n in 2 3; do
        wait_for "$PATIENCE" "the lower version" has_version $n 3.6.0
        stop_members $n
        start_members $n
    done
    make_leader 2 1 2 3
    wait_for "$PATIENCE" "the downgrade to end" has_downgraded
    expect_agreement
}

try_dialect() { # each request that some releases apply, through etcd, under the leader $1
    local token
    make_leader "$1" 1 2 3
    token=$(http -d '{"name":"u","password":"secret"}' "$(client_url 3)/v3/auth/authenticate" |
        sed 's/.*"token":"\([^"]*\)".*/\1/')
    txn 3 '{"request_txn":{"success":[{"request_put":{"key":"eA=="}}]}}' "$token"
    txn 3 '{"request_put":{"key":"aw==","prev_kv":true}}' "$token"
    txn 3 "{\"request_put\":{\"key\":\"aw==\",\"lease\":\"$((16#$LEASE))\"}}" "$token"
    put 3 k without-a-lease
    is_refused_as 'permission denied' 1 '{"request_put":{"key":"aw==","prev_kv":true}}' "$token" ||
        fail "Ringbolt lets its own client do that"
}

part_dialect() {
    start_mixed 1
    http -d '{"action":"ACTIVATE","alarm":"NOSPACE"}' "$(client_url 3)/v3/maintenance/alarm" >/dev/null
    txn 3 "{\"request_txn\":{\"success\":[$PUT_K]}}" | grep -oE 'succeeded|space exceeded'
    at 3 alarm disarm >/dev/null
    for change in 'user add root:secret' 'user add u:secret' 'role add u' 'user grant-role u u' \
        'role grant-permission u write k' 'auth enable'; do
        # shellcheck disable=SC2086 # words
        at 3 $change &>/dev/null
    done
    export ETCDCTL_USER=root:secret
    for leader in 1 2; do try_dialect $leader | grep -oE 'succeeded|denied' | xargs; done
    kill_members 1
    start_members 1
    expect_agreement
}

# A promotion reaches a leader of the other kind with its token. The learner never starts.
part_promotion() {
    local id
    start_mixed 1
    make_leader 2 1 2 3
    wait_for "$PATIENCE" "m4 to be added" try_add 2 4 --learner
    id=$(id_of 2 4)
    at 2 user add root:secret >/dev/null
    at 2 auth enable &>/dev/null
    export ETCDCTL_USER=root:secret
    fails_with 'in sync with leader' at 1 member promote "$id"
    make_leader 1 1 2 3
    fails_with 'in sync with leader' at 2 member promote "$id"
}

part_active() { # the follower m3 sends m1 only keep-alives, so it is late to notice that etcd is gone there
    local n
    start_etcd_cluster
    make_leader 2 1 2 3
    move_in_place 1 ringbolt
    wait_for "$PATIENCE" "m3 to lose its old stream" has_logged 3 'lost TCP stream.*"stream-writer-type":"stream MsgApp v2"'
    for n in 2 3; do await_metric $n 'etcd_network_active_peers{[^}]*Remote="'"$(id_of 2 1)"'"}' = 1; done
    wait_for "$PATIENCE" "m3 to add a member" try_add 3 4 --learner
}

remaining_s() { answer "$1" lease timetolive "$LEASE" -w fields | field TTL; }

part_checkpoints() { # etcd would log this checkpoint only after five minutes
    FLAGS+=(--feature-gates=LeaseCheckpoint=true)
    start_mixed 1
    make_leader 2 1 2 3
    # shellcheck disable=SC2016 # Perl
    protobuf 'my $checkpoint = bytes(1, number(1, hex $ARGV[0]) . number(2, 1000));
        my $entry = bytes(4, bytes(11, $checkpoint) . bytes(100, number(1, 1)));
        print number(1, 2) . number(2, $ARGV[1]) . number(3, $ARGV[2]) . bytes(7, $entry)' \
        "$LEASE" "$(status_of 2 MemberID)" "$(status_of 3 MemberID)" >"$WORK/proposal"
    as_etcd 3
    expect_status 204 "${AS_ETCD[@]}" --data-binary "@$WORK/proposal" "$(peer_url 2)/raft"
    put 3 after checkpoint
    make_leader 3 1 2 3
    put 3 as leader
    [ "$(remaining_s 3)" -le 1010 ] || fail "etcd has not taken the checkpoint"
    make_leader 1 1 2 3
    expect_lease
    make_leader 2 1 2 3
    put 2 as leader
    [ "$(remaining_s 2)" -gt 3000 ] || fail "the renewed lease has $(remaining_s 2) s left"
}

unapplied() { # unapplied N: the committed entries that it has yet to apply
    answer "$1" endpoint status -w fields |
        awk '/^"RaftIndex"/ { n += $3 } /^"RaftAppliedIndex"/ { n -= $3 } END { print n }'
}

part_import() { # the window and the calls in flight are 65 entries of this import
    local leader n
    start_mixed 1
    for leader in 1 2; do
        make_leader $leader 1 2 3
        import 1 500000 20
        for n in 2 3; do [ "$(unapplied $n)" -le 300 ] || fail "m$n is far behind"; done
    done
    kill -STOP "${PIDS[3]}"
    import 1 20000 20
    kill -CONT "${PIDS[3]}"
    expect_agreement
}

part_stall() { # figures: m1 restarts as each kind in turn, while the leader m2 takes writes
    local kind meter
    start_etcd_cluster
    import 2 400000 100
    make_leader 2 1 2 3
    for kind in etcd ringbolt etcd ringbolt etcd ringbolt; do
        stop_members 1
        convert 1 --to-etcd >/dev/null
        KIND[1]=$kind
        "$WORK/client" slowest -endpoint "$(client_url 2)" -rounds 10 >"$WORK/slowest" &
        meter=$!
        start_members 1
        wait $meter
        echo "slowest write beside $kind: $(cat "$WORK/slowest") ms in the 10 s of its start," \
            "$("$WORK/client" slowest -endpoint "$(client_url 2)" -rounds 30) ms in the next 30 s"
    done
}
