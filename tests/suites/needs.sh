#!/usr/bin/env bash
# What ./x and the suites need of the machine, and how it comes there. Sourced.

# The name and the least version of each toolchain. Debian's are too old, so set-up cannot install them.
declare -A TOOLCHAIN_OF=([go]="Go 1.27" [python3]="Python 3.15" [node]="Node.js 26" [npm]="npm 11"
    [java]="Java 25" [mvn]="Maven 3.10")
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

declare -A PACKAGE_OF=([cc]="gcc libc6-dev" [man]=man-db [xz]=xz-utils
    [mkfs.ext4]=e2fsprogs [mkfs.xfs]=xfsprogs [setpriv]=util-linux [unshare]=util-linux [etcdctl]=etcd-client
    [mountpoint]=util-linux [umount]=mount [losetup]=mount [timeout]=coreutils [find]=findutils [pgrep]=procps
    [protoc]=protobuf-compiler [descriptor.proto]=libprotobuf-dev [initdb]=postgresql
    [mariadb]=mariadb-client-core [mariadbd]=mariadb-server-core
    [aarch64-linux-gnu-gcc]="gcc-aarch64-linux-gnu libc6-dev-arm64-cross" [qemu-aarch64]=qemu-user
    [qemu-system-aarch64]=qemu-system-arm [qemu-system-x86_64]=qemu-system-x86
    [dnsmasq]=dnsmasq-base [ip]=iproute2 [nft]=nftables [dpkg-deb]=dpkg [readelf]=binutils [strip]=binutils)

# The programs of the newest of Debian's PostgreSQL servers, which are not in PATH.
postgres_bin() { printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1; }

# Without the links and wrappers of a version manager, which may work only for this user and in this tree.
python_program() { python3 -c 'import os, sys; print(os.path.realpath(sys.executable))'; }

is_installed() { # is_installed NAME: a command, or one of the needs that are none
    case $1 in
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

has_toolchain() { # has_toolchain COMMAND: a key of TOOLCHAIN_OF; if it is missing or too old, sets MISSING
    local name=${TOOLCHAIN_OF[$1]} flag=--version found
    [ "$1" != go ] || flag=version
    found=$("$1" $flag 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)+|[0-9]+$' | sed -n 1p) || true
    not_older "${name#* }" "$found" && return
    MISSING="install $name or newer, and put its $1 first in PATH (found: ${found:-none})"
    return 1
}

has_needs() { # has_needs NAME...: toolchains and Debian's programs; if one is missing, sets MISSING
    local name
    for name in "$@"; do
        [ -z "${TOOLCHAIN_OF[$name]:-}" ] || has_toolchain "$name" || return
    done
    MISSING=$(packages_of "$@")
    MISSING=${MISSING:+missing: sudo apt-get install $MISSING}
    [ -z "$MISSING" ]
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
