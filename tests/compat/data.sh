#!/usr/bin/env bash
# The promise about data: every fixture opens with the recorded contents, takes writes, and keeps
# both over a restart. Sourced by the suite `compat`, after fixture.sh.

# shellcheck disable=SC2153 # KEYSPACES is set in fixture.sh
write_to_fixture() { # write_to_fixture EXPECTED: revisions go on, and a recorded lease owns its keys
    local KEYSPACE last lease
    for KEYSPACE in "${KEYSPACES[@]}"; do
        last=$(sed -n 's/^"revision"://p' "$1/$KEYSPACE.present")
        [ "$(ctl put counter later -w fields | field Revision)" = $((last + 1)) ] ||
            fail "$1: the first write to $KEYSPACE does not get revision $((last + 1))"
        lease=$(ctl get leased/1/a -w fields | field Lease)
        ctl lease revoke "$(printf %x "$lease")" >/dev/null
        [ "$(ctl get leased/1/ --prefix --keys-only)" = leased/1/detached ] ||
            fail "$1: revoking a lease in $KEYSPACE does not delete exactly its keys"
        dump_present >"$WORK/written.$KEYSPACE"
    done
}

check_fixture() { # check_fixture DIRECTORY
    local expected=$1/expected keyspace
    rm -rf "$ROOT" "$WORK/opened" "$WORK/reopened"
    mkdir "$ROOT"
    tar -C "$ROOT" --no-same-owner -xJf "$1/root.tar.xz"

    start_fixture "$1/flags"
    dump "$WORK/opened"
    diff -ru "$expected" "$WORK/opened" || fail "$1 opens with other contents"
    write_to_fixture "$expected"
    stop_server

    start_fixture "$1/flags"
    dump "$WORK/reopened" "$expected"
    for keyspace in "${KEYSPACES[@]}"; do
        diff -u "$expected/$keyspace.history" "$WORK/reopened/$keyspace.history" ||
            fail "$1 has another history after writes and a restart"
        diff -u "$WORK/written.$keyspace" "$WORK/reopened/$keyspace.present" ||
            fail "$1 has other contents after writes and a restart"
    done
    stop_server
    echo "$1: opens as recorded"
}

check_data() {
    local fixture
    for fixture in "$FIXTURES"/*; do
        check_fixture "$fixture"
    done
}
