#!/usr/bin/env bash
# Part of the suite `package`: what packaging says and does when it cannot get etcdctl and etcdutl.
#   without-go.sh [PACKAGES]   with the folder of a run that had Go, all packages are also built without it
set -euo pipefail
source tests/suites/lib.sh
need jq
need go

ARCH=$(go env GOHOSTARCH)
GET_TOOLS=(bash server/packaging/etcd-tools.sh "$ARCH" "$WORK/tools")
export PEERS_DIR=$WORK/peers

path_without_go() { # each folder of PATH that has Go is replaced by links to its other programs
    local folders folder links
    IFS=: read -r -a folders <<<"$PATH"
    for folder in "${folders[@]}"; do
        if [ -e "$folder/go" ]; then
            links=$(mktemp -d -p "$WORK")
            ln -s "$folder"/* "$links"
            rm "$links/go"
            folder=$links
        fi
        echo "$folder"
    done | paste -sd :
}

check_old_go() {
    mkdir "$WORK/old"
    cat >"$WORK/old/go" <<'SCRIPT'
#!/bin/sh
[ "$*" = version ] && echo go version go1.19.8 linux/amd64
SCRIPT
    chmod +x "$WORK/old/go"
    fails_with "install Go 1.27 or newer, and put its go first in PATH (found: 1.19.8)" env PATH="$WORK/old:$NO_GO" "${GET_TOOLS[@]}"
}

check_failed_download() { # programs that were built in another way are no substitute
    local folder
    for folder in bin "etcd-tools-$ARCH"; do
        install -D /bin/true "$PEERS_DIR/$folder/etcdctl"
        install -D /bin/true "$PEERS_DIR/$folder/etcdutl"
    done
    echo 'another version' >"$PEERS_DIR/etcd-tools-$ARCH/recipe"
    fails_with 'could not be built' env GOPROXY=off GOMODCACHE="$WORK/modules" "${GET_TOOLS[@]}"
    grep -q 'GOPROXY=off' "$WORK/output" || fail "Go's own error is not shown: $(cat "$WORK/output")"
}

check_packages() { # check_packages PACKAGES_WITH_GO
    local image layer
    PATH=$NO_GO OUT_DIR=$WORK/out bash server/packaging/build.sh >"$WORK/output" 2>&1 ||
        fail "packaging needs Go: $(cat "$WORK/output")"
    grep -q 'the image has no etcdctl and no etcdutl' "$WORK/output" || fail "the missing tools are not named"
    diff <(grep -v oci.tar "$1/SHA256SUMS") <(grep -v oci.tar "$WORK/out/SHA256SUMS") ||
        fail "the tarball or the .deb depends on Go"
    image=$(echo "$WORK"/out/*.oci.tar)
    layer=$(tar -xOf "$image" manifest.json | jq -r '.[0].Layers[0]')
    tar -xOf "$image" "$layer" | tar -tz >"$WORK/files"
    grep -qx usr/local/bin/etcd "$WORK/files" || fail "the image lacks the server"
    ! grep -E 'etcd[cu]tl|doc/etcd' "$WORK/files" || fail "the image has a part of the tools"
}

NO_GO=$(path_without_go)
fails_with 'install Go 1.27 or newer, and put its go first in PATH (found: none)' env PATH="$NO_GO" "${GET_TOOLS[@]}"
check_old_go
check_failed_download
echo "without Go, with an old Go and without a download, packaging says what is missing"
if [ $# -gt 0 ]; then
    check_packages "$1"
    echo "without Go, the packages are built, and only the image differs"
fi
