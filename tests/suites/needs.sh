#!/usr/bin/env bash
# What ./x and the suites need of the machine, and how it comes there. Sourced.

GO_LEAST=1.26.0    # what the peers' modules and tests/go ask for
GO_BROUGHT=1.26.8  # what is brought where the machine's Go is older
export PEERS_DIR=${PEERS_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/ringbolt-peers}
# Go neither fetches another toolchain by itself nor asks git about the checkout.
export GOTOOLCHAIN=local GOFLAGS="${GOFLAGS-} -buildvcs=false"
# Debug information slows a build, and does not change the code.
GO_BUILD_FLAGS="-gcflags=all=-dwarf=false -ldflags=-w"
# The image's etcdctl and etcdutl may hold no paths of this machine and no C code. Every Go build gets these
# flags, so that all share one build cache. With the tags, `net` and `os/user` are the same with and without cgo.
GO_BUILD_FLAGS+=" -trimpath -tags=netgo,osusergo"
GOFLAGS+=" $GO_BUILD_FLAGS"

not_older() { printf '%s\n%s\n' "$1" "$2" | sort -V -C; } # not_older LEAST VERSION

go_serves() { # go_serves GO: it runs and is new enough
    local version
    version=$("$1" env GOVERSION 2>/dev/null) || return 1
    not_older "$GO_LEAST" "${version#go}"
}

bring_go() { # by an old Go, the one we need: it is a module too, only without execute bits
    local module from to=$PEERS_DIR/go
    module=golang.org/toolchain@v0.0.1-go$GO_BROUGHT.linux-$(go env GOARCH)
    echo "bringing Go $GO_BROUGHT to $to"
    from=$(cd / && GO111MODULE=on go mod download -json "$module" | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
    [ -d "$from" ] || return 1
    rm -rf "$to" "$to.part"
    # A module may hold no other module, so their go.mod files have another name in it.
    mkdir -p "$PEERS_DIR" && cp -r "$from" "$to.part" && chmod -R u+w "$to.part" &&
        chmod -R +x "$to.part/bin" "$to.part/pkg/tool" &&
        find "$to.part" -name _go.mod -execdir mv {} go.mod \; &&
        mv "$to.part" "$to" && go_serves "$to/bin/go"
}

use_go() { # a Go that is new enough comes first in PATH; or says what is missing
    go_serves go && return
    if ! go_serves "$PEERS_DIR/go/bin/go"; then
        command -v go >/dev/null ||
            { echo "skipped: Go is missing (any version): sudo apt-get install golang-go"; return 1; }
        bring_go || { echo "skipped: Go is older than $GO_LEAST, and $GO_BROUGHT could not be fetched"; return 1; }
    fi
    export PATH=$PEERS_DIR/go/bin:$PATH
}

declare -A PACKAGE_OF=([cc]="gcc libc6-dev" [man]=man-db [xz]=xz-utils [go]=golang-go
    [mkfs.ext4]=e2fsprogs [mkfs.xfs]=xfsprogs [setpriv]=util-linux [unshare]=util-linux [etcdctl]=etcd-client
    [mountpoint]=util-linux [umount]=mount [losetup]=mount [timeout]=coreutils [find]=findutils [pgrep]=procps
    [node]=nodejs [javac]=default-jdk-headless [mvn]=maven [protoc]=protobuf-compiler
    [descriptor.proto]=libprotobuf-dev [initdb]=postgresql
    [mariadb]=mariadb-client-core [mariadbd]=mariadb-server-core
    [aarch64-linux-gnu-gcc]="gcc-aarch64-linux-gnu libc6-dev-arm64-cross" [qemu-aarch64]=qemu-user
    [qemu-system-aarch64]=qemu-system-arm [qemu-system-x86_64]=qemu-system-x86
    [dnsmasq]=dnsmasq-base [ip]=iproute2 [nft]=nftables [dpkg-deb]=dpkg [readelf]=binutils [strip]=binutils)

# The programs of the newest of Debian's PostgreSQL servers, which are not in PATH.
postgres_bin() { printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1; }

is_installed() { # is_installed NAME: a command, or one of the needs that are none
    case $1 in
        python3-venv) PATH=/usr/bin:$PATH python3 -c 'import ensurepip, venv' 2>/dev/null ;;
        descriptor.proto) [ -f "/usr/include/google/protobuf/$1" ] || [ -f "/usr/local/include/google/protobuf/$1" ] ;;
        initdb) [ -x "$(postgres_bin)/initdb" ] ;;
        *) PATH=$PATH:/usr/sbin:/sbin command -v "$1" ;;
    esac >/dev/null
}

packages_of() { # packages_of COMMAND...: Debian's packages of those that are missing
    local name
    for name in "$@"; do
        is_installed "$name" || echo "${PACKAGE_OF[$name]:-$name}"
    done | xargs
}

can_install() { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; }

install_packages() { # install_packages PACKAGE...: as root
    local -x DEBIAN_FRONTEND=noninteractive
    # A fresh machine may be installing its own updates.
    local install=(apt-get -o DPkg::Lock::Timeout=600 install -y -qq --no-install-recommends)
    echo "installing $*"
    "${install[@]}" "$@" >/dev/null 2>&1 || {
        apt-get update -qq >/dev/null
        "${install[@]}" "$@" >/dev/null
    }
}
