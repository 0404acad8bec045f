#!/usr/bin/env bash
# What the parts of the suite `mixed` share: three members, each of which is etcd or Ringbolt.

declare -A PROGRAM=([etcd]=$PEERS_DIR/bin/etcd [ringbolt]=$BIN)
KIND=('' etcd etcd etcd) # by member
ETCD_KEPT_ENTRIES=5000   # for slow followers
# An etcd leader that was paused beyond a lease's TTL may revoke it, also in a cluster of only etcd.
LONG_TTL=15s

use_release() { # use_release 3.6: of etcd
    has_peers "etcd-$1" || { not_checked "etcd $1"; exit 0; }
    PROGRAM[etcd]=$PEERS_DIR/etcd-$1/etcd
}

keep_few_entries() {
    ETCD_KEPT_ENTRIES=1000
    FLAGS+=(--snapshot-count=200 "--snapshot-catchup-entries=$ETCD_KEPT_ENTRIES")
}

step() { echo "$SECONDS s, ${KIND[*]:1}: $*"; }

of_kind() { # of_kind KIND: those members
    local n
    for n in 1 2 3; do [ "${KIND[n]}" != "$1" ] || echo $n; done
}

first_of() { of_kind "$1" | sed -n 1p; }

last_of() { of_kind "$1" | tail -n 1; }

next_to() { echo $(($1 % 3 + 1)); }

# ---- starting and moving members

launch_as_kind() { # launch_as_kind N [flags]
    BIN=${PROGRAM[${KIND[$1]}]} launch "$1" --initial-cluster="$(initial_cluster 1 2 3)" "${@:2}"
}

start_members() { # start_members N...: each as its kind, with the same command line
    local n
    for n in "$@"; do launch_as_kind "$n"; done
    await_ready "$@"
}

start_etcd_cluster() { # with a lease that must outlive all that follows
    start_members 1 2 3
    wait_for "$PATIENCE" "etcd to set its version" has_cluster_version 1 2 3
    LEASE=$(answer 1 lease grant 3600 | cut -d' ' -f2)
    put 1 lasting value --lease="$LEASE"
}

convert() { "$BIN" convert --data-dir "$WORK/m$1/data" "${@:2}"; } # convert N ARGUMENT...

move_in_place() { # move_in_place N KIND: stops the member, unless it has ended
    has_ended "$1" || stop_members "$1"
    [ "$2" = ringbolt ] || convert "$1" --to-etcd >>"$WORK/m$1/log" 2>&1 ||
        fail "--to-etcd fails on m$1"
    KIND[$1]=$2
    start_members "$1"
    step "m$1 has moved in place"
}

