#!/usr/bin/env bash
# Parts of the suite `mixed`: what is refused or off while mixed, and finishing.
# shellcheck disable=SC2034 # KIND is read by members.sh

expect_refused_start() { # expect_refused_start N PATTERN [flags]
    launch_as_kind "$1" "${@:3}"
    await_exit "$1" 1
    expect_log "$1" "\"level\":\"fatal\".*$2"
}

part_refusals() {
    local second="--keyspace=second,listen-client-urls=unix://$WORK/second"
    start_etcd_cluster
    stop_members 1
    KIND[1]=ringbolt
    # First on etcd's directory, and then on the converted one.
    for _ in 1 2; do
        expect_refused_start 1 --fsync=memory --fsync=memory
        expect_refused_start 1 'without --keyspace' "$second"
        launch_as_kind 1 --fsync=unsafe-no-fsync
        await_ready 1
        expect_log 1 'syncs every write'
        expect_agreement
        expect_proof
        stop_members 1
    done
    fails_with --to-etcd convert 1 --undo
    fails_with --to-etcd convert 1 --undo --accept-loss
    start_members 1
    ! convert 1 --to-etcd || fail "--to-etcd takes the directory of a running member"
    expect_agreement
}

part_backups() { # snapshots and backups work, with the log of a leader of either kind
    local store=file://$WORK/store revision leader
    start_mixed 1
    revision=$(revision_of 1)
    at 1 snapshot save "$WORK/snapshot"
    "${PROGRAM[etcd]}utl" snapshot restore "$WORK/snapshot" --data-dir "$WORK/restored" 2>/dev/null
    [ "$("${PROGRAM[etcd]}utl" snapshot status "$WORK/snapshot" -w fields | field Revision)" = \
        "$revision" ] || fail "the snapshot is not of revision $revision"
    for leader in 2 1 2; do
        make_leader $leader 1 2 3
        timeout "$PATIENCE" "$ADMIN" backup run --once --to="$store" --endpoints="$(client_url 1)"
        "$ADMIN" backup verify --all --from="$store"
        put 2 between backups
    done
    "$ADMIN" backup list --from="$store"
    [ "$("$ADMIN" backup log --from="$store" | grep -cE ' between( |$)')" -ge 2 ] || fail "the log lacks a write"
    expect_agreement
}

status_for() { http -o /dev/null -w '%{http_code}' "$@"; } # status_for CURL_ARGUMENT...

hex() { printf '%x' "$(status_of "$1" "$2")"; } # hex N FIELD

as_etcd() { # as_etcd N [VERSION]: sets AS_ETCD to the headers that N would send as etcd
    AS_ETCD=(-H "X-Etcd-Cluster-ID: $(hex "$1" ClusterID)" -H "X-Server-From: $(hex "$1" MemberID)"
        -H "X-Server-Version: ${2:-3.7.3}" -H "X-Min-Cluster-Version: ${2:-3.0.0}")
}

expect_status() { # expect_status PATTERN CURL_ARGUMENT...
    local status
    status=$(status_for "${@:2}") || true
    [[ $status =~ ^($1)$ ]] || fail "${*: -1} answers with $status, not $1"
}

status_says() { # status_says PATTERN: a script that waits for `status` is not held up by a move
    "$ADMIN" status --endpoints="$(client_url 1)" >"$WORK/status" && grep -E "$1" "$WORK/status"
}

expect_verdict() { FAILURE_LOG=$WORK/status wait_for "$PATIENCE" "status to say '$1'" status_says "$1"; }

part_finish() {
    local n
    start_mixed 1 2
    expect_verdict '^- m3 still runs etcd'
    for n in 1 3; do
        make_leader $n 1 2 3
        expect_finish_refused 1
        expect_finish_refused 2
    done
    move_in_place 3 ringbolt
    stop_members 3
    expect_finish_refused 1
    step "refused while a member is etcd, or down"

    start_members 3
    BIN=${PROGRAM[etcd]} join_as_learner 4 1 2 3
    expect_finish_refused 1
    stop_members 4
    expect_finish_refused 2
    remove 1 4
    step "refused while a learner is etcd, or down"

    # Only the command ends the way back, even when no member has seen etcd since its start.
    kill_members 1 2 3
    start_members 1 2 3
    expect_agreement
    expect_proof
    make_leader 1 1 2 3
    expect_verdict "Next: Run .ETCDCTL_ENDPOINTS=$(client_url 1) ringbolt-admin finish"
    expect_finish 2
    expect_verdict '^Healthy: all 3 voters run'
    as_etcd 2
    expect_status 412 "${AS_ETCD[@]}" -H "X-Raft-To: $(hex 1 MemberID)" \
        "$(peer_url 1)/raft/stream/message/$(hex 2 MemberID)"
    expect_status 412 "${AS_ETCD[@]}" -d '' "$(peer_url 1)/raft"
    kill_members 1 2 3
    fails_with finish convert 1 --to-etcd
    FLAGS+=("--keyspace=second,listen-client-urls=unix://$WORK/second.{n}")
    start_members 1 2 3
    KEYSPACE=second put 1 key value
    await_metric 1 ringbolt_mixed = 0
    expect_agreement
}

convert_all() {
    local n
    stop_members 1 2 3
    KIND=('' ringbolt ringbolt ringbolt)
    start_members 1 2 3
    for n in 1 2 3; do await_metric $n ringbolt_mixed = 0; done
    expect_agreement
}

part_whole() { # a cluster that is converted as a whole finishes by itself
    start_etcd_cluster
    convert_all
}

part_old() { # etcd 3.5 converts only as a whole
    use_release 3.5
    start_etcd_cluster
    stop_members 1
    KIND[1]=ringbolt
    expect_refused_start 1 '3\.6'
    expect_log 1 'stop etcd on every member'
    KIND[1]=etcd
    start_members 1
    expect_agreement
    convert_all
}

part_old_copy() { # as after kubeadm's rollback, under each kind of leader
    local leader data=$WORK/m3/data
    start_mixed 1
    for leader in 1 2; do
        make_leader "$leader" 1 2 3
        stop_members 3
        cp -a "$data" "$data.old"
        start_members 3
        put 3 after-the-copy "$leader"
        expect_agreement
        stop_members 3
        mv "$data" "$data.current" && mv "$data.old" "$data"
        KIND[3]=ringbolt
        launch_as_kind 3
        await_exit 3 1
        expect_log 3 'lacks entries that it has acknowledged'
        expect_refused_start 3 'may have lost entries'
        fails_with 'may have lost entries' convert 3 --to-etcd
        rm -r "$data" && mv "$data.current" "$data"
        KIND[3]=etcd
        start_members 3
        expect_agreement
    done
}
