#!/usr/bin/env bash
# Reads an OCI image layout that is unpacked in $LAYOUT. Sourced after lib.sh.

blob() { # blob JSON_FILE FILTER: the path of the blob that this descriptor names, once it is verified
    local digest size path
    read -r digest size < <(jq -r "$2 | \"\(.digest) \(.size)\"" "$1")
    path=$LAYOUT/blobs/${digest/://}
    [ "sha256:$(sha256sum <"$path" | cut -d ' ' -f 1) $(stat -c %s "$path")" = "$digest $size" ] ||
        fail "$2 of $1 does not match its blob"
    echo "$path"
}

expect_json() { jq -e "${@:2}" "$1" >/dev/null || fail "$1 does not satisfy: ${*: -1}"; } # FILE [OPTION...] FILTER
