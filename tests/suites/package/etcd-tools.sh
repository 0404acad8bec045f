#!/usr/bin/env bash
# Checks of etcdctl and etcdutl in an unpacked image of either architecture. Sourced after lib.sh.

check_tool_files() { # check_tool_files ROOTFS: static, stripped, and without paths of this machine
    local tool
    for tool in "$1"/usr/local/bin/{etcdctl,etcdutl}; do
        [ "$(stat -c %a "$tool")" = 755 ] || fail "the image has no ${tool##*/} for every user"
        readelf --program-headers --sections --wide "$tool" >"$WORK/headers"
        ! grep -E 'INTERP|DYNAMIC|\.symtab|debug_' "$WORK/headers" || fail "$tool is not static and stripped"
        ! grep -qaF -e "$PEERS_DIR/" -e "$(go env GOMODCACHE)/" -e "$(go env GOROOT)/src/" "$tool" ||
            fail "$tool holds paths of this machine"
    done
}

check_tool_licences() { # check_tool_licences ROOTFS
    local doc=$1/usr/share/doc/etcd text
    grep -q 'Apache License' "$doc/LICENSE" || fail "the image lacks the licence of etcd"
    go version -m "$1"/usr/local/bin/{etcdctl,etcdutl} |
        awk '$2 ~ /^go1/ { print "Go", substr($2, 3) } $1 ~ /^(mod|dep)$/ { print $2, $3 }' | sort -u >"$WORK/linked"
    grep -q '^go.etcd.io/bbolt ' "$WORK/linked" || fail "the tools do not list their modules"
    awk '/^    [^ ]+: text [0-9]+$/ { print title; next } { title = $0 }' "$doc/THIRD-PARTY-NOTICES" | sort -u |
        diff "$WORK/linked" - || fail "the notices and the tools have different modules"
    for text in '^    NOTICE.*: text ' '^Copyright 2009 The Go Authors' 'Permission is hereby granted'; do
        grep -q "$text" "$doc/THIRD-PARTY-NOTICES" || fail "the notices of the tools lack '$text'"
    done
}

check_tool_version() { # check_tool_version NAME COMMAND...: the command runs that tool
    local pinned found
    pinned=$(sed -n 's/^ETCD_VERSION=v//p' tests/suites/peers.sh)
    found=$("${@:2}" version | sed -n 1p) || fail "$1 does not run"
    [ "$found" = "$1 version: $pinned" ] || fail "$1 says '$found', and $pinned is pinned"
}
