#!/usr/bin/env bash
# What record.sh and the suite `compat` share: how a fixture is served, and how its contents are
# written down. Sourced after tests/suites/lib.sh, `peers etcd` and `build_client`.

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

dump_present() { "$WORK/client" dump -endpoint "$(endpoint)" -user "${ETCDCTL_USER-}" "$@"; } # see tests/go/dump.go

dump_history() { dump_present -revision "$1"; } # dump_history LAST

dump() { # dump DIRECTORY [RECORDED]: two files for each keyspace; history ends where RECORDED's does
    local KEYSPACE
    mkdir -p "$1"
    for KEYSPACE in "${KEYSPACES[@]}"; do
        dump_present >"$1/$KEYSPACE.present"
        dump_history "$(sed -n 's/^"revision"://p' "${2:-$1}/$KEYSPACE.present")" >"$1/$KEYSPACE.history"
    done
}
