#!/usr/bin/env bash
# Builds, unpacks and checks the packages for arm64. Sourced by the suite `arm64`.

source tests/suites/package/etcd-tools.sh

OUT=$WORK/out
TARBALL=$WORK/tarball DEB=$WORK/deb IMAGE=$WORK/image # their files
CROSS_LIBRARIES=/usr/aarch64-linux-gnu
# ARMv8.0, so that a program ends if it takes a later instruction for granted.
QEMU_USER=(qemu-aarch64 -cpu cortex-a53)

build_packages() (
    if [ -z "${ARM64_BIN_DIR:-}" ] &&
        [ ! -d "$("${RUSTC:-rustc}" --print target-libdir --target aarch64-unknown-linux-gnu)" ]; then
        rustup target add aarch64-unknown-linux-gnu ||
            skip "Rust's library for arm64 is missing; install it, or set ARM64_BIN_DIR"
    fi
    # In a directory of its own, this long build holds no lock that another suite waits for.
    PACKAGE_ARCH=aarch64 CARGO_TARGET_DIR=$PWD/target/arm64 BIN_DIR=${ARM64_BIN_DIR:-} OUT_DIR=$OUT \
        MAINTAINER_EMAIL=suite@example.org GZIP_LEVEL=1 ./x package
)

from_image() { tar -xOf "$OUT"/*-aarch64.oci.tar "$1"; } # from_image FILE

unpack_packages() {
    (cd "$OUT" && sha256sum --check --quiet SHA256SUMS)
    mkdir "$TARBALL" "$IMAGE"
    tar -C "$TARBALL" --strip-components=1 -xf "$OUT"/*-aarch64.tar.gz
    dpkg-deb --extract "$OUT"/*_arm64.deb "$DEB"
    from_image "$(from_image manifest.json | jq -r '.[0].Layers[0]')" | tar -C "$IMAGE" -xz
}

check_runs() { # check_runs LIBRARY_ROOT PROGRAM...: qemu refuses the programs of other architectures
    local program
    for program in "${@:2}"; do
        [[ $("${QEMU_USER[@]}" -L "$1" "$program" --version) == "${program##*/} "* ]] || fail "$program does not run"
    done
}

check_etcd_tools() {
    local tool
    need go
    check_tool_files "$IMAGE"
    check_tool_licences "$IMAGE"
    for tool in etcdctl etcdutl; do check_tool_version $tool "${QEMU_USER[@]}" "$IMAGE/usr/local/bin/$tool"; done
}

check_static_server() {
    if [ -n "${ARM64_BIN_DIR:-}" ] && ! compgen -G "$OUT/*-static.tar.gz" >/dev/null; then
        not_checked "the static server, which ARM64_BIN_DIR lacks"
        return
    fi
    mkdir "$WORK/static"
    tar -C "$WORK/static" --strip-components=1 -xf "$OUT"/*-aarch64-static.tar.gz
    check_runs "$WORK/static" "$WORK/static/bin/ringbolt" # qemu finds no library there
}

check_packages() {
    local labels alignments
    unpack_packages
    labels=$(
        dpkg-deb --field "$OUT"/*.deb Architecture
        from_image index.json | jq -r '.manifests[].platform.architecture'
        from_image "$(from_image manifest.json | jq -r '.[0].Config')" | jq -r .architecture
    )
    [ "$(xargs <<<"$labels")" = "arm64 arm64 arm64" ] || fail "the .deb and the image are labelled $labels"
    check_runs $CROSS_LIBRARIES {"$TARBALL","$DEB/usr"}/bin/ringbolt{,-admin,-bench,-tuning}
    check_runs "$IMAGE" "$IMAGE"/usr/local/bin/ringbolt{,-admin}
    check_static_server
    check_etcd_tools
    check_glibc "$TARBALL"/bin/*
    alignments=$(readelf --program-headers --wide "$TARBALL"/bin/* | awk '$1 == "LOAD" { print $NF }' | sort -u)
    [ "$alignments" = 0x10000 ] || fail "segments are aligned to $alignments, not to pages of 64 KiB"
}
