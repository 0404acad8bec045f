#!/usr/bin/env bash
# Part of the suite `arm64`: boots Debian's kernel with 16 KiB pages on a Cortex-A76, the page size and
# the core of a Raspberry Pi 5. The guest has no network device. Its root is the container image with
# busybox and the benchmark, and init.sh has its checks.
#   pages.sh IMAGE_FOLDER BENCHMARK
set -euo pipefail
source tests/suites/lib.sh
bash tests/suites/arm64/debian.sh

DEBIAN=$PEERS_DIR/arm64/guest ROOT=$WORK/root
MODULES=(virtio_blk crc16 crc32c_generic mbcache jbd2 ext4) # each after those that it needs

cp -a "$1" "$ROOT"
install "$2" "$ROOT/usr/local/bin"
install -D "$(find "$DEBIAN" -path '*/bin/busybox')" "$ROOT/bin/busybox"
ln -s busybox "$ROOT/bin/sh"
install tests/suites/arm64/init.sh "$ROOT/init"
mkdir "$ROOT/modules"
for i in "${!MODULES[@]}"; do
    # A module that is not found is built into the kernel.
    module=$(find "$DEBIAN" -name "${MODULES[i]}.ko.xz")
    [ -z "$module" ] || xz -dc "$module" >"$ROOT/modules/$i.ko"
done
(cd "$ROOT" && find . | qemu-aarch64 bin/busybox cpio -o -H newc -R 0:0) >"$WORK/initramfs"
truncate -s 3G "$WORK/disk"
PATH=$PATH:/usr/sbin:/sbin mkfs.ext4 -q "$WORK/disk"

FAILURE_LOG=$WORK/console
qemu-system-aarch64 -machine virt -accel tcg -cpu cortex-a76 -smp 2 -m 2048 \
    -nodefaults -nic none -display none -no-reboot -serial "file:$FAILURE_LOG" \
    -kernel "$DEBIAN"/boot/vmlinuz-* -initrd "$WORK/initramfs" \
    -append 'console=ttyAMA0 quiet panic=-1 mitigations=off' \
    -drive "file=$WORK/disk,format=raw,if=virtio" &
timeout 1200 tail --pid=$! -f /dev/null || fail "the guest does not end"
grep -q '^passed: everything' "$FAILURE_LOG" || fail "the checks in the guest"
grep '^passed: ' "$FAILURE_LOG" | tr -d '\r'
