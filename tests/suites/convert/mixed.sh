#!/usr/bin/env bash
# The parts of the suite `convert` in which m1 is converted beside running etcd members, and goes back
# with `ringbolt convert --to-etcd`. Sourced by convert.sh.

three_of_etcd() { # three_of_etcd [flags]
    fresh "$@"
    start_etcd 1 2 3
    # A cluster begins at version 3.0 if a member is late, and such a cluster cannot be mixed.
    wait_for "$PATIENCE" "etcd to set its version" has_cluster_version '3\.[1-9]'
    fill
}

expect_refusal_to_etcd() { # expect_refusal_to_etcd PATTERN [flags]: m1 stays Ringbolt's, without new folders
    find "$WORK/m1" -type d | sort >"$WORK/folders"
    expect_failure "$1" convert 1 --to-etcd "${@:2}"
    find "$WORK/m1" -type d | sort | diff "$WORK/folders" - || fail "a refusal has changed the directory"
    [ -f "$DATA/member/ringbolt" ] || fail "a refusal has removed the store"
}

go_back() { # go_back [flags]: etcd takes the place of the stopped m1, and has what m2 has
    convert 1 --to-etcd "$@" | tee "$WORK/returned"
    BIN=$ETCD restart 1
    put 1 returned "$RANDOM"
    picture 2 >"$WORK/picture"
    expect_picture 1 "$WORK/picture"
}

part_to_etcd() { # twice there and back: with an entry that only m1 has, and with auth
    local writer
    three_of_etcd --wal-dir="$WORK/m{n}/wal"
    stop_members 1
    expect_refusal 'etcd has only one keyspace' "--keyspace=events,listen-client-urls=unix://$WORK/events.1"
    # With this timeout m1 goes on leading when the others are gone.
    launch_1 --election-timeout=50000
    await_ready 1
    logged_field 1 "kept etcd's files" go-back-with >"$WORK/go-back"
    logged_field 1 "kept etcd's files" delete-with >"$WORK/delete"
    make_leader 1 1 2 3
    put 1 by ringbolt
    expect_failure 'in use by another process' convert 1 --to-etcd
    kill_members 2 3
    "$ETCDCTL" --endpoints="$(client_url 1)" --command-timeout=60s put uncommitted only-on-m1 &>/dev/null &
    writer=$!
    wait_for "$PATIENCE" "m1 to log the write" grep -rq only-on-m1 "$WORK/m1/wal"
    kill $writer
    wait $writer || true
    kill_members 1
    expect_failure 'use --to-etcd' convert 1 --undo --accept-loss
    expect_refusal_to_etcd 'add --rejoin'
    # shellcheck disable=SC2046
    "$BIN" $(cut -d' ' -f2- "$WORK/go-back") --rejoin | tee "$WORK/returned"
    grep -q 'pending entries [1-9]' "$WORK/returned" || fail "the last entry counts as committed"
    [ -n "$(find "$WORK/m1/wal/set-aside-1" -name '*.wal')" ] || fail "etcd's old segments are gone"
    ! sh -e "$WORK/delete" || fail "the command of the conversion deletes etcd's WAL"
    sed -n 's/.*delete them with: //p' "$WORK/returned" | sh -e
    [ "$(ls -A "$DATA")" = member ] || fail "there are: $(ls -A "$DATA")"
    BIN=$ETCD restart 1 2
    expect_value 2 uncommitted only-on-m1
    BIN=$ETCD restart 3

    stop_members 1
    restart 1
    wait_for "$PATIENCE" "auth to be enabled" enable_auth
    export ETCDCTL_USER=root:secret
    put 1 with auth
    stop_members 1
    go_back
    convert 1 --to-etcd | grep "is etcd's already" || fail "a repeated command fails"
    kill_members 1 2 3
}

enable_auth() { at 1 auth enable || ETCDCTL_USER=root:secret at 1 auth status | grep 'Status: true'; }

part_to_etcd_places() { # the WAL is in member/, with and without the flag; the files have etcd's owner
    local wal
    for wal in '' log; do
        three_of_etcd ${wal:+"--wal-dir=$WORK/m{n}/data/member/$wal"}
        stop_members 1
        restart 1
        put 1 by ringbolt
        at 1 compact "$(revision_of 1)" >/dev/null
        stop_members 1
        [ -z "$wal" ] || expect_refusal_to_etcd 'etcd had a --wal-dir'
        [ "$(id -u)" != 0 ] || chown 4242 "$DATA"
        go_back ${wal:+"--wal-dir=$DATA/member/$wal"}
        [ "$(stat -c '%u %a' "$DATA"/member{,/snap,/snap/db,/"${wal:-wal}"/0*-*.wal} | xargs)" = \
            "$(stat -c '%u 700 %u 700 %u 600 %u 600' "$DATA")" ] || fail "the owner or the modes are wrong"
        kill_members 1 2 3
    done
}

part_to_etcd_joined() { # m1 has joined empty, from the log and from a snapshot
    local count
    for count in 10000 5; do
        fresh --strict-reconfig-check=false --snapshot-count=$count
        FLAGS+=(--snapshot-catchup-entries="$count")
        [ $count = 5 ] || FLAGS+=(--wal-dir="$WORK/m{n}/wal")
        start_etcd 2 3
        put 2 first key
        for _ in {1..12}; do put 2 before joining; done
        join_as_learner 1 2 3
        [ $count = 5 ] || promote 2 1
        stop_members 1
        convert 1 --to-etcd
        BIN=$ETCD restart 1
        [ $count != 5 ] || promote 2 1
        fill
        picture 2 >"$WORK/picture"
        expect_picture 1 "$WORK/picture"
        kill_members 1 2 3
    done
}

