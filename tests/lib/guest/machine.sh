#!/usr/bin/env bash
# A Debian 12 guest under qemu, which reaches no network of the host. Sourced after lib.sh.
# The functions act on the guest whose files are in $GUEST. Each suite process has its own.
# The guest's containerd is not started, and Debian's etcd-server waits in /opt/etcd-server.

GUEST=${GUEST:-$WORK/guest}
GUEST_MEMORY_MIB=${GUEST_MEMORY_MIB:-2048}
GUEST_PATIENCE=${GUEST_PATIENCE:-1200} # seconds for one step, on a very busy host
GUEST_CLOCK_LAG=1                      # how many times slower than the host's its clock may run
GUEST_ROOT=${GUEST_ROOT:-$PEERS_DIR/guest-$(cat tests/lib/guest/{root,agent}.sh | sha256sum | cut -c 1-12)}

debian_mirror() {
    # shellcheck disable=SC2016 # a field of apt's
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sed -n 1p
}

build_guest_root() { # unless it is cached
    local lock mirror
    [ "$(uname -m)" = x86_64 ] || skip "the guest runs this machine's programs, and is an x86-64"
    need qemu-system-x86_64
    mkdir -p "$PEERS_DIR"
    exec {lock}>"$PEERS_DIR/guest.lock"
    flock "$lock"
    if [ ! -d "$GUEST_ROOT" ]; then
        need debootstrap mkfs.ext4 unshare
        unshare --mount true 2>/dev/null || skip "only root can build the guest's disk"
        mirror=$(debian_mirror) || true
        [ -n "$mirror" ] || skip "apt knows no Debian mirror: on Debian, run apt-get update"
        rm -rf --one-file-system "$GUEST_ROOT.part"
        # The namespace ends debootstrap's mounts, even if it is killed.
        unshare --mount bash tests/lib/guest/root.sh "$mirror" "$GUEST_ROOT.part" >"$WORK/root.log" 2>&1 ||
            fail "building the guest: $(tail "$WORK/root.log")"
        mv "$GUEST_ROOT.part" "$GUEST_ROOT"
    fi
    exec {lock}>&-
}

# boot_guest [QEMU_FLAG...]: returns before multi-user.target. The changes to the disk, which is
# GUEST_DISK if that is set, end with qemu, unless GUEST_OVERLAY is off.
# shellcheck disable=SC2120 # most callers have no flags
boot_guest() {
    local unused=({dev-{hugepages,mqueue},sys-kernel-{debug,tracing,config},sys-fs-fuse-connections}.mount
        {modprobe@,systemd-{update-utmp{,-runlevel},random-seed,remount-fs,modules-load}}.service)
    build_guest_root
    mkdir -p "$GUEST"
    rm -f "$GUEST"/agent.{in,out}
    mkfifo "$GUEST"/agent.{in,out}
    truncate -s 4G "$GUEST/files"
    qemu-system-x86_64 -accel tcg -cpu Nehalem -smp 1 -m "$GUEST_MEMORY_MIB" -nodefaults -nic none -display none \
        -kernel "$GUEST_ROOT/kernel" -initrd "$GUEST_ROOT/initramfs" -serial "file:$GUEST/console" \
        -append "root=/dev/vda rw console=ttyS0 quiet fsck.mode=skip mitigations=off nokaslr norandmaps nowatchdog
            no_timer_check cryptomgr.notests init_on_alloc=0 systemd.service_watchdogs=no ${unused[*]/#/systemd.mask=}
            ${GUEST_BOOT_FLAGS:-}" \
        -drive "file=${GUEST_DISK:-$GUEST_ROOT/disk},format=raw,if=virtio,snapshot=${GUEST_OVERLAY:-on},cache=unsafe" \
        -drive "file=$GUEST/files,format=raw,if=virtio,readonly=on" -device virtio-rng-pci \
        -chardev "pipe,id=agent,path=$GUEST/agent" -device virtio-serial-pci -device virtserialport,chardev=agent \
        "$@" </dev/null >"$GUEST/qemu.log" 2>&1 &
    echo $! >"$GUEST/pid"
    in_guest true
}

# in_guest [SCRIPT]: runs it, or else the standard input, as root in /root with bash -euo pipefail.
# Returns its exit status, and passes on both outputs, which must be text, when it has ended.
in_guest() {
    local script=${1-$(cat)} until status output errors
    {
        flock 3
        printf '%s\0' "$GUEST_PATIENCE" "$script" >&3
        until=$((SECONDS + GUEST_PATIENCE * GUEST_CLOCK_LAG + 120))
        until read -r -t 0; do
            if ! kill -0 "$(<"$GUEST/pid")" 2>/dev/null || [ $SECONDS -ge $until ]; then
                fail "the guest does not answer: $(tail "$GUEST"/{qemu.log,console})"
            fi
            sleep 0.3
        done
        local next=(read -r -d '' -t "$GUEST_PATIENCE") IFS=
        { "${next[@]}" status && "${next[@]}" output && "${next[@]}" errors; } || fail "the guest's response is cut short"
    } 3<>"$GUEST/agent.in" <>"$GUEST/agent.out"
    [ -z "$output" ] || printf '%s\n' "$output"
    [ -z "$errors" ] || printf '%s\n' "$errors" >&2
    return "$status"
}

await_guest() { # await_guest WHAT SCRIPT: until the script succeeds
    local until=$((SECONDS + GUEST_PATIENCE))
    until in_guest "$2" >"$GUEST/awaited" 2>&1; do
        [ $SECONDS -lt $until ] || fail "waited in vain for $1: $(tail "$GUEST/awaited")"
        sleep 3
    done
}

send_to_guest() { # send_to_guest FOLDER PATH...: copies files and folders into the guest's FOLDER
    local path members=()
    for path in "${@:2}"; do members+=(-C "$(realpath "$(dirname "$path")")" "$(basename "$path")"); done
    tar -c --dereference --owner=0 --group=0 "${members[@]}" 1<>"$GUEST/files"
    in_guest "mkdir -p ${1@Q}; blockdev --flushbufs /dev/vdb; tar -xm -b 2048 -f /dev/vdb -C ${1@Q}"
}

reboot_guest() {
    local before
    before=$(wc -c <"$GUEST/console")
    # The agent ends with the shutdown, so this request has no response.
    printf '%s\0' "$GUEST_PATIENCE" 'systemctl --no-block start reboot.target --job-mode=replace-irreversibly
        exec sleep infinity' 1<>"$GUEST/agent.in"
    wait_for "$GUEST_PATIENCE" "the guest's shutdown" has_restarted "$before"
    in_guest true
}

has_restarted() { sleep 1 && tail -c "+$(($1 + 1))" "$GUEST/console" | grep -a 'reboot: Restarting system'; }

stop_guest() {
    kill -9 "$(<"$GUEST/pid")"
    wait "$(<"$GUEST/pid")" 2>/dev/null || true
}
