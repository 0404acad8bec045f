#!/usr/bin/env bash
# The architecture of the packages, and the tools for it. Sourced by build.sh.
#
# A build for another PACKAGE_ARCH than this machine's uses Debian's cross compiler, which also compiles the
# C code of aws-lc, mimalloc and liburing. qemu runs the programs to get their man pages. RUSTC names another
# compiler, as it does for cargo.

choose_target() { # sets ARCH, DEB_ARCH, TARGET, LINKER and CROSS, the prefix of the cross tools
    ARCH=${PACKAGE_ARCH:-$(uname -m)}
    # shellcheck disable=SC2034 # DEB_ARCH is read by build.sh
    case $ARCH in
        x86_64) DEB_ARCH=amd64 MACHINE=X86-64 ;;
        aarch64) DEB_ARCH=arm64 MACHINE=AArch64 ;;
        *) die "there are no packages for '$ARCH'; set PACKAGE_ARCH to x86_64 or aarch64" ;;
    esac
    TARGET=$ARCH-unknown-linux-gnu LINKER=cc CROSS=
    [ "$ARCH" != "$(uname -m)" ] || return 0
    CROSS=$ARCH-linux-gnu-
    LINKER=${CROSS}gcc
    if ! hash "$LINKER" "qemu-$ARCH" 2>/dev/null || [ ! -e "/usr/${CROSS%-}/include/stdio.h" ]; then
        die "the tools for $ARCH are missing: sudo apt-get install gcc-${ARCH/_/-}-linux-gnu" \
            "libc6-dev-$DEB_ARCH-cross qemu-user"
    fi
    [ -n "${BIN_DIR:-}" ] || [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$TARGET")" ] ||
        die "Rust's library for $ARCH is missing: rustup target add $TARGET"
    export "CARGO_TARGET_${ARCH^^}_UNKNOWN_LINUX_GNU_LINKER=$LINKER"
}

check_machine() { # check_machine FILE
    local machine
    machine=$(readelf --file-header "$1" | sed -n 's/^ *Machine: *//p')
    [[ $machine == *"$MACHINE" ]] || die "$1 is built for '$machine', not for $ARCH; set PACKAGE_ARCH"
}

run() { # run PROGRAM ARGUMENT...: a program of BIN_DIR
    if [ -n "$CROSS" ]; then
        "qemu-$ARCH" -L "/usr/${CROSS%-}" "$BIN_DIR/$1" "${@:2}"
    else
        "$BIN_DIR/$1" "${@:2}"
    fi
}
