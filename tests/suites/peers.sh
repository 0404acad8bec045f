#!/usr/bin/env bash
# Builds the real peers from the Go module registry into $PEERS_DIR/bin and keeps them there.
#   peers.sh NAME...   etcd (etcd, etcdctl, etcdutl) | h2spec | kubernetes | kube-apiserver | kwok | kine | actionlint | all
#                      etcd-3.4 | etcd-3.5 | etcd-3.6 | etcd-3.Y.Z: older releases, each in $PEERS_DIR/NAME
#                      etcd-tools-amd64 | etcd-tools-arm64: the image's etcdctl and etcdutl, each in $PEERS_DIR/NAME
#                      s3 (MinIO) | helm | kube (Kubernetes' released programs): from conda-forge, each in $PEERS_DIR/NAME
# Exit 77 where there is no Go to build with: the suites that need a peer then say that they were skipped.
# Most of these modules have replace directives, so `go install` refuses them; each is built from a
# small module of ours that requires it.
set -euo pipefail

ETCD_VERSION=v3.7.5
KUBERNETES_MINOR=37
KUBERNETES_VERSION=1.$KUBERNETES_MINOR.2
KWOK_VERSION=v0.8.0
# kine 0.18 serves a watch that starts at its compacted revision. `export kine` relies on a refusal there.
KINE_VERSION=v0.17.5
ACTIONLINT_VERSION=v1.7.12
declare -A OLDER_ETCD=([etcd-3.5]=v3.5.37 [etcd-3.6]=v3.6.18)

source "$(dirname "${BASH_SOURCE[0]}")/needs.sh"
source "$(dirname "${BASH_SOURCE[0]}")/../lib/conda.sh"
DIR=$PEERS_DIR
has_toolchain go || { echo "skipped: $MISSING"; exit 77; }
mkdir -p "$DIR/bin"
export GOGC=400 # the compiler then spends less time collecting garbage

have() { for name in "$@"; do [ -x "$DIR/bin/$name" ] || return 1; done; }

enter() { # enter NAME: an empty module to build from
    rm -rf "${DIR:?}/src/$1"
    mkdir -p "$DIR/src/$1"
    cd "$DIR/src/$1"
    go mod init "peers/$1" >/dev/null 2>&1
}

imports() { # imports PATH...: a file that keeps them in go.mod
    { echo 'package main'; printf 'import _ "%s"\n' "$@"; } | sed '1i //go:build peers\n' >peers.go
}

# Static and stripped. They are shipped, so they are built again when the pin, Go or the flags change.
etcd_tools() { # etcd_tools GOARCH: the folder is also their module
    local to=$DIR/etcd-tools-$1 recipe
    local build=(env CGO_ENABLED=0 GOOS=linux GOARCH="$1" GOAMD64=v1 GOARM64=v8.0 GOFLAGS="$GO_BUILD_FLAGS"
        go build -buildvcs=false -ldflags='-s -w')
    recipe="$ETCD_VERSION $(go env GOVERSION) ${build[*]}"
    exec 8>"$to.build.lock" # the peer etcd comes here too
    flock 8
    [ -x "$to/etcdctl" ] && [ -x "$to/etcdutl" ] && [ "$(cat "$to/recipe" 2>/dev/null)" = "$recipe" ] && return
    echo "building etcdctl and etcdutl $ETCD_VERSION for $1"
    enter "etcd-tools-$1"
    # With the server, the tools get the same versions of their libraries as it does.
    go get go.etcd.io/etcd/{server,etcdctl,etcdutl}/v3@$ETCD_VERSION
    "${build[@]}" -o . go.etcd.io/etcd/{etcdctl,etcdutl}/v3
    echo "$recipe" >recipe
    rm -rf "$to"
    mv "$PWD" "$to"
}

