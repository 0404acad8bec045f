#!/usr/bin/env bash
# The promise about data: every fixture opens with the recorded contents, takes writes, and keeps
# both over a restart. Sourced by the suite `compat`, after fixture.sh and others.sh.

# shellcheck disable=SC2153 # KEYSPACES is set in fixture.sh
write_to_fixture() { # write_to_fixture EXPECTED: revisions go on, and a recorded lease owns its keys
    local KEYSPACE last lease
    mkdir -p "$WORK/written"
    for KEYSPACE in "${KEYSPACES[@]}"; do
        last=$(sed -n 's/^"revision"://p' "$1/$KEYSPACE.present")
        [ "$(ctl put counter later -w fields | field Revision)" = $((last + 1)) ] ||
            fail "$1: the first write to $KEYSPACE does not get revision $((last + 1))"
        lease=$(ctl get leased/1/a -w fields | field Lease)
        ctl lease revoke "$(printf %x "$lease")" >/dev/null
        [ "$(ctl get leased/1/ --prefix --keys-only)" = leased/1/detached ] ||
            fail "$1: revoking a lease in $KEYSPACE does not delete exactly its keys"
        dump_present >"$WORK/written/$KEYSPACE.present"
    done
}

check_fixture() { # check_fixture DIRECTORY: it is freshly unpacked
    local expected=$1/expected keyspace
    rm -rf "$WORK/opened" "$WORK/reopened"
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
        diff -u "$WORK/written/$keyspace.present" "$WORK/reopened/$keyspace.present" ||
            fail "$1 has other contents after writes and a restart"
    done
    stop_server
    [ "$(cat "$ROOT/data/member/ringbolt")" = 'ringbolt data 8' ] || fail "$1 is not marked with the layout that was written"
    echo "$1: opens as recorded"
}

# --force-new-cluster fences the revisions, which ends the history. Ids, keys and leases stay.
check_member() { # check_member DIRECTORY: it is freshly unpacked
    local KEYSPACE recorded
    start_fixture "$1/flags"
    mkdir -p "$WORK/forced"
    for KEYSPACE in "${KEYSPACES[@]}"; do
        recorded=$1/expected/$KEYSPACE.present
        dump_present >"$WORK/forced/$KEYSPACE.present"
        diff -u -I '^"revision":' "$recorded" "$WORK/forced/$KEYSPACE.present" || fail "$1 opens with other contents"
        [ "$(revision)" -gt "$(sed -n 's/^"revision"://p' "$recorded")" ] || fail "$1: $KEYSPACE is not fenced"
    done
    write_to_fixture "$WORK/forced"
    stop_server

    start_fixture "$1/flags"
    for KEYSPACE in "${KEYSPACES[@]}"; do
        dump_present | diff -u "$WORK/written/$KEYSPACE.present" - || fail "$1 has other contents after writes and a restart"
    done
    stop_server
    echo "$1: opens as a cluster of one"
}

tree_digest() { find "$ROOT" -printf '%p %C@\n' -type f -exec cksum {} + | sort; }

# The next check can use the same copy, which matters because some fixtures unpack to 100 MB or more.
check_offline_save() { # check_offline_save DIRECTORY: the snapshot is whole, and no file is changed or migrated
    local before wal recorded=$1/expected/default
    mapfile -t wal < <(sed -n "s|^--wal-dir={root}|--wal-dir=$ROOT|p" "$1/flags")
    before=$(tree_digest)
    "$BIN" snapshot save --data-dir="$ROOT/data" "${wal[@]}" "$WORK/saved.db" >/dev/null || fail "$1 cannot be saved"
    [ "$(tree_digest)" = "$before" ] || fail "$1 is changed by a save"
    rm -rf "$WORK/saved"
    "$BIN" snapshot restore "$WORK/saved.db" --data-dir="$WORK/saved" --bump-revision=0 >"$WORK/restored"
    grep -qx "revision *$(sed -n 's/^"revision"://p' "$recorded.present")" "$WORK/restored" ||
        fail "$1 is saved at another revision"
    grep -qx "keys *$(sed -n 's/^"count"://p' "$recorded.present")" "$WORK/restored" || fail "$1 is saved with other keys"
    ! grep -qs '^"hash":' "$recorded.history" ||
        grep -qx "hashkv *$(sed -n 's/^"hash"://p' "$recorded.history")" "$WORK/restored" ||
        fail "$1 is saved with another history"
}

check_return() { # check_return DIRECTORY: a mixed member still goes back to etcd, and only that way
    unpack_fixture "$1"
    ! "$BIN" convert --undo --data-dir="$ROOT/data" 2>"$WORK/refusal" || fail "$1 can be undone"
    grep -q 'use --to-etcd' "$WORK/refusal" || fail "$1 has forgotten that it ran beside etcd"
    "$BIN" convert --to-etcd --data-dir="$ROOT/data" >/dev/null || fail "$1 does not go back to etcd"
    echo "$1: goes back to etcd"
}

