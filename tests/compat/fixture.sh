#!/usr/bin/env bash
# What record.sh and the suite `compat` share: how a fixture is served, and how its contents are
# written down. Sourced after tests/suites/lib.sh and `peers etcd`.

# shellcheck disable=SC2034 # read by the scripts that source this file
FIXTURES=tests/compat/fixtures
ROOT=$WORK/fixture # a fixture is unpacked here; {root} in its flags stands for this directory
KEYSPACES=(default second)

unpack_fixture() { # unpack_fixture DIRECTORY
    rm -rf "$ROOT"
    mkdir "$ROOT"
    tar -C "$ROOT" --no-same-owner -xJf "$1/root.tar.xz"
}

launch_fixture() { # launch_fixture FLAGS_FILE [flags]: does not wait until it is ready
    local flags
    mapfile -t flags <"$1"
    KEYSPACES=(default)
    [[ ${flags[*]} != *--keyspace=second* ]] || KEYSPACES+=(second)
    # A fixture with auth enabled names its root user, whom every etcdctl then logs in as.
    unset ETCDCTL_USER
    [ ! -e "${1%/*}/user" ] || { ETCDCTL_USER=$(<"${1%/*}/user") && export ETCDCTL_USER; }
    launch_server fixture "${flags[@]//'{root}'/$ROOT}" "${@:2}"
}

start_fixture() { # start_fixture FLAGS_FILE [flags]
    launch_fixture "$@"
    wait_for 60 "the server of $1" started_or_ended "$ROOT/log"
    ready_line "$ROOT/log" || fail "no start with $1: $(tail -n 3 "$ROOT/log")"
}

started_or_ended() { ready_line "$1" || ! kill -0 "$SERVER_PID"; } # started_or_ended LOG

ctl() { # ctl ARGUMENTS...: etcdctl on the keyspace $KEYSPACE
    "$ETCDCTL" --endpoints="$(endpoint)" --dial-timeout=60s --command-timeout=60s "$@"
}

endpoint() {
    if [ "$KEYSPACE" = default ]; then echo "unix://$ROOT/sock"; else echo "unix://$ROOT/$KEYSPACE.sock"; fi
}

field() { sed -n "s/^\"$1\" : //p"; } # field NAME: its values in the output of -w fields

revision() { ctl get any -w fields | field Revision; }

key_values() { grep -oE '\{"key":[^}]*\}'; } # one a line from -w json; keys and values are base64

events() { # events FIRST LAST: the events of these revisions, one a line
    local out=$WORK/events pid
    : >"$out"
    "$ETCDCTL" --endpoints="$(endpoint)" watch "" --prefix --prev-kv --rev="$1" -w json >"$out" &
    pid=$!
    wait_for 60 "the event of revision $2" grep -q "\"mod_revision\":$2,.*}$" "$out"
    kill "$pid"
    wait "$pid" || true
    # How events are grouped into responses is free. The last revision has one event.
    grep -oE '\{("type":1,)?"kv":\{[^}]*\}(,"prev_kv":\{[^}]*\})?\}' "$out" | sed -n "1,/\"mod_revision\":$2,/p"
}

dump_history() { # dump_history LAST: what no later write changes, up to that revision
    local last=$1 hash compacted at
    hash=$(ctl endpoint hashkv --rev="$last" -w json | grep -oE '"(hash|compact_revision|hash_revision)":[0-9]+')
    compacted=$(sed -n 's/"compact_revision"://p' <<<"$hash")
    echo "== HashKV"
    echo "$hash"
    echo "== keys below the compact revision"
    { ctl get any --rev=$((compacted - 1)) 2>&1 || true; } | tail -n 1
    for at in "$compacted" $(((compacted + last) / 2)) "$last"; do
        echo "== keys at revision $at"
        ctl get "" --prefix --rev="$at" -w json | key_values
    done
    echo "== events"
    events "$compacted" "$last"
}

dump_auth() { # users, roles, and whose password is which
    local name password
    echo "== auth"
    ctl auth status
    for name in $(ctl role list); do ctl role get "$name"; done
    for name in $(ctl user list); do
        ctl user get "$name"
        for password in first second; do
            if ETCDCTL_USER=$name:$password ctl user get "$name" &>/dev/null; then echo "Password: $password"; fi
        done
    done
}

dump_present() { # ids, revision, keys and leases; neither the raft term nor a remaining TTL
    local lease
    echo "== members"
    ctl member list -w fields | grep -E '^"(ClusterID|MemberID|ID|Name|PeerURL|IsLearner)"'
    echo "== keys"
    ctl get "" --prefix -w json >"$WORK/keys"
    grep -oE '"(revision|count)":[0-9]+' "$WORK/keys"
    key_values <"$WORK/keys"
    for lease in $(ctl lease list | tail -n +2 | sort); do
        echo "== lease $lease"
        ctl lease timetolive "$lease" --keys -w fields | grep -aE '^"(ID|GrantedTTL|Key)"' | LC_ALL=C sort
    done
    [ -z "${ETCDCTL_USER-}" ] || dump_auth
}

dump() { # dump DIRECTORY [RECORDED]: two files for each keyspace; history ends where RECORDED's does
    local KEYSPACE
    mkdir -p "$1"
    for KEYSPACE in "${KEYSPACES[@]}"; do
        dump_present >"$1/$KEYSPACE.present"
        dump_history "$(sed -n 's/^"revision"://p' "${2:-$1}/$KEYSPACE.present")" >"$1/$KEYSPACE.history"
    done
}
