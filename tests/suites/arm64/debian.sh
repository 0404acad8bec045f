#!/usr/bin/env bash
# Unpacks what the suite arm64 takes from Debian into $PEERS_DIR/arm64/NAME, and keeps it there.
#   debian.sh rust     rustc-web with its libraries for this machine and for arm64; the compiler is rust/rustc
#   debian.sh guest    the arm64 kernel with 16 KiB pages, and a static busybox
# apt uses this machine's sources, but lists and caches of its own. Nothing is installed, and dpkg's
# architectures stay as they are. Exit 77 where the sources lack a package.
set -euo pipefail
source tests/suites/lib.sh

private_apt() { # private_apt get|cache ARGUMENT...
    "apt-$1" -o "Dir::State::Lists=$WORK/lists" -o "Dir::Cache=$WORK/cache" -o Debug::NoLocking=true \
        -o APT::Architectures::=arm64 -o "APT::Sandbox::User=$(id -un)" "${@:2}"
}

download() { # download PACKAGE...: without their dependencies
    (cd "$WORK/cache/archives" && private_apt get -qq download "$@") ||
        skip "apt's sources do not give $*; those of Debian 12 do"
}

unpack() { # everything that was downloaded
    local package
    for package in "$WORK"/cache/archives/*.deb; do dpkg-deb --extract "$package" "$PART"; done
}

bring_rust() { # Debian's library for arm64 fits only Debian's compiler
    private_apt get -qq install --download-only --no-install-recommends rustc-web ||
        skip "Rust's library for arm64 is missing: rustup target add aarch64-unknown-linux-gnu"
    # The step above leaves out what is installed, but the compiler needs its own files in one tree.
    download rustc-web libstd-rust-web-dev libstd-rust-web-dev:arm64 \
        "$(private_apt cache depends libstd-rust-web-dev | sed -n 's/.*Depends: \(libstd-rust\)/\1/p')"
    unpack
    cat >"$PART/rustc" <<'SCRIPT'
#!/bin/sh
usr=${0%/*}/usr
LD_LIBRARY_PATH=$usr/lib/$(uname -m)-linux-gnu:$usr/lib exec "$usr/bin/rustc" --sysroot "$usr" "$@"
SCRIPT
    chmod +x "$PART/rustc"
}

bring_guest() {
    local kernel
    kernel=$(private_apt cache search --names-only '^linux-image-[0-9]+\.[0-9]+\..*-arm64-16k$' |
        cut -d ' ' -f 1 | sort -V | tail -n 1)
    [ -n "$kernel" ] || skip "apt's sources have no linux-image-*-arm64-16k; those of Debian 12 do"
    download "${kernel%:*}:arm64" busybox-static:arm64
    unpack
}

[[ $* == rust || $* == guest ]] || fail "usage: debian.sh rust|guest"
FOLDER=$PEERS_DIR/arm64/$1 PART=$PEERS_DIR/arm64/$1.part
[ ! -d "$FOLDER" ] || exit 0
is_installed apt-get || skip "Debian's packages for arm64 are fetched with apt-get, which is missing"
rm -rf "$PART"
mkdir -p "$PART" "$WORK/lists/partial" "$WORK/cache/archives/partial"
# A source of another vendor may fail; a package that is missing for that reason is reported below.
private_apt get -qq update || true
"bring_$1"
mv "$PART" "$FOLDER"
