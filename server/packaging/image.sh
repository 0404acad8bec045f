#!/usr/bin/env bash
# Builds the container image, without a base image or a container tool. build.sh calls it.
#   image.sh TREE OUTPUT      TREE is the tarball's content
#
# OUTPUT is a tar file of an OCI image layout. It also has the manifest.json of `docker save`, which
# Docker needs unless it uses containerd's image store. The same input gives the same bytes.
#
#   IMAGE_NAME, VERSION, OCI_ARCH, SOURCE_DATE_EPOCH   what the image says about itself
#   SOURCE_URL         the address of its repository (default: none)
#   ETCD_TOOLS         a folder that etcd-tools.sh has filled (default: no etcdctl and no etcdutl)
#   GZIP_LEVEL         for the layer (default: 6)
#   LINKER             the C compiler that linked the server; it finds the shared libraries
#   LIBRARY_LICENSES   a folder with the licences of these libraries (default: ask dpkg)
set -euo pipefail
umask 022
export LC_ALL=C

[ $# = 2 ] || { echo "usage: image.sh TREE OUTPUT; ./x package runs it" >&2; exit 2; }
TREE=$1 OUTPUT=$2
: "${IMAGE_NAME:?}" "${VERSION:?}" "${OCI_ARCH:?}" "${SOURCE_DATE_EPOCH:?}" "${LINKER:?}"
# glibc before 2.34 loads these to read /etc/hosts and /etc/passwd and to ask DNS.
NSS_MODULES=(libnss_files.so.2 libnss_dns.so.2)
HERE=$(dirname "${BASH_SOURCE[0]}")
STAGE=$(mktemp -d)
trap 'rm -rf "$STAGE"' EXIT
ROOTFS=$STAGE/rootfs LAYOUT=$STAGE/layout
LIBRARIES=() # where the bundled libraries came from

die() {
    echo "package: $*" >&2
    exit 1
}

# shellcheck source=server/packaging/library-licences.sh
source "$HERE/library-licences.sh"
# shellcheck source=server/packaging/oci.sh
source "$HERE/oci.sh"

add_needed() { # add_needed ELF_FILE: the libraries that it needs, and theirs
    local names name
    names=$(readelf --dynamic "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p')
    for name in $names; do add_library "$name"; done
}

add_library() { # add_library NAME
    local path
    [ ! -e "$ROOTFS/usr/lib/$1" ] || return 0
    path=$(find_library "$1") || die "$1, which the image needs, is not beside the glibc of $LINKER; install it"
    install -m 0755 "$path" "$ROOTFS/usr/lib/$1"
    LIBRARIES+=("$path")
    add_needed "$path"
}

add_programs() {
    local server=$ROOTFS/usr/local/bin/ringbolt loader module
    install -D -m 0755 "$TREE/bin/ringbolt" "$server"
    install -m 0755 "$TREE/bin/ringbolt-admin" "$server-admin"
    ln -s ringbolt "$ROOTFS/usr/local/bin/etcd"
    # Each distribution's loader searches at least one of these folders without a cache.
    mkdir "$ROOTFS/usr/lib"
    ln -s usr/lib "$ROOTFS/lib"
    ln -s usr/lib "$ROOTFS/lib64"
    ln -s lib "$ROOTFS/usr/lib64"
    loader=$(readelf --program-headers "$server" | sed -n 's/.*program interpreter: \(.*\)\]/\1/p')
    [[ $loader =~ ^(/usr)?/lib(64)?/[^/]+$ ]] ||
        die "the server's loader is '$loader', not one in /lib or /lib64; build for a *-linux-gnu target"
    add_library "${loader##*/}"
    add_needed "$server"
    add_needed "$server-admin"
    for module in "${NSS_MODULES[@]}"; do
        if find_library "$module" >/dev/null; then add_library "$module"; fi
    done
}

add_etcd_tools() { # they are static, and need no library
    install -m 0755 "$ETCD_TOOLS"/bin/* "$ROOTFS/usr/local/bin"
    install -D -m 0644 -t "$ROOTFS/usr/share/doc/etcd" "$ETCD_TOOLS"/doc/*
}

add_system_files() { # a container runtime mounts its own /etc/hosts and /etc/resolv.conf
    local account
    mkdir -p "$ROOTFS"/{dev,etc,proc,run,sys,var/lib}
    mkdir -m 1777 "$ROOTFS/tmp"
    # As in etcd's image, any user can enter the working directory and reach a volume below it.
    mkdir "$ROOTFS/var/lib/etcd"
    printf '%s\n' 'passwd: files' 'group: files' 'hosts: files dns' >"$ROOTFS/etc/nsswitch.conf"
    printf '%s\n' '127.0.0.1 localhost' '::1 localhost' >"$ROOTFS/etc/hosts"
    echo 'multi on' >"$ROOTFS/etc/host.conf" # all addresses of a name in /etc/hosts, not the first
    for account in root:0 nonroot:65532 nobody:65534; do # the names that `--user` may give
        echo "${account%:*}:x:${account#*:}:${account#*:}::/:/sbin/nologin" >>"$ROOTFS/etc/passwd"
        echo "${account%:*}:x:${account#*:}:" >>"$ROOTFS/etc/group"
    done
}

add_licences() {
    local share=$ROOTFS/usr/share
    install -D -m 0644 -t "$share/doc/ringbolt" "$TREE"/share/doc/ringbolt/{LICENSE,THIRD-PARTY-*}
    add_library_licences "$share/doc" "$share/common-licenses" "${LIBRARIES[@]}"
}

# As in etcd's image there is no entry point, so a pod's command and `docker run` can name `etcd`.
image_config() { # image_config HASH_OF_THE_UNCOMPRESSED_LAYER
    local created source=''
    [ -z "${SOURCE_URL:-}" ] || source="\"org.opencontainers.image.source\": \"$SOURCE_URL\", "
    created=$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)
    cat <<JSON
{
  "created": "$created",
  "architecture": "$OCI_ARCH",
  "os": "linux",
  "config": {
    "Env": ["PATH=/usr/local/bin"],
    "Cmd": ["etcd"],
    "WorkingDir": "/var/lib/etcd",
    "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
    "Labels": {
      $source"org.opencontainers.image.title": "Ringbolt",
      "org.opencontainers.image.version": "$VERSION"
    }
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$1"]},
  "history": [{"created": "$created", "created_by": "./x package"}]
}
JSON
}

write_layout() {
    local layer config manifest
    start_layout
    archive "$ROOTFS" >"$STAGE/layer.tar"
    layer=$(gzip -n "-${GZIP_LEVEL:-6}" <"$STAGE/layer.tar" | add_blob)
    config=$(image_config "$(sha256 <"$STAGE/layer.tar")" | add_blob)
    manifest=$(add_blob <<JSON
{
  "schemaVersion": 2,
  "mediaType": "$MEDIA_TYPE.manifest.v1+json",
  "config": {$(descriptor config.v1+json "$config")},
  "layers": [{$(descriptor layer.v1.tar+gzip "$layer")}]
}
JSON
    )
    write_index "$(platform_descriptor "$manifest" "$OCI_ARCH")"
    cat >"$LAYOUT/manifest.json" <<JSON
[{"Config": "blobs/sha256/$config", "RepoTags": ["$IMAGE_NAME"], "Layers": ["blobs/sha256/$layer"]}]
JSON
}

add_programs
[ -z "${ETCD_TOOLS:-}" ] || add_etcd_tools
add_system_files
add_licences
write_layout
archive "$LAYOUT" >"$OUTPUT"