part_to_etcd_restored() { # etcd keeps the empty record of --bump-revision, and hashes it
    local n
    seed
    start_etcd 1
    at 1 snapshot save "$WORK/snapshot" >/dev/null 2>&1
    kill_members 1
    fresh
    for n in 1 2 3; do
        "$RESTORER" snapshot restore "$WORK/snapshot" --data-dir="$WORK/m$n/data" --name="m$n" \
            --initial-cluster="$(initial_cluster 1 2 3)" --initial-advertise-peer-urls="$(peer_url $n)" \
            --bump-revision=1000 --mark-compacted >/dev/null 2>&1
    done
    start_etcd 2 3
    restart 1
    put 1 by ringbolt
    stop_members 1
    go_back
    kill_members 1 2 3
}

part_to_etcd_refusals() {
    local members=$DATA/member/keyspaces/default/members n
    seed
    start_cluster 1
    stop_members 1
    expect_refusal_to_etcd 'never been in a mixed cluster'

    # One paused etcd does not stop a conversion.
    three_of_etcd
    stop_members 1
    kill -STOP "${PIDS[3]}"
    restart 1
    kill -CONT "${PIDS[3]}"
    expect_log 1 'a peer does not respond'
    put 1 by ringbolt
    stop_members 1
    expect_refusal_to_etcd 'WAL is not in' --wal-dir="$WORK/m2/data/member/wal"
    expect_refusal_to_etcd 'will not get back' --wal-dir="$DATA/member.etcd/wal"
    if unshare --mount true 2>/dev/null; then
        mkdir -p "$WORK/small"
        # shellcheck disable=SC2016
        expect_failure "etcd's files need .* free" unshare --mount sh -ec '
            mount -t tmpfs -o size=60m none "$1" && cp -a --sparse=always "$2" "$1/data"
            "$3" convert --to-etcd --data-dir="$1/data"' - "$WORK/small" "$DATA" "$BIN"
    else
        not_checked "a return to etcd on a full disk, which needs root"
    fi
    flip "$members" 20
    expect_refusal_to_etcd 'members is missing or damaged'
    expect_failure 'members is missing or damaged' convert 1 --undo --accept-loss
    restart 1
    stop_members 1
    go_back

    for n in 1 2 3; do
        stop_members $n
        restart $n
    done
    wait_for "$PATIENCE" "the move to be finished" "$ADMIN" finish --endpoints="$(client_url 1)"
    put 1 after finish
    stop_members 1
    expect_refusal_to_etcd 'is finished.*etcdutl snapshot restore'
    expect_failure 'is finished.*etcdutl snapshot restore' convert 1 --undo --accept-loss
    kill_members 2 3
}

part_hidden_writes() { # the checkpoint of a mixed cluster that never met etcd can hold new writes
    three_of_etcd
    expect_same_contents 1 2 3
    stop_members 3
    put 1 missed by-m3
    stop_members 1 2
    restart 1 2
    put 1 by ringbolt
    stop_members 2
    restart 3
    expect_value 3 by ringbolt
    stop_members 1 3
    expect_failure 'revisions? would be lost' convert 1 --undo
    expect_failure 'revisions? would be lost' convert 3 --undo
}

kill_returns() { # kill_returns SYSCALL NEXT: unless etcd starts after the kill, NEXT is `repeat` or `ringbolt`
    local n status
    for ((n = 1; ; n++)); do
        stop_members 1
        rm -rf "$DATA"/member/{member.etcd,set-aside-}* "$WORK"/m1/wal/set-aside-*
        restart 1
        put 1 last "$1-$2-$n"
        stop_members 1
        kill_at "$1" $n
        status=0
        BIN=$WORK/killed convert 1 --to-etcd >"$WORK/output" 2>&1 || status=$?
        [[ $status =~ ^(0|137)$ ]] || fail "--to-etcd exited with $status: $(cat "$WORK/output")"
        if ! etcd_starts; then
            if [ "$2" = ringbolt ]; then
                restart 1
                expect_value 1 last "$1-$2-$n"
                stop_members 1
            fi
            convert 1 --to-etcd >/dev/null
            BIN=$ETCD restart 1
        fi
        expect_same_contents 1 2
        # The leader would also send a snapshot to a member that has lost its data.
        ! grep -q 'applying snapshot' "$WORK/m1/log" || fail "etcd needs a snapshot after $1 $n"
        convert 1 --to-etcd >/dev/null
        [ -z "$(find "$WORK/m1" -name member.partial -o -name member.to-etcd -o -name .touch)" ] ||
            fail "after a kill at $1 $n there are: $(ls -A "$DATA" "$WORK/m1/wal")"
        [ $status != 0 ] || break
    done
    echo "killed $((n - 1)) returns at $1, before: $2"
    [ $n -gt 1 ] || fail "no return calls $1"
}

part_to_etcd_kills() {
    local call
    can_trace kills || return 0
    three_of_etcd --wal-dir="$WORK/m{n}/wal"
    for call in rename fsync; do
        kill_returns $call repeat
        kill_returns $call ringbolt
    done
    kill_returns unlink repeat
    kill_members 1 2 3
}
