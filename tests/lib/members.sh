#!/usr/bin/env bash
# What the suites with several members share. Sourced after lib.sh and `peers etcd`.
# Member N is named mN, lives in $WORK/mN and takes two ports above $CLIENT_PORT.

PATIENCE=${PATIENCE:-60} # seconds; it detects hangs, not slowness
PIDS=()
FLAGS=() # for every member; {n} stands for its number
CLIENT_SCHEME=http # with https, etcdctl takes its files from ETCDCTL_CACERT, _CERT and _KEY
PEERS_OVER=tcp     # or unix, or tls
PEER_HOST=127.0.0.1 # in the advertised peer URLs; {n} stands for the member's number
BIN=$(realpath "$BIN")

show_logs_and_clean_up() {
    local status=$? log
    if [ $status != 0 ] && [ $status != 77 ]; then
        for log in "$WORK"/m?/log; do
            [ ! -f "$log" ] || { echo "-- ${log#"$WORK"/}"; tail -n 6 "$log" | cut -c1-500; }
        done
    fi
    cleanup 2>/dev/null
}
trap show_logs_and_clean_up EXIT

client_url() { echo "$CLIENT_SCHEME://127.0.0.1:$((CLIENT_PORT + 2 * $1))"; }

peer_port() { echo $((CLIENT_PORT + 2 * $1 + 1)); }

peer_url() {
    case $PEERS_OVER in
        unix) echo "unix://peer:$1" ;; # etcd takes a socket's path only as host:port, relative to its directory
        tls) echo "https://${PEER_HOST//'{n}'/$1}:$(peer_port "$1")" ;;
        *) echo "http://${PEER_HOST//'{n}'/$1}:$(peer_port "$1")" ;;
    esac
}

others() { seq 3 | grep -vx "$1"; } # others N: the rest of the members 1 to 3

endpoints() { # endpoints N...
    local n
    for n in "$@"; do client_url "$n"; done | paste -sd,
}

initial_cluster() { # initial_cluster N...
    local n
    for n in "$@"; do echo "m$n=$(peer_url "$n")"; done | paste -sd,
}

spawn() { # spawn N COMMAND...: does not wait; the log holds this start alone
    local n=$1
    shift
    mkdir -p "$WORK/m$n"
    [ ! -f "$WORK/m$n/log" ] || cat "$WORK/m$n/log" >>"$WORK/m$n/log.earlier"
    : >"$WORK/m$n/log"
    env -C "$WORK" "$@" >>"$WORK/m$n/log" 2>&1 &
    PIDS[n]=$!
}

launch() { # launch N [flags]
    local n=$1
    shift
    spawn "$n" "$BIN" --name="m$n" --data-dir="$WORK/m$n/data" \
        --listen-client-urls="$(client_url "$n")" --advertise-client-urls="$(client_url "$n")" \
        --listen-peer-urls="$(PEER_HOST=127.0.0.1 peer_url "$n")" --initial-advertise-peer-urls="$(peer_url "$n")" \
        "${FLAGS[@]//'{n}'/$n}" "$@"
}

is_running() { kill -0 "${PIDS[$1]}" 2>/dev/null; }

has_ended() { ! is_running "$1"; }

is_ready_or_gone() { ready_line "$WORK/m$1/log" || has_ended "$1"; }

await_ready() { # await_ready N...
    local n
    for n in "$@"; do
        wait_for "$PATIENCE" "m$n to be ready" is_ready_or_gone "$n"
        is_running "$n" || fail "m$n ended while it started"
    done
}

start_cluster() { # start_cluster N...: a static cluster of these members
    local n
    for n in "$@"; do launch "$n" --initial-cluster="$(initial_cluster "$@")"; done
    await_ready "$@"
}

restart() { # restart N...: as kubeadm does after an upgrade, with --initial-cluster naming one member
    local n
    for n in "$@"; do launch "$n" --initial-cluster="$(initial_cluster "$n")"; done
    await_ready "$@"
}

restore_cluster() { # restore_cluster COMMAND...: replaces the data of the members 1 to 3 by that restore
    local n
    kill_members 1 2 3
    for n in 1 2 3; do
        rm -r "$WORK/m$n/data"
        "$@" --data-dir="$WORK/m$n/data" --name="m$n" --initial-cluster="$(initial_cluster 1 2 3)" \
            >"$WORK/restore.out" 2>&1 || fail "the restore of m$n: $(cat "$WORK/restore.out")"
    done
    start_cluster 1 2 3
}

await_exit() { # await_exit N STATUS
    local status=0
    wait_for "$PATIENCE" "m$1 to exit" has_ended "$1"
    wait "${PIDS[$1]}" || status=$?
    [ $status = "$2" ] || fail "m$1 exited with $status, not $2"
}

stop_members() { # stop_members N...: by SIGTERM, one after another
    local n
    for n in "$@"; do
        kill -TERM "${PIDS[n]}"
        await_exit "$n" 143
    done
}

kill_members() { # kill_members N...: by SIGKILL, all at once
    local n
    for n in "$@"; do kill -9 "${PIDS[n]}"; done
    for n in "$@"; do await_exit "$n" 137 2>/dev/null; done
}

