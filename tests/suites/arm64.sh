#!/usr/bin/env bash
# Builds the packages for arm64 on an x86-64 machine, and runs what they hold under qemu.
#   arm64.sh [PART...]   after the checks of the packages, only these parts:
#       compare          the suite `compare`, without the case that judges speed
#       crash            the suite `crash`
#       directories      a data directory goes back and forth between the architectures
#       pages            the image serves on a kernel with 16 KiB pages, with both io engines
#   ARM64_BIN_DIR        folder with the four programs for arm64 (default: a release build)
set -euo pipefail
source tests/suites/lib.sh
[ "$(uname -m)" = x86_64 ] || skip "it needs an x86-64 machine; on arm64, the other suites run natively"
need aarch64-linux-gnu-gcc qemu-aarch64 qemu-system-aarch64 dpkg-deb readelf mkfs.ext4 jq xz
peers etcd
source tests/lib/glibc.sh
source tests/suites/arm64/packages.sh

PARTS=("$@")
[ $# -gt 0 ] || PARTS=(compare crash directories pages)
for part in "${PARTS[@]}"; do
    [[ $part =~ ^(compare|crash|directories|pages)$ ]] || fail "there is no part $part; see the head of $0"
done

build_packages
check_packages
echo "the packages are for arm64, and their programs run"

EMULATED=$WORK/emulated
cat >"$EMULATED" <<SCRIPT
#!/bin/sh
exec ${QEMU_USER[*]} -L $CROSS_LIBRARIES ${TARBALL@Q}/bin/ringbolt "\$@"
SCRIPT
chmod +x "$EMULATED"

export CLIENT_PORT
for part in "${PARTS[@]}"; do
    echo "== $part"
    case $part in
        # qemu-user has no io_uring, which is what CONFINED tells a suite.
        compare) OURS=$EMULATED CONFINED=yes bash tests/suites/compare.sh ;;
        crash) OURS=$EMULATED CONFINED=yes bash tests/suites/crash.sh 10 ;;
        directories) bash tests/suites/arm64/directories.sh "$EMULATED" ;;
        pages) bash tests/suites/arm64/pages.sh "$IMAGE" "$TARBALL/bin/ringbolt-bench" ;;
    esac
done