# replace N KIND [--learner]: removes the member, and adds an empty one with its URLs.
replace() {
    local n=$1 via
    via=$(next_to "$n")
    remove "$via" "$n"
    wait_for "$PATIENCE" "the removed m$n to stop" has_ended "$n"
    wait "${PIDS[n]}" 2>/dev/null || true
    rm -r "$WORK/m$n/data"
    wait_for "$PATIENCE" "m$n to be added" try_add "$via" "$n" "${@:3}"
    # A joining etcd asks any member for the list, and exits if it is not in it.
    wait_for "$PATIENCE" "m$n to be listed" listed "$(next_to "$via")" "$n"
    KIND[n]=$2
    unset 'JOINED_WITH[n]'
    launch_as_kind "$n" --initial-cluster-state=existing
    await_ready "$n"
    [ $# = 2 ] || promote "$via" "$n"
    await_voters "$n" "m1 m2 m3"
    step "m$n is replaced${3:+, by way of a learner}"
}

start_mixed() { # start_mixed N...: these members move to Ringbolt
    local n
    start_etcd_cluster
    for n in "$@"; do move_in_place "$n" ringbolt; done
    expect_agreement
}

finish() { "$ADMIN" finish --endpoints="$(client_url "$1")"; } # finish N

says() { # says TEXT COMMAND...: it fails with that text; an election may cause another failure
    local output
    if output=$("${@:2}" 2>&1); then touch "$WORK/succeeded"; return; fi
    [[ $output == *"$1"* ]] || { echo "$output" >"$WORK/m1/log.unexpected"; return 1; }
}

expect_finish_refused() { # expect_finish_refused N
    wait_for "$PATIENCE" "m$1 to refuse to finish" says 'not every member runs Ringbolt' finish "$1"
    [ ! -e "$WORK/succeeded" ] || fail "m$1 has finished the move"
    await_metric "$1" ringbolt_mixed = 1
}

expect_finish() { # expect_finish N
    local n
    wait_for "$PATIENCE" "m$1 to finish the move" finish "$1"
    for n in 1 2 3; do await_metric $n ringbolt_mixed = 0; done
    step "finished"
}

# ---- observations

http() { # http CURL_ARGUMENT...: with etcdctl's certificate
    local tls=()
    [ -z "${ETCDCTL_CERT:-}" ] ||
        tls=(--cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY")
    curl -sS --noproxy '*' -m "$PATIENCE" "${tls[@]}" "$@"
}

has_cluster_version() { # has_cluster_version N...: that of their program, and not etcd's first 3.0
    local n
    for n in "$@"; do
        [[ $(http "$(client_url "$n")/version") == *'"etcdcluster":"3.'[1-9]* ]] || return 1
    done
}

metric() { # metric N NAME: of the first keyspace
    http -f "$(client_url "$1")/metrics" | sed -n "s/^$2\({.*}\)\? //p" | sed -n 1p
}

has_metric() { test "$(metric "$1" "$2")" "$3" "$4"; }

# await_metric N NAME OPERATOR VALUE
await_metric() { wait_for "$PATIENCE" "$2 $3 $4 on m$1" has_metric "$@"; }

status_of() { answer "$1" endpoint status -w fields | field "$2" | sed -n 1p; } # status_of N FIELD

has_logged() { grep -qE "$2" "$WORK/m$1/log"; } # has_logged N PATTERN: since its start

save_hashes() { # at one revision, and with one compaction
    local revision
    revision=$(at 1 get none -w fields | field Revision) &&
        "$ETCDCTL" --endpoints="$(endpoints 1 2 3)" endpoint hashkv --rev="$revision" -w json \
            >"$WORK/hashes" &&
        [ "$(grep -oE '"compact_revision":-?[0-9]+' "$WORK/hashes" | sort -u | wc -l)" = 1 ]
}

expect_lease() { # every member renews the lease and knows its key
    local n known
    for n in 1 2 3; do
        wait_for "$PATIENCE" "a renewal through m$n" at $n lease keep-alive --once "$LEASE"
        known=$(answer $n lease timetolive --keys "$LEASE")
        [[ $known == *'TTL(3600s)'*'[lasting]'* ]] || fail "m$n says: $known"
    done
}

expect_agreement() { # also under load
    local n
    for n in 1 2 3; do put $n "through/m$n" "$SECONDS"; done
    wait_for "$PATIENCE" "the hashes of all members" save_hashes
    [ "$(grep -oE '"hash":[0-9]+' "$WORK/hashes" | uniq -c | awk '{ print $1 }')" = 3 ] ||
        fail "HashKV differs: $(cat "$WORK/hashes")"
    expect_lease
    expect_no_alarm 1
}

expect_proof() { # expect_proof [REVISION]: each Ringbolt member had etcd's hash there, or later
    local n
    for n in $(of_kind ringbolt); do
        await_metric "$n" ringbolt_mixed = 1
        await_metric "$n" ringbolt_mixed_etcd_members = "$(of_kind etcd | wc -l)"
        [ -z "$(of_kind etcd)" ] || await_metric "$n" ringbolt_mixed_equal_revision -ge "${1:-1}"
    done
}

expect_no_panic() {
    ! grep -saE -m 3 '^panic|^fatal error|"level":"d?panic"|panicked' "$WORK"/m?/log* ||
        fail "a member has panicked"
}

# ---- load: the linearizability checker of tests/go

# shellcheck disable=SC2120 # the parts give options
start_load() { # start_load [OPTION...]
    local tls=()
    build_client
    if [ -n "${ETCDCTL_CERT:-}" ]; then
        ln -s "$ETCDCTL_CERT" "$PKI/tls.crt"
        ln -s "$ETCDCTL_KEY" "$PKI/tls.key"
        tls=(-tls "$PKI")
    fi
    touch "$WORK/writes"
    "$WORK/client" observe -endpoint "$(endpoints 1 2 3)" -noted "$WORK/writes" "${tls[@]}" \
        -timed="$(by_tier false true)" -lease-ttl="$(by_tier 3s "$LONG_TTL")" "$@" &
    LOAD_PID=$!
    await_load 1 2 3
}

has_written() { # has_written SINCE N: five writes through that member, after that many lines
    ! kill -0 "$LOAD_PID" || [ "$(tail -n "+$(($1 + 1))" "$WORK/writes" | grep -cx "$2")" -ge 5 ]
}

await_load() { # await_load N...: the load goes on through these members
    local since n
    [ -n "${LOAD_PID:-}" ] || { await_progress "through members $*"; return; }
    since=$(wc -l <"$WORK/writes")
    for n in "$@"; do wait_for "$PATIENCE" "writes through m$n" has_written "$since" "$n"; done
    kill -0 "$LOAD_PID" 2>/dev/null || fail "the load has ended with the error above"
}

judge_load() {
    await_load 1 2 3
    kill -TERM "$LOAD_PID"
    wait "$LOAD_PID" || fail "the load has ended with the error above"
    expect_agreement
}

# ---- faults

await_writes_without() { # await_writes_without N
    local n
    for n in $(others "$1"); do put "$n" without "m$1"; done
}

kill_as_leader() { # kill_as_leader N
    make_leader "$1" 1 2 3
    expect_lease
    kill_members "$1"
    await_writes_without "$1"
    start_members "$1"
    await_load 1 2 3
    step "m$1 was killed as the leader"
}

pause_as_leader() { # pause_as_leader N: until the others have another
    make_leader "$1" 1 2 3
    kill -STOP "${PIDS[$1]}"
    # shellcheck disable=SC2046 # two numbers
    await_leader $(others "$1")
    await_writes_without "$1"
    kill -CONT "${PIDS[$1]}"
    await_load 1 2 3
    step "m$1 was paused as the leader"
}

# fill_log N COUNT BYTES: the branch of a transaction that is not taken fills only the log.
fill_log() {
    printf '{"failure":[{"request_put":{"key":"AA==","value":"%s"}}]}' \
        "$(head -c "$3" /dev/zero | base64 -w 0)" >"$WORK/filler"
    : >"$WORK/filled"
    wait_for $((3 * PATIENCE)) "$2 entries through m$1" try_to_fill "$1" "$2"
}

filled() { grep -o '"succeeded":true' "$WORK/filled" | wc -l; }

try_to_fill() { # try_to_fill N COUNT: sends those that have not succeeded yet
    http --parallel --parallel-max 32 -d "@$WORK/filler" \
        "$(client_url "$1")/v3/kv/txn?[1-$(($2 - $(filled)))]" >>"$WORK/filled"
    [ "$(filled)" -ge "$2" ]
}

has_snapshot() { # has_snapshot N: it has installed one since its start
    put "$1" caught up
    has_logged "$1" 'received a snapshot|"msg":"applied snapshot"'
}

miss_entries() { # miss_entries FROM TO: TO misses more than FROM keeps, and returns under FROM
    kill_members "$2"
    if [ "${KIND[$1]}" = etcd ]; then
        fill_log "$1" $((ETCD_KEPT_ENTRIES + 400)) 1
    else
        # Ringbolt keeps 32 MiB in memory, and 5 000 entries below a checkpoint.
        fill_log "$1" 8000 6000
    fi
    # shellcheck disable=SC2046 # two numbers
    make_leader "$1" $(others "$2")
    start_members "$2"
}

force_snapshot() { # force_snapshot FROM TO
    local until=$((SECONDS + 30 + PATIENCE))
    # etcd keeps its whole log for 30 s after it has sent a snapshot.
    until miss_entries "$@"; has_snapshot "$2"; do
        [ $SECONDS -lt $until ] || fail "m$2 catches up without a snapshot"
    done
    [ "${KIND[$1]}" = etcd ] ||
        wait_for "$PATIENCE" "m$1 to send a snapshot" has_logged "$1" 'sent a snapshot'
    await_load 1 2 3
    step "m$2 has a snapshot from m$1"
}
