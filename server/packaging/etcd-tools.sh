#!/usr/bin/env bash
# Gets etcdctl and etcdutl for the image, with their licences. build.sh calls it.
#   etcd-tools.sh GOARCH FOLDER      fills FOLDER/bin and FOLDER/doc, or says why it cannot and fails
#
# tests/suites/peers.sh pins their version, builds them and keeps them.
set -euo pipefail
umask 022
export LC_ALL=C

[ $# = 2 ] || { echo "usage: etcd-tools.sh GOARCH FOLDER; ./x package runs it" >&2; exit 2; }
PEER=etcd-tools-$1 FOLDER=$(realpath -m "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/suites/needs.sh
source server/packaging/licence-texts.sh
BUILT=$PEERS_DIR/$PEER
declare -A SOURCE_OF

die() {
    echo "package: $*" >&2
    exit 1
}

build() { # Go names every module that it fetches, so its output is shown only after a failure
    local log=$FOLDER/log
    bash tests/suites/peers.sh "$PEER" 2>"$log" && return
    tail -n 5 "$log" >&2
    die "etcdctl and etcdutl could not be built; their first build needs Go's module proxy (GOPROXY)"
}

linked_modules() { # lines of PATH@VERSION, as the programs record them
    go version -m "$FOLDER"/bin/* | awk '$1 == "mod" || $1 == "dep" { print $2 "@" $3 }' | sort -u
}

find_sources() { # find_sources MODULE...: fills SOURCE_OF, by the module's path
    local sources path folder
    # The module cache may have been emptied since the build.
    go -C "$BUILT" mod download "$@" || die "the licences of etcdctl and etcdutl could not be downloaded"
    sources=$(go -C "$BUILT" list -m -f '{{.Path}} {{.Dir}}' "${@%@*}")
    while read -r path folder; do SOURCE_OF[$path]=$folder; done <<<"$sources"
}

describe() { # describe TITLE FOLDER
    local files
    files=$(licence_files "$2")
    has_own_licence "$files" || die "$1 has no licence file in $2"
    printf '\n%s\n' "$1"
    list_texts "$2" "$files"
}

print_notices() { # print_notices MODULE...
    local module
    cat <<TEXT
Software in etcdctl and etcdutl

The programs are built from the Go modules below, which are unmodified, and are linked statically
with Go's runtime and standard library. The texts of the licences follow the list.
TEXT
    # Distributions move Go's LICENSE and PATENTS out of GOROOT. This module of the Go project has the same two.
    describe "Go $(go env GOVERSION | sed 's/^go//')" "${SOURCE_OF[golang.org/x/sys]}"
    for module in "$@"; do describe "${module/@/ }" "${SOURCE_OF[${module%@*}]}"; done
    print_texts
}

has_toolchain go || die "$MISSING"
mkdir -p "$FOLDER"/{bin,doc}
build
install -m 0755 "$BUILT"/{etcdctl,etcdutl} "$FOLDER/bin"
linked=$(linked_modules)
mapfile -t modules <<<"$linked"
find_sources "${modules[@]}"
install -m 0644 "${SOURCE_OF[go.etcd.io/etcd/etcdctl/v3]}/LICENSE" "$FOLDER/doc"
print_notices "${modules[@]}" >"$FOLDER/doc/THIRD-PARTY-NOTICES"