at() { # at N ARGUMENT...: etcdctl on that member; on its keyspace $KEYSPACE if that is set
    local endpoint
    endpoint=$(client_url "$1")
    [ -z "${KEYSPACE:-}" ] || endpoint=unix://$WORK/$KEYSPACE.$1
    "$ETCDCTL" --endpoints="$endpoint" --dial-timeout=20s --command-timeout=20s "${@:2}"
}

field() { sed -n "s/^\"$1\" : //p"; } # field NAME: its values in the output of -w fields

# An election may interrupt any call on a busy machine, so these repeat theirs.
put() { wait_for "$PATIENCE" "a write through m$1" at "$1" put "${@:2}"; } # put N KEY VALUE

answer() { # answer N ARGUMENT...: the output of a call that changes nothing
    wait_for "$PATIENCE" "m$1 to answer '${*:2}'" save_answer "$@"
    cat "$WORK/answer.$BASHPID"
}

save_answer() { local file=$WORK/answer.$BASHPID; at "$@" >"$file"; }

revision_of() { answer "$1" get none -w fields | field Revision; }

expect_value() { # expect_value N KEY VALUE
    local found
    found=$(answer "$1" get "$2" --print-value-only)
    [ "$found" = "$3" ] || fail "m$1 has '$found' under $2, not '$3'"
}

expect_no_alarm() { # expect_no_alarm N
    answer "$1" alarm list >"$WORK/alarms"
    [ ! -s "$WORK/alarms" ] || fail "m$1 has an alarm: $(cat "$WORK/alarms")"
}

complaint() { grep -v '^{"level":"info"' "$WORK/m$1/log" | grep -E "$2"; }

expect_log() { # expect_log N PATTERN: waits for such a warning or error, and shows it
    wait_for "$PATIENCE" "m$1 to log '$2'" complaint "$@"
    echo "m$1: $(complaint "$@" | sed -n '1s/.*"msg"://p' | cut -c1-400)"
}

contents() { answer "$1" get "" --prefix -w fields | grep -avE '^"(MemberID|RaftTerm)"'; }

expect_same_contents() { # expect_same_contents N...: cluster id, revision, keys and history
    local n
    for n in "$@"; do
        { contents "$n"; answer "$n" endpoint hashkv -w fields | field Hash; } >"$WORK/contents.$n"
        diff -a "$WORK/contents.$1" "$WORK/contents.$n" || fail "m$1 and m$n differ"
    done
}

leads() { at "$1" endpoint status -w fields | awk '/^"MemberID"/ { id = $3 } /^"Leader"/ { is = $3 "" == id "" } END { exit !is }'; }

find_leader() { # find_leader N...: sets LEADER
    for LEADER in "$@"; do
        if leads "$LEADER"; then return; fi
    done
    return 1
}

await_leader() { wait_for "$PATIENCE" "a leader among $*" find_leader "$@"; }

try_to_lead() { # try_to_lead N MEMBER...: the leader is among the members
    leads "$1" || "$ETCDCTL" --endpoints="$(endpoints "${@:2}")" move-leader "$(id_of "$1" "$1")"
}

make_leader() { wait_for "$PATIENCE" "m$1 to lead" try_to_lead "$@"; } # make_leader N MEMBER...

listed() { at "$1" member list | grep -F ", $(peer_url "$2"), "; } # listed AT N: that member's row

is_listed_as() { listed "$1" "$2" | grep -qE "$3"; }

is_unlisted() { local rows; rows=$(at "$1" member list) && [[ $rows != *", $(peer_url "$2"), "* ]]; }

id_of() { answer "$1" member list | grep -F ", $(peer_url "$2"), " | cut -d, -f1; } # id_of AT N

try_add() { at "$1" member add "m$2" --peer-urls="$(peer_url "$2")" "${@:3}" || listed "$1" "$2"; }

try_promote() { at "$1" member promote "$3" || is_listed_as "$1" "$2" 'false$'; }

try_remove() { at "$1" member remove "$3" || is_unlisted "$1" "$2"; }

join_as_learner() { # join_as_learner N MEMBER...: adds N through the first member, and starts it
    wait_for "$PATIENCE" "m$1 to be added" try_add "$2" "$1" --learner
    launch "$1" --initial-cluster-state=existing --initial-cluster="$(initial_cluster "$@")"
    await_ready "$1"
    wait_for "$PATIENCE" "m$1 to have a name" is_listed_as "$2" "$1" ", started, m$1, "
}

promote() { wait_for "$PATIENCE" "m$2 to be promoted" try_promote "$1" "$2" "$(id_of "$1" "$2")"; } # promote AT N

remove() { wait_for "$PATIENCE" "m$2 to be removed" try_remove "$1" "$2" "$(id_of "$1" "$2")"; } # remove AT N

has_voters() { [ "$(at "$1" member list | awk -F', ' '{ print $3 ($6 == "false" ? "" : "?") }' | sort | xargs)" = "$2" ]; }

await_voters() { wait_for "$PATIENCE" "m$1 to list the voters $2" has_voters "$@"; } # await_voters AT "m1 m2"
