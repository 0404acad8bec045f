#!/usr/bin/env bash
# Unpacks Debian's arm64 kernel with 16 KiB pages and a static busybox into $PEERS_DIR/arm64/guest,
# and keeps them there. apt uses this machine's sources, but lists and caches of its own. Nothing is
# installed, and dpkg's architectures stay as they are. Exit 77 where the sources lack a package.
set -euo pipefail
source tests/suites/lib.sh

private_apt() { # private_apt get|cache ARGUMENT...
    "apt-$1" -o "Dir::State::Lists=$WORK/lists" -o "Dir::Cache=$WORK/cache" -o Debug::NoLocking=true \
        -o APT::Architectures::=arm64 -o "APT::Sandbox::User=$(id -un)" "${@:2}"
}

FOLDER=$PEERS_DIR/arm64/guest PART=$PEERS_DIR/arm64/guest.part
[ ! -d "$FOLDER" ] || exit 0
is_installed apt-get || skip "Debian's packages for arm64 are fetched with apt-get, which is missing"
rm -rf "$PART"
mkdir -p "$PART" "$WORK/lists/partial" "$WORK/cache/archives/partial"
# A source of another vendor may fail; a package that is missing for that reason is reported below.
private_apt get -qq update || true

kernel=$(private_apt cache search --names-only '^linux-image-[0-9]+\.[0-9]+\..*-arm64-16k$' |
    cut -d ' ' -f 1 | sort -V | tail -n 1)
[ -n "$kernel" ] || skip "apt's sources have no linux-image-*-arm64-16k; those of Debian 12 do"
(cd "$WORK/cache/archives" && private_apt get -qq download "${kernel%:*}:arm64" busybox-static:arm64) ||
    skip "apt's sources do not give $kernel and busybox-static for arm64; those of Debian 12 do"
for package in "$WORK"/cache/archives/*.deb; do dpkg-deb --extract "$package" "$PART"; done
mv "$PART" "$FOLDER"
