#!/usr/bin/env bash
# Scenarios of the suite `cluster`: the keyspaces of a process move as one. They live on two shards.
# shellcheck disable=SC2034 # FLAGS is read by members.sh

readyz() { curl -s --max-time 10 "$(client_url "$1")/readyz"; }

# shellcheck disable=SC2053 # it is a pattern
readyz_says() { [[ $(readyz "$1") == $2 ]]; } # readyz_says N PATTERN

await_readyz() { wait_for "$PATIENCE" "m$1's /readyz to say '$2'" readyz_says "$@"; }

# A learner without the keyspace is not promoted. A removed member is killed at once.
scenario_keyspace_members() {
    local id
    FLAGS=(--shards=2 --strict-reconfig-check=false "$SECOND_KEYSPACE")
    start_cluster 1
    KEYSPACE=second put 1 key second
    FLAGS=(--shards=2 --strict-reconfig-check=false)
    join_as_learner 2 1
    id=$(id_of 1 2)
    ! at 1 member promote "$id" 2>"$WORK/refusal" || fail "m2 was promoted without the keyspace"
    grep -q 'the learner does not run every keyspace' "$WORK/refusal" || fail "$(cat "$WORK/refusal")"
    expect_log 2 'keyspaces that this member lacks'

    stop_members 2
    FLAGS+=("$SECOND_KEYSPACE")
    restart 2
    wait_for "$PATIENCE" "m2 to be promoted" at 1 member promote "$id"
    KEYSPACE=second has_voters 1 "m1 m2" || fail "the keyspace has not followed the promotion"

    await_readyz 2 ok
    at 1 member remove "$(id_of 1 1)"
    kill -9 "${PIDS[1]}"
    KEYSPACE=second put 2 later second
    KEYSPACE=second expect_value 2 key second
}

# The keyspace's volume is missing on both members: first for a while, then for good.
scenario_keyspace_volume() {
    local n before
    FLAGS=(--shards=2 "$SECOND_KEYSPACE,data-dir=$WORK/volume/{n}")
    start_cluster 1 2
    KEYSPACE=second put 1 key second
    before=$(KEYSPACE=second answer 1 get key -w fields | field Revision)
    stop_members 1 2
    mv "$WORK/volume" "$WORK/unmounted"
    restart 1 2
    put 1 key default
    expect_log 1 'waiting for the files of a keyspace'
    await_readyz 1 '*keyspaces failed: keyspace second: its files are missing*'

    stop_members 1 2
    rm -rf "$WORK/volume"
    mv "$WORK/unmounted" "$WORK/volume"
    restart 1 2
    KEYSPACE=second expect_value 2 key second

    stop_members 1 2
    rm -r "$WORK/volume"
    restart 1 2
    for n in 1 2; do mkdir -p "$WORK/volume/$n" && touch "$WORK/volume/$n/accept-loss"; done
    await_readyz 1 ok
    KEYSPACE=second expect_value 1 key ""
    [ "$(KEYSPACE=second answer 1 get key -w fields | field Revision)" -gt "$before" ] ||
        fail "the revisions of the keyspace went back"
}