has_etcd() { # has_etcd FOLDER VERSION: its three programs are of that release, and not of an earlier pin
    local found
    found=$({ "$1/etcd" --version && "$1/etcdctl" version && "$1/etcdutl" version; } 2>/dev/null) || return 1
    [ "$(grep -cixE "etcd(ctl|utl)? version: ${2#v}" <<<"$found")" = 3 ]
}

etcd() {
    # Some of etcd's responses come from Go's library, and change with it.
    has_etcd "$DIR/bin" $ETCD_VERSION && [[ $("$DIR/bin/etcd" --version) == *"$(go env GOVERSION)"* ]] && return
    local arch
    arch=$(go env GOHOSTARCH)
    etcd_tools "$arch"
    cd "$DIR/etcd-tools-$arch"
    go build -o "$DIR/bin/etcd" go.etcd.io/etcd/server/v3
    ln -f etcdctl etcdutl "$DIR/bin/"
}

older_etcd() { # older_etcd NAME
    local version=${OLDER_ETCD[$1]:-v${1#etcd-}}
    has_etcd "$DIR/$1" "$version" && return
    enter "$1"
    imports go.etcd.io/etcd/{server,etcdctl,etcdutl}/v3
    go get go.etcd.io/etcd/{server,etcdctl,etcdutl}/v3@"$version"
    go build -o "$DIR/$1/etcd" go.etcd.io/etcd/server/v3
    go build -o "$DIR/$1/" go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3
}

debian_etcd() { # unpacked and not installed, which would start it as a service
    [ -x "$DIR/etcd-3.4/etcd" ] && return
    enter etcd-3.4
    apt-get download -qq etcd-server etcd-client 2>/dev/null ||
        { echo "skipped: Debian's etcd-server cannot be downloaded; try: sudo apt-get update"; exit 77; }
    for package in *.deb; do dpkg -x "$package" root; done
    root/usr/bin/etcd --version | grep '^etcd Version: 3\.4\.' >/dev/null ||
        { echo "skipped: this system's etcd-server is not 3.4, as that of Debian 12 is"; exit 77; }
    install -D -t "$DIR/etcd-3.4" root/usr/bin/etcdctl root/usr/bin/etcd
}

kine() {
    [[ $(go version -m "$DIR/bin/kine" 2>/dev/null) == *github.com/k3s-io/kine$'\t'$KINE_VERSION$'\t'* ]] && return
    enter kine
    go get github.com/k3s-io/kine@$KINE_VERSION
    go build -o "$DIR/bin/" github.com/k3s-io/kine
}

actionlint() {
    have actionlint && return
    enter actionlint
    go get github.com/rhysd/actionlint/cmd/actionlint@$ACTIONLINT_VERSION
    go build -o "$DIR/bin/" github.com/rhysd/actionlint/cmd/actionlint
}

h2spec() {
    have h2spec && return
    enter h2spec
    imports github.com/summerwind/h2spec/cmd/h2spec
    go mod tidy
    go build -o "$DIR/bin/" github.com/summerwind/h2spec/cmd/h2spec
}

kubernetes() {
    local programs=(kube-apiserver kube-controller-manager kube-scheduler)
    command -v kubectl >/dev/null || programs+=(kubectl)
    [ $# = 0 ] || programs=("$@")
    have "${programs[@]}" && return
    enter kubernetes
    local file stamp=k8s.io/component-base/version
    file=$(go mod download -json k8s.io/kubernetes@v$KUBERNETES_VERSION | sed -n 's/.*"GoMod": "\(.*\)".*/\1/p')
    # Its staging modules are required at v0.0.0 and live in the registry at the matching 0.x.
    go mod edit -require=k8s.io/kubernetes@v$KUBERNETES_VERSION
    sed -n 's/^[[:space:]]*\(k8s\.io\/[^ ]*\) v0\.0\.0$/\1/p' "$file" | sort -u | while read -r module; do
        go mod edit -replace="$module=$module@v0.${KUBERNETES_VERSION#1.}"
    done
    imports "${programs[@]/#/k8s.io/kubernetes/cmd/}"
    go mod tidy
    for program in "${programs[@]}"; do
        have "$program" || go build -o "$DIR/bin/" -ldflags "-X $stamp.gitVersion=v$KUBERNETES_VERSION \
            -X $stamp.gitMajor=1 -X $stamp.gitMinor=$KUBERNETES_MINOR" "k8s.io/kubernetes/cmd/$program"
    done
}

kwok() {
    have kwok && [ -f "$DIR/bin/kwok-stages.yaml" ] && return
    enter kwok
    go get sigs.k8s.io/kwok@$KWOK_VERSION sigs.k8s.io/kwok/cmd/kwok@$KWOK_VERSION
    go build -o "$DIR/bin/" sigs.k8s.io/kwok/cmd/kwok
    local stages
    stages=$(go list -m -f '{{.Dir}}' sigs.k8s.io/kwok)/kustomize/stage
    for part in node/fast/node-initialize node/heartbeat-with-lease/node-heartbeat-with-lease; do
        cat "$stages/$part.yaml"; printf '\n---\n'
    done >"$DIR/bin/kwok-stages.yaml"
    for file in "$stages"/pod/fast/pod-*.yaml; do
        cat "$file"; printf '\n---\n'
    done >>"$DIR/bin/kwok-stages.yaml"
}

for name in "$@"; do
    # Suites in two lanes may ask for the same peer.
    exec 9>"$DIR/$name.lock"
    flock 9
    case $name in
        all) for each in etcd h2spec kwok kubernetes kine; do ("$each"); done ;;
        etcd-tools-amd64 | etcd-tools-arm64) (etcd_tools "${name##*-}") ;;
        etcd-3.4) (debian_etcd) ;;
        etcd-3.5 | etcd-3.6 | etcd-3.*.*) (older_etcd "$name") ;;
        etcd | h2spec | kubernetes | kwok | kine | actionlint) ("$name") ;;
        kube-apiserver) (kubernetes "$name") ;;
        s3) from_conda s3 minio minio-server ;;
        kube) from_conda kube kube-apiserver "${KUBE_PACKAGES[@]}" ;;
        helm) from_conda helm helm kubernetes-helm ;;
        *) echo "there is no peer $name; ./x lists the usual ones, and tests/suites/peers.sh all" >&2; exit 2 ;;
    esac
done
