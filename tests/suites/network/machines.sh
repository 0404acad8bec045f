#!/usr/bin/env bash
# The part `machines` of network.sh, which runs it in namespaces of its own. Each of three members has
# a network namespace on one bridge, so that its machine can vanish without a word.
set -euo pipefail
source tests/suites/lib.sh
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh

TRIALS=5
# The election timeout ends 900 ms after a fault at the earliest. Other suites run beside this one,
# so a failover only has to be clearly sooner than that.
EARLY_MS=700
SCHEME=http
PROGRAM=$BIN

client_url() { echo "http://10.77.0.$1:2379"; }

peer_url() { echo "$SCHEME://10.77.0.$1:2380"; }

launch() { # launch N [flags]
    spawn "$1" ip netns exec "m$1" "$PROGRAM" --name="m$1" --data-dir="$WORK/m$1/data" \
        --listen-client-urls="$(client_url "$1")" --advertise-client-urls="$(client_url "$1")" \
        --listen-peer-urls="$(peer_url "$1")" --initial-advertise-peer-urls="$(peer_url "$1")" \
        "${FLAGS[@]}" "${@:2}"
}

plug() { ip link set "cable$1" master machines; }

unplug() { ip link set "cable$1" nomaster; } # its packets vanish, and neither side gets an error

create_machines() {
    local n
    mkdir -p /run/netns
    mount -t tmpfs none /run/netns
    ip link add machines type bridge
    ip address add 10.77.0.254/24 dev machines
    ip link set machines up
    for n in 1 2 3; do
        ip netns add "m$n"
        ip link add "cable$n" up type veth peer name eth0 netns "m$n"
        ip -n "m$n" address add "10.77.0.$n/24" dev eth0
        ip -n "m$n" link set eth0 up
        ip -n "m$n" link set lo up
        plug "$n"
    done
}

settle() { # the followers measure their round trip to the leader meanwhile
    await_leader 1 2 3
    sleep 2
    await_leader 1 2 3
    FOLLOWER=$(others "$LEADER" | tail -n 1)
}

new_cluster() {
    [ ${#PIDS[@]} = 0 ] || kill_members 1 2 3
    rm -rf "$WORK"/m?
    start_cluster 1 2 3
}

term() { answer "$FOLLOWER" get none -w fields | field RaftTerm; }

now_ms() { printf -v "$1" %d $((${EPOCHREALTIME/[.,]/} / 1000)); } # now_ms VARIABLE

fail_leader() { # fail_leader killed|vanished|paused: sets GAP_MS, and then restarts that member
    local begin end url
    settle
    url=$(client_url "$FOLLOWER")/v3/kv/put
    now_ms begin
    case $1 in
        killed) kill -KILL "${PIDS[LEADER]}" ;;
        vanished) unplug "$LEADER" ;;
        paused) kill -STOP "${PIDS[LEADER]}" ;;
    esac
    # etcd loses a write that it has forwarded to the failed leader, so each attempt is short.
    until curl -sf --noproxy '*' -m 0.05 -o /dev/null -d '{"key":"aw=="}' "$url"; do
        now_ms end
        [ $((end - begin)) -lt $((PATIENCE * 1000)) ] || fail "no write after the leader has $1"
    done
    now_ms end
    GAP_MS=$((end - begin))
    [ "$1" = killed ] || kill -KILL "${PIDS[LEADER]}"
    await_exit "$LEADER" 137
    # Its kernel still retransmits what the process has sent. If that arrived soon, the others would
    # take the fault for a drop-out, and back off.
    [ "$1" != vanished ] || sleep 3
    plug "$LEADER"
    restart "$LEADER"
}

time_failovers() { # time_failovers NAME FAULT [TRIALS]: prints the times, and sets MEDIAN_MS
    local gaps=() trials=${3:-$TRIALS}
    while [ ${#gaps[@]} -lt "$trials" ]; do
        fail_leader "$2" 2> >(grep -v Killed >&2)
        gaps+=("$GAP_MS")
    done
    mapfile -t gaps < <(printf '%s\n' "${gaps[@]}" | sort -n)
    MEDIAN_MS=${gaps[trials / 2]}
    echo "$1, leader $2: $MEDIAN_MS ms without a write (${gaps[0]} to ${gaps[-1]})"
}

expect_early_failover() { # expect_early_failover NAME FAULT [TRIALS]
    time_failovers "$@"
    [ "$MEDIAN_MS" -lt $EARLY_MS ] || fail "the followers have waited for the election timeout"
}

expect_late_failover() { # expect_late_failover NAME FAULT [TRIALS]
    time_failovers "$@"
    [ "$MEDIAN_MS" -ge $EARLY_MS ] || fail "the followers have not waited for the election timeout"
}

expect_one_election_for_drop_outs() {
    local before elections=0
    for _ in 1 2 3 4; do
        settle
        before=$(term)
        unplug "$LEADER"
        sleep 0.4
        plug "$LEADER"
        sleep 1
        [ "$(term)" = "$before" ] || elections=$((elections + 1))
    done
    [ $elections = 1 ] || fail "four drop-outs have caused $elections elections"
    grep -q "machine has stopped answering" "$WORK"/m?/log || fail "no log explains the election"
    grep -q "machine answers again" "$WORK"/m?/log || fail "no member has backed off"
    echo "four drop-outs of the leader's network cause one election"
}

create_machines
new_cluster
expect_early_failover Ringbolt killed
expect_early_failover Ringbolt vanished
expect_late_failover Ringbolt paused
expect_one_election_for_drop_outs

FLAGS=(--feature-gates=LostMachineDetection=false)
new_cluster
expect_late_failover "Ringbolt without the detector" vanished 1

pki_ca "$WORK/pki" ca
pki_cert "$WORK/pki" ca peer peer IP:10.77.0.1,IP:10.77.0.2,IP:10.77.0.3
SCHEME=https
FLAGS=(--io-engine=epoll "--peer-trusted-ca-file=$WORK/pki/ca.crt"
    "--peer-cert-file=$WORK/pki/peer.crt" "--peer-key-file=$WORK/pki/peer.key")
new_cluster
expect_early_failover "Ringbolt with TLS and epoll" vanished 3

SCHEME=http FLAGS=() PROGRAM=$PEERS_DIR/bin/etcd
new_cluster
for fault in killed vanished paused; do time_failovers etcd $fault; done
