#!/usr/bin/env bash
# Builds the guest's disk, kernel and initramfs from Debian 12's packages. Needs root.
#   root.sh MIRROR FOLDER
set -euo pipefail
umask 022
MIRROR=$1 OUT=$2 ROOT=$2/root
export LC_ALL=C DEBIAN_FRONTEND=noninteractive TMPDIR=/tmp PATH=$PATH:/usr/sbin:/sbin

PACKAGES=(systemd systemd-sysv udev dbus kmod iproute2 procps sudo curl jq openssl containerd runc
    containernetworking-plugins iptables etcd-client initramfs-tools linux-image-cloud-amd64)

install_system() {
    local proxy=
    eval "$(apt-config shell proxy Acquire::http::Proxy)"
    [ -z "$proxy" ] || export http_proxy=$proxy
    mkdir -p "$ROOT"/etc/{dpkg/dpkg.cfg.d,initramfs-tools/conf.d}
    echo force-unsafe-io >"$ROOT/etc/dpkg/dpkg.cfg.d/guest"
    printf '%s\n' MODULES=list COMPRESS=gzip COMPRESSLEVEL=1 RESUME=none FSTYPE=ext4 >"$ROOT/etc/initramfs-tools/conf.d/guest"
    printf '%s\n' virtio_pci virtio_blk virtio_console virtio_rng ext4 >"$ROOT/etc/initramfs-tools/modules"
    debootstrap --variant=minbase --arch=amd64 bookworm "$ROOT" "$MIRROR"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$ROOT/usr/sbin/policy-rc.d" # starts no service
    chroot "$ROOT" apt-get update
    chroot "$ROOT" apt-get install -y --no-install-recommends "${PACKAGES[@]}"
    chroot "$ROOT" apt-get clean
    chroot "$ROOT" apt-get install -y --no-install-recommends --download-only etcd-server
    mkdir "$ROOT/opt/etcd-server"
    mv "$ROOT"/var/cache/apt/archives/*.deb "$ROOT/opt/etcd-server"
    # Without the package lists, apt starts quickly.
    rm -rf "$ROOT"/{usr/sbin/policy-rc.d,etc/apt/sources.list,var/lib/apt/lists/*,var/cache/apt/*.bin}
}

configure_system() {
    echo guest >"$ROOT/etc/hostname"
    echo '127.0.0.1 localhost guest' >"$ROOT/etc/hosts"
    : >"$ROOT/etc/resolv.conf"
    install tests/lib/guest/agent.sh "$ROOT/usr/local/sbin/guest-agent"
    cat >"$ROOT/etc/systemd/system/guest-agent.service" <<'UNIT'
[Service]
ExecStart=/usr/local/sbin/guest-agent
Environment=HOME=/root DEBIAN_FRONTEND=noninteractive
WorkingDirectory=/root
OOMPolicy=continue

[Install]
WantedBy=multi-user.target
UNIT
    mkdir "$ROOT/etc/systemd/system.conf.d"
    printf '%s\n' '[Manager]' Default{TimeoutStart,TimeoutStop,DeviceTimeout}Sec=900 >"$ROOT/etc/systemd/system.conf.d/slow.conf"
    chroot "$ROOT" systemctl enable guest-agent
    chroot "$ROOT" systemctl disable containerd
    chroot "$ROOT" systemctl mask getty.target timers.target e2scrub_reap systemd-logind systemd-udev-trigger
}

install_system
configure_system
mv "$ROOT"/boot/vmlinuz-* "$OUT/kernel"
mv "$ROOT"/boot/initrd.img-* "$OUT/initramfs"
mke2fs -q -t ext4 -d "$ROOT" "$OUT/disk" 12G
rm -rf --one-file-system "$ROOT"
