#!/usr/bin/env bash
# A member whose disk hangs or fills. These mount file systems, so they need root.

mount_volume() { # mount_volume hang|fill: a file system for m1 that can fail
    mkdir "$WORK/m1"
    exec {VOLUME}> >(sh tests/suites/cluster/volume.sh "$WORK/m1" "$1" >"$WORK/volume")
    # A process cannot end while its write hangs, so the volume is thawed first.
    trap 'release_volume $? && : ; show_logs_and_clean_up' EXIT
    wait_for "$PATIENCE" "the volume" grep -q mounted "$WORK/volume"
}

break_volume() {
    echo >&"$VOLUME"
    wait_for "$PATIENCE" "the volume to fail" grep -q failed "$WORK/volume"
}

is_unmounted() { ! mountpoint -q "$WORK/m1/data" && ! mountpoint -q "$WORK/m1/device"; }

release_volume() { # release_volume STATUS: returns that status
    printf '\n\n' >&"$VOLUME"
    wait_for "$PATIENCE" "the volume to be unmounted" is_unmounted
    return "$1"
}

m1_shows_metric() { curl -fsS -m 5 "$(client_url 1)/metrics" | grep -E "^$1"; }

put_in_vain() { ! at 1 put "$1" value --command-timeout=300ms 2>/dev/null; }

# ext4 makes a write wait for its journal. That must not happen on the shard's thread.
scenario_hung_disk_alone() {
    mount_volume hang
    start_cluster 1
    put 1 key value
    sync -f "$WORK/m1/data"
    break_volume
    put_in_vain first || fail "a hung disk took a write"
    sync -f "$WORK/m1/data" &
    sleep 1
    put_in_vain second || fail "a hung disk took a write"
    at 1 get key --consistency=s --command-timeout=10s | grep -qx value || fail "the shard hangs"
    wait_for "$PATIENCE" "the stall to show" m1_shows_metric 'ringbolt_disk_stall_seconds [1-9]'
}

scenario_hung_leader() {
    local lease
    mount_volume hang
    start_cluster 1 2 3
    make_leader 1 1 2 3
    lease=$(at 2 lease grant 5 | cut -d' ' -f2)
    put 2 lock held --lease="$lease"
    "$ETCDCTL" --endpoints="$(client_url 2)" lease keep-alive "$lease" >/dev/null &
    break_volume
    put 2 key value
    expect_log 1 'handing over leadership: the disk hangs'
    await_leader 2 3
    sleep 10 # twice the lease's TTL
    expect_value 3 lock held
    fsfreeze --unfreeze "$WORK/m1/device"
    expect_same_contents 1 2 3
}

# The follower never applies `auth enable`, and its state has root's password hash.
scenario_hung_follower_and_auth() {
    mount_volume hang
    start_cluster 1 2 3
    make_leader 2 1 2 3
    at 2 user add root:secret
    at 2 user grant-role root root
    at 1 snapshot save "$WORK/before" >/dev/null 2>&1 || fail "a healthy follower is not saved"
    break_volume
    at 2 auth enable
    ! at 1 snapshot save "$WORK/after" 2>"$WORK/refusal" || fail "a stranger got the snapshot"
    grep -q 'is behind its leader' "$WORK/refusal" || fail "$(cat "$WORK/refusal")"
}

scenario_full_leader() {
    local i
    mount_volume fill
    start_cluster 1 2 3
    make_leader 1 1 2 3
    break_volume
    for i in {1..100}; do
        head -c 500000 /dev/urandom | at 2 put "key$i" >/dev/null || fail "put $i was refused"
    done
    expect_log 1 'handing over leadership: the disk is full'
    m1_shows_metric 'ringbolt_disk_full 1$' || fail "no metric tells of the full disk"
    mount -o remount,size=4g "$WORK/m1/data"
    expect_same_contents 1 2 3
    wait_for "$PATIENCE" "the metric to clear" m1_shows_metric 'ringbolt_disk_full 0$'
}