check_undo() { # check_undo DIRECTORY: after this server has run, the files that etcd left still come back
    local KEYSPACE=default
    "$BIN" convert --undo --accept-loss --data-dir="$ROOT/data" >/dev/null || fail "$1 cannot be undone"
    BIN=$PEERS_DIR/bin/etcd start_fixture "$1/flags"
    [ "$(ctl get "" --prefix | xargs)" = "converted from etcd" ] || fail "$1: etcd has other keys than it left"
    kill_server
    echo "$1: its conversion can be undone"
}

start_all_members() { # start_all_members DIRECTORY
    start_other 1
    start_other 2
    start_fixture "$1/flags"
    wait_for 60 "member 1" ready_line "$WORK/other1/log"
    wait_for 60 "member 2" ready_line "$WORK/other2/log"
}

expect_on_all_members() { # expect_on_all_members HISTORY PRESENT: two directories of dumps
    local home keyspace
    for home in "$ROOT" "$WORK"/other{1,2}; do
        ROOT=$home dump "$WORK/served" "$1"
        for keyspace in "${KEYSPACES[@]}"; do
            diff -u "$1/$keyspace.history" "$WORK/served/$keyspace.history" || fail "$1: ${home##*/} has another history"
            diff -u -I '^"MemberID"' "$2/$keyspace.present" "$WORK/served/$keyspace.present" ||
                fail "$1: ${home##*/} has other contents"
        done
    done
}

has_history_id() { curl -fsS --unix-socket "$ROOT/sock" http://localhost/metrics | grep '^ringbolt_history_info'; }

check_cluster() { # check_cluster DIRECTORY: all three members are opened together
    local expected=$1/expected PEER_URLS
    # shellcheck disable=SC2034 # read by peer_url
    mapfile -t PEER_URLS <"$1/peer-urls"
    unpack_fixture "$1"
    check_offline_save "$1"
    mv "$ROOT"/other{1,2} "$WORK"
    start_all_members "$1"
    expect_on_all_members "$expected" "$expected"
    wait_for 60 "a history id, which release 0.1.0 lacked" has_history_id
    write_to_fixture "$expected"
    kill_server
    kill_others

    start_all_members "$1"
    expect_on_all_members "$expected" "$WORK/written"
    kill_server
    kill_others
    rm -r "$WORK"/other{1,2}
    echo "$1: opens as a cluster of three"
}

# In a further keyspace a new member starts as a learner, and counts for the quorum only later.
lists_voters() { [ "$(ctl member list | grep -c ', started, .*, false$')" = "$1" ]; } # lists_voters COUNT

check_growth() { # check_growth DIRECTORY: two members join, and each serves the recorded history
    local expected=$1/expected KEYSPACE=default members other
    unpack_fixture "$1"
    start_fixture "$1/flags"
    ctl member update "$(ctl member list | cut -d, -f1)" --peer-urls="$(peer_url 0)" >/dev/null
    members=fixture=$(peer_url 0)
    for other in 1 2; do
        # As in etcd, a change is refused until the members have been connected for a while.
        wait_for 60 "member $other to be added" ctl member add "other$other" --peer-urls="$(peer_url $other)"
        members+=,other$other=$(peer_url $other)
        start_other $other --initial-cluster="$members" --initial-cluster-state=existing
        for KEYSPACE in second default; do
            wait_for 60 "member $other in the keyspace $KEYSPACE" lists_voters $((other + 1))
        done
    done
    stop_server
    for other in 1 2; do
        ROOT=$WORK/other$other dump "$WORK/joined" "$expected"
        for KEYSPACE in "${KEYSPACES[@]}"; do
            diff -u "$expected/$KEYSPACE.history" "$WORK/joined/$KEYSPACE.history" ||
                fail "$1: member $other has another history"
            diff -u <(sed '1,/== keys/d' "$expected/$KEYSPACE.present") <(sed '1,/== keys/d' "$WORK/joined/$KEYSPACE.present") ||
                fail "$1: member $other has other contents"
        done
    done
    ROOT=$WORK/other2 write_to_fixture "$expected"
    kill_others
    echo "$1: grows to three members"
}

check_data() { # the fixtures of one member
    local fixture
    for fixture in "$FIXTURES"/*; do
        [ ! -e "$fixture/peer-urls" ] || continue
        unpack_fixture "$fixture"
        check_offline_save "$fixture"
        if grep -qx -- --force-new-cluster "$fixture/flags"; then
            check_member "$fixture"
        else
            check_fixture "$fixture"
        fi
        [[ $fixture != *-mixed-* ]] || check_return "$fixture"
        [[ $fixture != *-converted-* ]] || check_undo "$fixture"
    done
}

check_clusters() { # the other fixtures, and growth
    local urls
    for urls in "$FIXTURES"/*/peer-urls; do check_cluster "${urls%/*}"; done
    check_growth "$FIXTURES/layout1-stopped"
}
