#!/usr/bin/env bash
# The image under containerd, with a memory limit. These steps run in the guest.

IMAGE=$(tar -xOf ringbolt-*.oci.tar manifest.json | jq -r '.[0].RepoTags[0]')
LIMIT_BYTES=$((128 << 20))
S3_URL=http://127.0.0.1:9000
# The tool has these credentials, and no address but the mock's.
S3_FLAGS=(--net-host --env={AWS_ACCESS_KEY_ID,AWS_SECRET_ACCESS_KEY}'=test' --env={AWS_ENDPOINT_URL,AWS_METADATA_ENDPOINT}"=$S3_URL")
export ETCDCTL_DIAL_TIMEOUT=120s ETCDCTL_KEEPALIVE_TIME=600s

ctl() { etcdctl --command-timeout=120s "$@"; }

answer() { # answer ARGUMENT...: the output of a call that changes nothing, repeated if it times out
    until ctl "$@"; do sleep 3; done
}

value_of() { answer get --print-value-only "$1"; }

revision() { answer get none -w json | jq .header.revision; }

# verified_revision URL [ctr's flags]: the newest revision that the image's tool restores from that backup
verified_revision() {
    ctr run --rm "${@:2}" "$IMAGE" verify ringbolt-admin backup verify --from="$1" | awk 'NR == 2 { print $5 }'
}

import_image() {
    cp containerd.toml /etc/containerd/config.toml
    systemctl start containerd
    await ctr version
    ctr images import ringbolt-*.oci.tar
}

start_container() { # with the image and the command of the manual's `podman run`
    local command
    read -ra command < <(manual_block install.md 'The container image' |
        sed -n 's|^podman run .* localhost/|localhost/|p')
    mkdir -p volume
    # Unlike podman and a kubelet, ctr mounts no control group, from which the server reads its limit.
    ctr run --detach --net-host --seccomp --memory-limit=$LIMIT_BYTES --cgroup=/limited --log-uri=file:///root/limited.log \
        --mount=type=cgroup,src=cgroup,dst=/sys/fs/cgroup,options=ro \
        --mount=type=bind,src=/root/volume,dst=/var/lib/etcd,options=rbind:rw "${command[0]}" limited "${command[@]:1}"
    await ctl get none
}

has_stopped() { ctr tasks list | grep '^limited .*STOPPED'; }

stop_container() { # stop_container SIGNAL: the kernel must not have killed it before
    same "the memory limit" $LIMIT_BYTES "$(</sys/fs/cgroup/limited/memory.max)"
    same "the kernel's kills" 'oom_kill 0' "$(grep -w oom_kill /sys/fs/cgroup/limited/memory.events)"
    ctr tasks kill --signal="$1" limited
    await has_stopped
    ctr containers delete limited
}

back_up_to_s3() {
    local verified
    start_container
    await ctl put greeting hello
    systemd-run --unit=s3 client s3mock -port "${S3_URL##*:}" -noted /run/s3
    await curl -s $S3_URL/none
    ctr run --rm "${S3_FLAGS[@]}" "$IMAGE" backup ringbolt-admin backup run --once --endpoints=127.0.0.1:2379 --to=s3://backups/store
    verified=$(verified_revision s3://backups/store "${S3_FLAGS[@]}")
    same "the backup's revision" "$(revision)" "$verified"
    systemctl stop s3
}

imported_keys() { ctl get import/ --prefix --keys-only --limit=1 -w json | jq '.count // 0'; }

expect_nospace() {
    ! ctl put one more 2>refusal || fail "a full store takes a write"
    grep 'database space exceeded' refusal || fail "$(<refusal)"
    ctl alarm list | grep NOSPACE
}

fill_the_memory_limit() {
    ! client import -endpoint 127.0.0.1:2379 -rounds 20000 -size 10000 || fail "200 MB fit into the limit"
    expect_nospace
    imported_keys >count
    [ "$(<count)" -ge 3000 ] || fail "only $(<count) values of 10 KB fit"
}

restart_when_full() {
    stop_container KILL
    start_container
    same "the number of keys" "$(<count)" "$(imported_keys)"
    expect_nospace
}

clear_nospace() {
    local steps
    await ctl del import/ --prefix
    steps=$(manual_block troubleshooting.md 'Clearing NOSPACE')
    # The later flag counts, so a timeout of the manual's stays.
    steps=${steps//etcdctl/ctl}
    eval "${steps/REVISION/$(revision)}"
    await ctl put one more
    same "the key greeting" hello "$(value_of greeting)"
    stop_container TERM
}
