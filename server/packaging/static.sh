#!/usr/bin/env bash
# The tarball with the static server. Sourced by build.sh.

static_twin() { # static_twin SERVER FOLDER: prints where link-twice.sh has put the static form of this server
    local log
    while IFS= read -r log; do
        if cmp -s "$1" "${log%.static.log}"; then echo "${log%.log}"; return; fi
    done < <(find "$2/" -name ringbolt.static.log)
}

find_static_server() { # sets STATIC_SERVER, or says why there is none and fails
    local why
    if [ -n "${STATIC_SERVER:-}" ]; then
        [ -f "$STATIC_SERVER" ] || die "STATIC_SERVER is '$STATIC_SERVER', which is no file"
    else
        STATIC_SERVER=$(static_twin "$BIN_DIR/ringbolt" "$BIN_DIR")
    fi
    if [ -z "$STATIC_SERVER" ]; then
        why="$BIN_DIR has no static server; unset BIN_DIR, or set STATIC_SERVER"
    elif [ ! -f "$STATIC_SERVER" ]; then
        head -n 5 "$STATIC_SERVER.log" >&2
        why="the static link has failed; install glibc's libc.a, touch server/src/main.rs, and run this again"
    elif [[ $(readelf --syms --wide "$STATIC_SERVER" | grep -c ' _nss_dns_gethostbyname4_r$') = 0 ]]; then
        why="$STATIC_SERVER has no resolver of its own; link it statically with glibc 2.34 or newer"
    elif ! knows_library_licences; then
        why="set LIBRARY_LICENSES to a folder with the licences of glibc and libgcc"
    else
        check_machine "$STATIC_SERVER"
        return 0
    fi
    leave_out "no static tarball is built; $why"
    return 1
}

stage_static_tarball() { # stage_static_tarball TARBALL_TREE TREE: the same, but without the dynamic programs
    local tree=$2 doc=$2/share/doc/ringbolt program libc libgcc
    cp -a "$1" "$tree"
    for program in "${PROGRAMS[@]:1}"; do
        find "$tree" \( -name "$program" -o -name "$program.*" -o -name "_$program" \) ! -path "$doc/*" -delete
    done
    rm "$tree/ringbolt-backup.service.in" # it runs ringbolt-admin
    "${CROSS}strip" --strip-debug -o "$tree/bin/ringbolt" "$STATIC_SERVER"
    chmod 0755 "$tree/bin/ringbolt"
    { libc=$(find_library libc.a) && libgcc=$(find_library libgcc_s.so.1); } ||
        die "the static server needs the licences of libc.a and libgcc_s.so.1; install them beside the glibc of $LINKER"
    add_library_licences "$doc/static" "$doc/static/common-licenses" "$libc" "$libgcc"
    # Every libgcc has the same licence, but the linked one is the compiler's, which may be in no package.
    rm -f "$doc"/static/libgcc*/source
    "$LINKER" --version | sed -n 1p >"$doc/static/compiler"
    install -m 0644 "$HERE/static-notice.txt" "$doc/THIRD-PARTY-STATIC"
}
